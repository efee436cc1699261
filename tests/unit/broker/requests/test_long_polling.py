"""Held pulls: each runs again exactly once, on an arrival or at its deadline."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from ledgermq.base.clock import mono_ms
from ledgermq.broker.consumers import long_polling
from ledgermq.broker.consumers.long_polling import HeldPull, LongPolling
from tests.support import until

FAR_MS = 1 << 60


def waiting(polling: LongPolling) -> int:
    return len(polling)


class Pulls:
    """Creates pulls that store when they run again."""

    def __init__(self, polling: LongPolling) -> None:
        self.polling = polling
        self.runs: list[tuple[str, bool]] = []
        self.closed: set[str] = set()

    def hold(
        self, name: str, *, codes: Any = None, deadline_ms: int = FAR_MS, queue_id: int = 0
    ) -> bool:
        return self.polling.hold(
            "T",
            queue_id,
            HeldPull(
                deadline_ms,
                codes,
                lambda over: self.runs.append((name, over)),
                lambda: name in self.closed,
            ),
        )


@pytest.fixture
async def pulls() -> Any:
    polling = LongPolling()
    yield Pulls(polling)
    polling.close()


async def test_arrival_runs_pulls_of_its_queue_with_a_matching_filter(pulls: Pulls) -> None:
    pulls.hold("all")
    pulls.hold("one", codes={1})
    pulls.hold("two", codes={2, 3})
    pulls.hold("other queue", queue_id=1)
    pulls.polling.arrived({("T", 0): [1], ("U", 0): [2]})
    assert pulls.runs == [("all", False), ("one", False)]
    pulls.polling.arrived({("T", 0): [5, 3], ("T", 1): [0]})
    assert pulls.runs[2:] == [("two", False), ("other queue", False)]
    assert waiting(pulls.polling) == 0
    assert not pulls.polling.held


async def test_all_pulls_run_when_any_queue_may_have_messages(pulls: Pulls) -> None:
    pulls.hold("filtered", codes={1})
    pulls.hold("other queue", queue_id=1)
    pulls.polling.arrived(None)
    assert pulls.runs == [("filtered", False), ("other queue", False)]


async def test_each_pull_runs_once(pulls: Pulls) -> None:
    pulls.hold("a")
    pulls.polling.arrived({("T", 0): [1, 1, 2]})
    pulls.polling.arrived({("T", 0): [1]})
    pulls.polling.wake_all()
    assert pulls.runs == [("a", False)]


async def test_pull_that_is_held_again_waits_for_the_next_arrival() -> None:
    polling = LongPolling()
    runs: list[bool] = []

    def again(_over: bool) -> None:
        runs.append(_over)
        polling.hold("T", 0, HeldPull(FAR_MS, None, runs.append, lambda: False))

    polling.hold("T", 0, HeldPull(FAR_MS, None, again, lambda: False))
    polling.arrived({("T", 0): [1]})
    assert runs == [False]
    assert waiting(polling) == 1
    polling.wake_all()
    assert runs == [False, True]
    assert waiting(polling) == 0
    polling.close()


async def test_deadline_and_closed_connections(pulls: Pulls) -> None:
    pulls.hold("late", deadline_ms=mono_ms())
    pulls.hold("gone", deadline_ms=mono_ms())
    pulls.hold("patient")
    pulls.closed.add("gone")
    await until(lambda: pulls.runs)
    assert pulls.runs == [("late", True)]
    assert waiting(pulls.polling) == 1
    pulls.closed.add("patient")
    pulls.polling.arrived({("T", 0): [1]})
    assert pulls.runs == [("late", True)]
    assert pulls.polling._timer is not None


async def test_no_timer_without_held_pulls(pulls: Pulls) -> None:
    assert pulls.polling._timer is None
    pulls.hold("a", deadline_ms=mono_ms())
    await until(lambda: pulls.runs)
    await until(lambda: pulls.polling._timer is None)


async def test_number_of_held_pulls_is_limited(
    pulls: Pulls, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(long_polling, "MAX_HELD", 3)
    assert [pulls.hold(str(i)) for i in range(5)] == [True, True, True, False, False]
    pulls.polling.arrived({("T", 0): [1]})
    assert pulls.hold("again")


async def test_close_answers_all_pulls() -> None:
    polling = LongPolling()
    pulls = Pulls(polling)
    pulls.hold("a")
    pulls.hold("b", queue_id=3)
    polling.close()
    assert sorted(pulls.runs) == [("a", True), ("b", True)]
    await asyncio.sleep(0)


async def test_many_are_run_in_several_turns_of_the_event_loop_and_others_between(
    pulls: Pulls,
) -> None:
    for name in range(3000):
        pulls.hold(str(name))
    pulls.polling.arrived({("T", 0): [1]})
    first = len(pulls.runs)
    assert first < 1000
    pulls.hold("other queue", queue_id=1)
    pulls.polling.arrived({("T", 1): [1]})
    assert pulls.runs[first:] == [("other queue", False)]
    await until(lambda: len(pulls.runs) == 3001)


async def test_many_are_rejected_in_several_loop_iterations_unless_they_have_run() -> None:
    polling, runs, rejected = LongPolling(), [], []
    connection = SimpleNamespace(reply=lambda name, _: rejected.append(name))
    for n in range(1000):
        held = HeldPull(FAR_MS, None, runs.append, lambda: False, "", lambda n=n: (connection, n))
        polling.hold("T", int(n < 999), held)
    polling.reject(lambda *_: "denied")
    assert 0 < len(rejected) < 500
    polling.arrived({("T", 0): [0]})
    await until(lambda: not waiting(polling))
    assert (runs, sorted(rejected)) == ([False], list(range(999)))
    polling.close()
