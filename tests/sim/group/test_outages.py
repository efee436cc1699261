"""After random kills, pauses and partitions, the dashboard's outages are the pauses of a sender."""

from dataclasses import replace
from random import Random

import pytest

from ledgermq.broker.interfaces import AppendResult
from ledgermq.client.admin.status import BrokerStatus
from ledgermq.dashboard.outages import Outages
from tests.sim.world import MS, S
from tests.support.outages import check_outages

from .calm import QUIET, Calm

STEP_MS, POLL_MS = 50, 500
SEEDS = [pytest.param(seed, marks=[pytest.mark.thorough] * (seed >= 6)) for seed in range(120)]


class Watched(Calm):
    """A group with a sender that finds each leader at once, and a dashboard that polls."""

    def __init__(self, seed: int, nodes: int = 3) -> None:
        super().__init__(seed, replace(QUIET, nodes=nodes, segment_bytes=1 << 20))
        self.outages, self.acks_ms = Outages(), list[int]()
        self.has_load, self._steps = True, 0
        self.commit_ms = self._commits = 0
        self.go_on(2000)

    @property
    def now_ms(self) -> int:
        return self.group.world.now_us // MS

    def go_on(self, span_ms: int) -> None:
        for _ in range(span_ms // STEP_MS):
            self._steps += 1
            self.leader = self.group.leader() or self.leader
            sends = self.has_load and self.leader.ready and self.leader.replica.node.takes_appends
            answers = self.send([b"%d" % self._steps]) if sends else []
            self.wait(STEP_MS * MS)
            if any(type(answer) is AppendResult for answer in answers):
                self.acks_ms.append(self.now_ms)
            if (commits := len(self.group.truth.entries)) > self._commits:
                self._commits, self.commit_ms = commits, self.now_ms
            if self._steps % (POLL_MS // STEP_MS) == 0:
                self.poll()

    def poll(self) -> None:
        for member in (member for member in self.group.all if member.running):
            status = BrokerStatus(member.call(member.replica.node_state))
            status.boot_ms = member.machine.lives
            self.outages.add(status, self.now_ms, self.now_ms)

    def disturb(self, rng: Random) -> None:
        member, net = rng.choice([*self.group.all, self.leader]), self.group.world.net
        fault = rng.choice(("kill", "pause", "isolate", "cut", "repair", "heal"))
        self.group.tell(member.name, f"* {fault}")
        if fault == "kill":
            member.end()
        elif fault == "pause" and member.running:
            member.process.pause(3600 * S)
        elif fault == "isolate":
            net.isolate(member.name)
        elif fault == "cut":
            other = rng.choice([other for other in self.group.all if other is not member])
            net.partition([member.name], [other.name])
        elif fault == "repair":
            member.process.resume() if member.alive else member.start()
        elif fault == "heal":
            self.heal()

    def heal(self) -> None:
        self.group.world.net.heal()
        for member in self.group.all:
            member.process.resume() if member.alive else member.start()


@pytest.mark.parametrize("seed", SEEDS)
def test_an_outage_is_the_pause_of_a_sender(seed: int) -> None:
    watched, rng = Watched(seed, 5 if seed % 6 == 5 else 3), Random(seed)
    try:
        for _ in range(8):
            watched.disturb(rng)
            watched.go_on(rng.choice((200, 1000, 3000, 6000)))
            is_paused = watched.now_ms - watched.commit_ms > 2000
            is_silent = not any(member.running for member in watched.group.all)
            if is_paused or watched.acks_ms[-6] >= watched.now_ms - 5 * STEP_MS:
                watched.poll()
                assert bool(watched.outages.present(is_silent=is_silent)) == is_paused
        watched.heal()
        watched.go_on(6000)
    finally:
        watched.group.close()
    check_outages(watched.acks_ms, [(r.at_ms, r.length_ms) for r in watched.outages.recoveries()])


def test_without_a_load_the_outage_is_the_election() -> None:
    watched = Watched(1)
    try:
        watched.has_load = False
        watched.go_on(10_000)
        assert watched.outages.present(is_silent=False) is None
        begin_ms = watched.now_ms
        watched.leader.process.pause(3600 * S)
        while watched.group.leader() is None:
            watched.go_on(STEP_MS)
        real_ms = watched.now_ms - begin_ms
        watched.go_on(1000)
    finally:
        watched.group.close()
    newest = watched.outages.recoveries()[0]
    assert (newest.is_election, newest.outage.has_load) == (True, False)
    assert newest.length_ms == pytest.approx(real_ms, abs=300)
