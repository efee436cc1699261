"""A slow leader is replaced, a slow follower is named, and nothing else moves leadership."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import pytest

from ledgermq.broker.interfaces import AppendResult
from ledgermq.dledger.prober import Prober
from tests.sim.world import MS, S

from .calm import QUIET, Calm
from .member import Member

thorough = pytest.mark.thorough


class Loaded(Calm):
    """A group whose leader gets ten sends of 1 KB per second."""

    sends = 0

    def load(self, seconds: int, size: int = 1000) -> list[object]:
        """Return the answers that the last send has got within 100 ms."""
        answers: list[Any] = []
        for _ in range(10 * seconds):
            self.leader, answers = self.group.leader() or self.leader, []
            replica = self.leader.replica
            if self.leader.ready and replica is not None and replica.node.takes_appends:
                self.sends += 1
                answers = self.send([(b"%d" % self.sends).ljust(size)])
            self.wait(100 * MS)
        return answers

    @property
    def laggards(self) -> dict[Any, str]:
        assert self.leader.replica is not None
        return self.leader.replica.log.core.laggards


Start = Callable[..., Loaded]
Fault = Callable[[Loaded, Member], None]


@pytest.fixture
def start() -> Iterator[Start]:
    made: list[Loaded] = []

    def make(**settings: Any) -> Loaded:
        made.append(Loaded(1, replace(QUIET, segment_bytes=1 << 20, **settings)))
        made[-1].load(2)
        return made[-1]

    yield make
    for one in made:
        one.group.close()


def stalls(stall_ms: int, period_ms: int) -> Fault:
    def stall(group: Loaded, member: Member) -> None:
        member.process.pause(stall_ms * MS)
        group.group.world.schedule(period_ms * MS, lambda: stall(group, member))

    return stall


def links(**values: int) -> Fault:
    def change(group: Loaded, member: Member) -> None:
        for link in group.group.world.net.links():
            for name, value in values.items() if link.source == member.name else ():
                setattr(link, name, value)

    return change


def disk(**values: object) -> Fault:
    return lambda _, member: vars(member.machine.disk).update(values)


DELAY = links(low_us=200 * MS, high_us=210 * MS)
SLOW_FSYNC = disk(sync_us=lambda: 500 * MS)
FAULTS = [
    pytest.param(stalls(90, 100), "stalls", id="short stalls"),
    pytest.param(stalls(600, 2000), "stalls", id="rare stalls", marks=thorough),
    pytest.param(disk(slow_us=90 * MS), "stalls", id="writes", marks=thorough),
    pytest.param(disk(miss_chance=1, call_us=lambda: 50 * MS), "reads", id="reads"),
    pytest.param(DELAY, "network", id="delay"),
    pytest.param(links(bytes_per_s=2000), "network", id="bandwidth"),
]
GROUPS = [
    pytest.param({}, id="three"),
    pytest.param({"nodes": 5}, id="five", marks=thorough),
    pytest.param({"sync_flush": False}, id="ASYNC_FLUSH", marks=thorough),
]


@pytest.mark.parametrize("settings", GROUPS)
@pytest.mark.parametrize(("fault", "word"), FAULTS)
def test_slow_leader_is_replaced_once_and_named(
    start: Start, fault: Fault, word: str, settings: dict[str, object]
) -> None:
    group = start(**settings)
    slow, terms = group.leader, group.terms
    fault(group, slow)
    assert [type(answer) for answer in group.load(9)] == [AppendResult]
    assert group.leader is not slow
    group.load(6)
    assert (group.terms, [*group.laggards]) == (terms + 1, [slow.id])
    assert word in group.laggards[slow.id]


@thorough
@pytest.mark.parametrize(
    ("fault", "word"),
    [*FAULTS, (SLOW_FSYNC, "fsyncs"), (stalls(20_000, 30_000), "not responded")],
)
def test_slow_follower_is_named(start: Start, fault: Fault, word: str) -> None:
    group = start()
    slow, terms = group.followers[0], group.terms
    fault(group, slow)
    group.load(9)
    assert (group.terms, [*group.laggards]) == (terms, [slow.id])
    assert word in group.laggards[slow.id]


@thorough
@pytest.mark.parametrize("fault", [stalls(90, 100), disk(slow_us=50 * MS), SLOW_FSYNC, DELAY])
def test_equally_slow_nodes_keep_their_leader(start: Start, fault: Fault) -> None:
    group = start()
    terms = group.terms
    for member in group.group.all:
        fault(group, member)
    group.load(20)
    assert (group.terms, group.laggards) == (terms, {})


@thorough
def test_load_that_no_link_carries_moves_leadership_once(start: Start) -> None:
    """If the load was the cause, the next slow leader stays for 10 minutes."""
    group = start()
    terms = group.terms
    for member in group.group.all:
        links(bytes_per_s=14_000)(group, member)
    group.load(60)
    assert group.terms == terms + 1


@pytest.mark.parametrize("settings", GROUPS)
@pytest.mark.parametrize("are_equal", [True, False])
def test_full_link_moves_leadership_only_if_the_others_are_wider(
    start: Start, are_equal: bool, settings: dict[str, object]
) -> None:
    group = start(**settings)
    terms = group.terms
    for member in group.group.all if are_equal else [group.leader]:
        links(bytes_per_s=40_000)(group, member)
    group.load(20 if are_equal else 9, size=5000)
    assert group.terms == terms + (not are_equal)


@thorough
def test_next_slow_leader_is_replaced_if_the_first_move_was_right(start: Start) -> None:
    group = start()
    for _ in range(2):
        slow = group.leader
        DELAY(group, slow)
        group.load(13)
        assert group.leader is not slow
        links(low_us=100, high_us=500)(group, slow)
        group.load(8)
        assert not group.laggards


@thorough
def test_follower_that_falls_behind_is_named_until_it_has_caught_up(start: Start) -> None:
    group = start()
    behind, terms = group.followers[0], group.terms
    link = group.group.world.net.link(group.leader.name, behind.name)
    link.bytes_per_s = 2000
    group.load(15)
    assert "not acknowledged" in group.laggards[behind.id]
    link.bytes_per_s = 40_000
    group.group.world.net.reset(link.source, link.target)
    group.load(15)
    assert (group.terms, group.laggards) == (terms, {})


@thorough
def test_distant_preferred_leader_stays(start: Start) -> None:
    group = start(preferred=True)
    distant = group.group.all[0]
    distant.end()
    group.wait(1 * S)
    for link in group.group.world.net.links():
        if distant.name in (link.source, link.target):
            link.low_us, link.high_us = 60 * MS, 90 * MS
    distant.start()
    group.wait(15 * S)
    terms = group.terms
    group.load(30)
    assert (group.leader, group.terms, group.laggards) == (distant, terms, {})


def test_idle_group_measures_nothing(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    group = start()
    group.wait(6 * S)
    samples: list[Prober] = []
    monkeypatch.setattr(Prober, "_plan_sample", lambda prober: samples.append(prober))  # noqa: PLW0108
    group.wait(5 * S)
    assert not samples
    group.load(2)
    assert len({*samples}) == 3
