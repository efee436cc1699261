"""After random kills, pauses, partitions and slow links, outages are the pauses of a sender."""

from dataclasses import replace
from random import Random

import pytest

from ledgermq.broker.interfaces import AppendResult
from ledgermq.client.admin.status import BrokerStatus
from ledgermq.client.routing.silence import SILENT_MS
from ledgermq.dashboard.outages import Outages
from tests.sim.world import MS, S
from tests.support.outages import TOLERANCE_MS, check_outages

from .calm import QUIET, Calm
from .member import Member

STEP_MS, POLL_MS = 50, 500
SEEDS = [pytest.param(seed, marks=[pytest.mark.thorough] * (seed >= 2)) for seed in range(120)]


class Watched(Calm):
    """A group with a sender that finds each leader at once, and a dashboard that polls.

    Behind slow links, the sender waits for each response as long as a Python producer does.
    """

    def __init__(self, seed: int, nodes: int = 3) -> None:
        super().__init__(seed, replace(QUIET, nodes=nodes, segment_bytes=1 << 20))
        self.outages, self.acks_ms = Outages(), list[int]()
        self.has_load, self._steps = True, 0
        self.commits_ms, self._commits = list[int](), 0
        self.resumes_ms = list[int]()
        self.delay_ms = self.longest_delay_ms = self._waits_until_ms = 0
        self._answers: list[object] = []
        self.go_on(2000)

    @property
    def now_ms(self) -> int:
        return self.group.world.now_us // MS

    def go_on(self, span_ms: int) -> None:
        for _ in range(span_ms // STEP_MS):
            self._steps += 1
            former, self.leader = self.leader, self.group.leader() or self.leader
            if self._answers or self.now_ms >= self._waits_until_ms or former is not self.leader:
                self._answers, self._waits_until_ms = [], 0
            sends = self.has_load and self.leader.ready and self.leader.replica.node.takes_appends
            if sends and not self._waits_until_ms:
                self._answers = self.send([b"%d" % self._steps])
                self._waits_until_ms = self.now_ms + (SILENT_MS if self.delay_ms else STEP_MS)
            self.wait(STEP_MS * MS)
            if any(type(answer) is AppendResult for answer in self._answers):
                self.acks_ms.append(self.now_ms)
            if (commits := len(self.group.truth.entries)) > self._commits:
                self._commits = commits
                self.commits_ms.append(self.now_ms)
            if self._steps % (POLL_MS // STEP_MS) == 0:
                self.poll()

    def poll(self) -> None:
        for member in (member for member in self.group.all if member.running):
            status = BrokerStatus(member.call(member.replica.node_state))
            status.boot_ms = member.machine.lives
            self.outages.add(status, self.now_ms, self.now_ms)

    def disturb(self, rng: Random) -> None:
        member, net = rng.choice([*self.group.all, self.leader]), self.group.world.net
        fault = rng.choice(("kill", "pause", "isolate", "cut", "slow", "slow", "repair", "heal"))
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
        elif fault == "slow":
            self.slow(member, rng.randint(400, 600), rng.choice((0, 1000)))
        elif fault == "repair":
            self.repair(member)
        elif fault == "heal":
            self.heal()

    def slow(self, member: Member, delay_ms: int, between_ms: int) -> None:
        """Delay one direction and then the other; at once, it may cost a leader its role."""
        self.delay_ms = max(self.delay_ms, delay_ms)
        self.longest_delay_ms = max(self.longest_delay_ms, delay_ms)
        for end in ("source", "target"):
            for link in self.group.world.net.links():
                if getattr(link, end) == member.name:
                    link.low_us = link.high_us = delay_ms * MS
            self.go_on(between_ms)

    def check_commits(self) -> None:
        """Assert that no outage contains a commit, apart from the tolerance at its ends.

        A resumed leader reads old acknowledgements, and so only learns of an earlier commit.
        """
        commits_ms = [at_ms for at_ms in self.commits_ms if at_ms - STEP_MS not in self.resumes_ms]
        for recovery in self.outages.recoveries():
            begin_ms, end_ms = recovery.outage.begin_ms or recovery.at_ms, recovery.at_ms
            within = range(begin_ms + TOLERANCE_MS, end_ms - STEP_MS)
            assert not [at_ms for at_ms in commits_ms if at_ms in within], recovery

    def heal(self) -> None:
        self.delay_ms = 0
        self.group.world.net.set_latency(*QUIET.latency_us)
        self.group.world.net.heal()
        for member in self.group.all:
            self.repair(member)

    def repair(self, member: Member) -> None:
        if member.alive and not member.running and member.replica and member.replica.node.ready:
            self.resumes_ms.append(self.now_ms)
        member.process.resume() if member.alive else member.start()


@pytest.mark.parametrize("seed", SEEDS)
def test_an_outage_is_the_pause_of_a_sender(seed: int) -> None:
    watched, rng = Watched(seed, 5 if seed % 6 == 5 else 3), Random(seed)
    try:
        for _ in range(8):
            watched.disturb(rng)
            watched.go_on(rng.choice((200, 1000, 3000, 6000)))
            is_paused = watched.now_ms - watched.commits_ms[-1] > 2000 + 2 * watched.delay_ms
            is_silent = not any(member.running for member in watched.group.all)
            if is_paused or watched.acks_ms[-6] >= watched.now_ms - 5 * STEP_MS:
                watched.poll()
                assert bool(watched.outages.present(is_silent=is_silent)) == is_paused
        watched.heal()
        watched.go_on(6000)
    finally:
        watched.group.close()
    watched.check_commits()
    shown = [(r.at_ms, r.length_ms) for r in watched.outages.recoveries()]
    check_outages(watched.acks_ms, shown, watched.longest_delay_ms)


@pytest.mark.parametrize("has_load", [True, False])
@pytest.mark.parametrize("delay_ms", [pytest.param(400, marks=pytest.mark.thorough), 600])
def test_a_leader_behind_slow_links_has_no_outage(delay_ms: int, has_load: bool) -> None:
    watched = Watched(1)
    try:
        watched.has_load, terms = has_load, watched.terms
        watched.slow(watched.leader, delay_ms, 1000)
        # No other node is faster, so the leader does not hand over.
        watched.group.world.net.set_latency(delay_ms * MS, delay_ms * MS)
        for _ in range(12):
            watched.go_on(POLL_MS)
            assert watched.outages.present(is_silent=False) is None
        watched.heal()
        watched.go_on(2000)
    finally:
        watched.group.close()
    assert watched.terms == terms
    assert [r for r in watched.outages.recoveries() if not r.is_election] == []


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
