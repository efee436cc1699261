"""Holds pulls that found no message until one arrives.

Invariant: at most `MAX_HELD` pulls are held. Each is run again exactly once: when a message arrives
that its filter accepts, or at its deadline.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Iterable

from msgspec import Struct

from ledgermq.base.clock import mono_ms
from ledgermq.broker.interfaces import Arrivals
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection

MAX_HELD = 100_000
_SWEEP_MS = 100
# Pulls of closed connections are removed once in this many sweeps.
_CLOSED_EVERY = 10
# Pulls that are run or checked again in one loop iteration.
_MAX_WOKEN = 256
_Queue = tuple[str, int]
# Returns the error response for a held request that is no longer allowed.
Rejection = Callable[[Connection, RemotingCommand], RemotingCommand | None]


class HeldPull(Struct, eq=False):
    """One held pull.

    Attributes:
        codes: tags codes that its filter accepts; None for all.
        wake: runs it again; its argument: whether the deadline has passed.
        group: its consumer group.
        request: returns its connection and its request, for `LongPolling.reject`.
        takes: of a pop, how many new messages it takes at once; 0: not known.
    """

    deadline_ms: int
    codes: Collection[int] | None
    wake: Callable[[bool], None]
    is_closed: Callable[[], bool]
    group: str = ""
    request: Callable[[], tuple[Connection, RemotingCommand]] | None = None
    takes: int = 0


class LongPolling:
    """The held pulls, by queue and by deadline; `len` is their number.

    A pull whose connection has closed is removed within a second.

    Attributes:
        held: the held pulls, by queue.
    """

    def __init__(self) -> None:
        self.held: dict[_Queue, dict[HeldPull, None]] = {}
        # The same pulls with their queues, by their deadline in units of `_SWEEP_MS`.
        self._by_deadline: dict[int, dict[HeldPull, _Queue]] = {}
        self._count = 0
        # Released pulls that are run in the next loop iterations, and whether their time is over.
        self._released: deque[tuple[HeldPull, bool]] = deque()
        self._next_iteration: asyncio.Handle | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._sweeps = 0
        self._after_wakes: list[Callable[[], None]] = []

    def __len__(self) -> int:
        return self._count

    def hold(self, topic: str, queue_id: int, pull: HeldPull) -> bool:
        """Hold a pull; False: too many are held."""
        return self.hold_all([(pull, (topic, queue_id))])

    def hold_all(self, pulls: list[tuple[HeldPull, _Queue]]) -> bool:
        """Hold pulls that have the same deadline; False: they are too many, and none is held."""
        if self._count + len(pulls) > MAX_HELD:
            return False
        for pull, key in pulls:
            self.held.setdefault(key, {})[pull] = None
        self._by_deadline.setdefault(pulls[0][0].deadline_ms // _SWEEP_MS, {}).update(pulls)
        self._count += len(pulls)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_SWEEP_MS / 1000, self._sweep)
        return True

    def arrived(self, arrivals: Arrivals | None) -> None:
        """Run the pulls that accept one of the new messages; None: run all."""
        if arrivals is None:
            self._release(self._all(), time_is_over=False)
            return
        wanted = [
            (pull, key)
            for key, codes in arrivals.items()
            for pull in self.held.get(key, ())
            if pull.codes is None or any(code in pull.codes for code in codes)
        ]
        self._release(wanted, time_is_over=False)

    def after_wakes(self, finish: Callable[[], None]) -> None:
        """For a `wake`: call `finish` after all pulls that are woken together."""
        self._after_wakes.append(finish)

    def _finish_wakes(self) -> None:
        finishes, self._after_wakes = self._after_wakes, []
        for finish in finishes:
            finish()

    def wake_topic(self, topic: str) -> None:
        """Run all pulls of a topic, whatever their filter."""
        pulls = [(pull, key) for key in self.held if key[0] == topic for pull in self.held[key]]
        self._release(pulls, time_is_over=False)

    def count(self, topic: str, queue_id: int) -> int:
        """Number of pulls that are held for the queue."""
        return len(self.held.get((topic, queue_id), ()))

    def pulls(self) -> list[tuple[str, str, int]]:
        """Return consumer group, topic and queue id of each held pull of an open connection."""
        return [(pull.group, *queue) for pull, queue in self._all() if not pull.is_closed()]

    def wake_one(self, topic: str, queue_id: int, codes: Collection[int]) -> HeldPull | None:
        """Run and return the pull that waits longest and accepts a message, if there is one.

        A pull whose client has gone, or does not read its responses, does not count.

        Args:
            topic: as in `hold`.
            queue_id: as in `hold`.
            codes: the tag codes of new messages; empty: every pull accepts them.
        """
        key = (topic, queue_id)
        for pull in list(self.held.get(key, ())):
            if pull.codes is None or not codes or any(code in pull.codes for code in codes):
                self._release([(pull, key)], time_is_over=False)
                if not pull.is_closed() and (not pull.request or pull.request()[0].serves_now()):
                    return pull
        return None

    def reject(self, rejection: Rejection) -> None:
        """Respond to the held pulls for which `rejection` returns an error, and remove them."""
        self._reject(rejection, self._all())

    def _reject(self, rejection: Rejection, pulls: list[tuple[HeldPull, _Queue]]) -> None:
        """Check the last ones of `pulls` now, and the others in the next loop iterations."""
        for _ in range(min(len(pulls), _MAX_WOKEN)):
            pull, key = pulls.pop()
            if pull.request is None or pull not in self.held.get(key, ()):
                continue
            connection, command = pull.request()
            if (error := rejection(connection, command)) is not None:
                self._remove(pull, key)
                connection.reply(command, error)
        if pulls:
            asyncio.get_running_loop().call_soon(self._reject, rejection, pulls)

    def _remove(self, pull: HeldPull, key: _Queue) -> None:
        held = self.held[key]
        del held[pull]
        if not held:
            del self.held[key]
        del self._by_deadline[pull.deadline_ms // _SWEEP_MS][pull]
        self._count -= 1

    def wake_all(self) -> None:
        """Run every waiting pull again: the node stops, or its role changed."""
        self._release(self._all(), time_is_over=True)
        while self._released:
            self._run_released()

    def _all(self) -> list[tuple[HeldPull, _Queue]]:
        return [(pull, key) for key, pulls in self.held.items() for pull in pulls]

    def _release(self, pulls: Iterable[tuple[HeldPull, _Queue]], *, time_is_over: bool) -> None:
        """Take pulls out and run them; of many, the rest in the next loop iterations."""
        woken = 0
        for pull, key in pulls:
            if pull not in self.held.get(key, ()):
                continue
            self._remove(pull, key)
            if woken >= _MAX_WOKEN:
                self._released.append((pull, time_is_over))
            elif not pull.is_closed():
                woken += 1
                pull.wake(time_is_over)
        self._schedule_released()
        self._finish_wakes()

    def _schedule_released(self) -> None:
        if self._released and self._next_iteration is None:
            self._next_iteration = asyncio.get_running_loop().call_soon(self._run_released)

    def _run_released(self) -> None:
        self._next_iteration = None
        for _ in range(min(len(self._released), _MAX_WOKEN)):
            pull, time_is_over = self._released.popleft()
            if not pull.is_closed():
                pull.wake(time_is_over)
        self._schedule_released()
        self._finish_wakes()

    def _sweep(self) -> None:
        self._timer = None
        now_ms = mono_ms()
        self._by_deadline = {tick: pulls for tick, pulls in self._by_deadline.items() if pulls}
        late = [
            (pull, key)
            for tick in sorted(tick for tick in self._by_deadline if tick * _SWEEP_MS <= now_ms)
            for pull, key in self._by_deadline[tick].items()
            if pull.deadline_ms <= now_ms
        ]
        self._release(late, time_is_over=True)
        self._sweeps += 1
        if self._sweeps % _CLOSED_EVERY == 0:
            closed = [entry for entry in self._all() if entry[0].is_closed()]
            self._release(closed, time_is_over=True)
        if self._count and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_SWEEP_MS / 1000, self._sweep)

    def close(self) -> None:
        """Respond to all held pulls and stop."""
        self.wake_all()
        if self._timer is not None:
            self._timer.cancel()
