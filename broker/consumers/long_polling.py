"""Holds pulls that found no message until one arrives.

Invariant: at most `MAX_HELD` pulls are held. Each is run again exactly once: when a message arrives
that its filter accepts, or at its deadline.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Protocol

from msgspec import Struct

from ledgermq.base.clock import mono_ms
from ledgermq.broker.interfaces import Arrivals
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection

MAX_HELD = 100_000
SWEEP_MS = 100
# One sweep checks this share of the pulls for a closed connection, up to a maximum.
_CHECKED_SHARE, _MAX_CHECKED = 0.05, 500
# Pulls that new messages wake in the loop iteration of their arrival.
_MAX_WOKEN = 256
# Pulls that any other work visits in one loop iteration.
_SLICE = 32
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
        queue: where it is held; None before and after that.
    """

    deadline_ms: int
    codes: Collection[int] | None
    wake: Callable[[bool], None]
    is_closed: Callable[[], bool]
    group: str = ""
    request: Callable[[], tuple[Connection, RemotingCommand]] | None = None
    queue: _Queue | None = None

    def is_served(self) -> bool:
        """Whether its client reads its responses."""
        return not self.request or self.request()[0].serves_now()


class Held(Protocol):
    """What `LongPolling` needs of a held pull; see `HeldPull`."""

    deadline_ms: int
    codes: Collection[int] | None
    group: str
    queue: _Queue | None

    @property
    def wake(self) -> Callable[[bool], None]: ...  # noqa: D102

    @property
    def is_closed(self) -> Callable[[], bool]: ...  # noqa: D102

    @property
    def request(self) -> Callable[[], tuple[Connection, RemotingCommand]] | None: ...  # noqa: D102

    def is_served(self) -> bool: ...  # noqa: D102


class LongPolling:
    """The held pulls, by queue and by deadline; `len` is their number.

    The pulls of closed connections are removed in the background, with up to 5,000 checks a second.

    Attributes:
        held: the held pulls, by topic and queue id.
    """

    def __init__(self, sweep_ms: int = SWEEP_MS) -> None:
        """Deadlines and closed connections are checked every `sweep_ms`."""
        self._sweep_ms = sweep_ms
        self.held: dict[str, dict[int, dict[Held, None]]] = {}
        # The same pulls, by their deadline in units of `_sweep_ms`.
        self._by_deadline: dict[int, dict[Held, None]] = {}
        self._count = 0
        # For the next loop iterations: pulls, and what to do with each.
        self._later: deque[tuple[Iterator[Held], Callable[[Held], None]]] = deque()
        self._next_iteration: asyncio.Handle | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._unchecked: Iterator[Held] = iter(())
        self._after_wakes: list[Callable[[], None]] = []

    def __len__(self) -> int:
        return self._count

    def hold(self, topic: str, queue_id: int, pull: Held) -> bool:
        """Hold a pull; False: too many are held."""
        if self._count >= MAX_HELD:
            return False
        pull.queue = topic, queue_id
        self.held.setdefault(topic, {}).setdefault(queue_id, {})[pull] = None
        self._by_deadline.setdefault(-(-pull.deadline_ms // self._sweep_ms), {})[pull] = None
        self._count += 1
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(self._sweep_ms / 1000, self._sweep)
        return True

    def arrived(self, arrivals: Arrivals | None) -> None:
        """Run the pulls that accept one of the new messages; None: run all."""
        if arrivals is None:
            self._begin(self._all(), self._wake, _MAX_WOKEN)
            return
        held = self.held
        wanted = [
            pull
            for (topic, queue_id), codes in arrivals.items()
            if topic in held
            for pull in held[topic].get(queue_id, ())
            if pull.codes is None or any(code in pull.codes for code in codes)
        ]
        if wanted:
            self._release(wanted)

    def after_wakes(self, finish: Callable[[], None]) -> None:
        """For a `wake`: call `finish` after all pulls that are woken together."""
        self._after_wakes.append(finish)

    def wake_topic(self, topic: str) -> None:
        """Run all pulls of a topic, whatever their filter."""
        self._release([p for pulls in self.held.get(topic, {}).values() for p in pulls])

    def count(self, topic: str, queue_id: int) -> int:
        """Number of pulls that are held for the queue."""
        return len(self.held.get(topic, {}).get(queue_id, ()))

    def holds(self, group: str, topic: str, queue_id: int) -> bool:
        """Whether a consumer group waits for the queue on an open connection."""
        pulls = self.held.get(topic, {}).get(queue_id, ())
        return any(pull.group == group and not pull.is_closed() for pull in pulls)

    def pulls(self) -> Iterator[tuple[str, str, int]]:
        """Yield consumer group, topic and queue id of each held pull of an open connection."""
        return ((p.group, *p.queue) for p in self._all() if p.queue and not p.is_closed())

    def wake_one(self, topic: str, queue_id: int, codes: Collection[int]) -> None:
        """Run the pull that waits longest and accepts a message, if there is one.

        A pull whose client has gone, or does not read its responses, does not count.

        Args:
            topic: as in `hold`.
            queue_id: as in `hold`.
            codes: the tag codes of new messages; empty: every pull accepts them.
        """
        for pull in list(self.held.get(topic, {}).get(queue_id, ())):
            if pull.codes is None or not codes or any(code in pull.codes for code in codes):
                self._visit([pull], self._wake)
                if not pull.is_closed() and pull.is_served():
                    return

    def reject(self, rejection: Rejection) -> None:
        """Respond to the held pulls for which `rejection` returns an error, and remove them."""
        self._begin(self._all(), partial(self._check, rejection), _MAX_WOKEN)

    def wake_all(self) -> None:
        """Run every waiting pull again, at once: the node stops, or its role changed."""
        while self._later:
            self._visit(*self._later.popleft())
        self._visit(list(self._all()), self._expire)

    def close(self) -> None:
        """Respond to all held pulls and stop."""
        self.wake_all()
        if self._timer is not None:
            self._timer.cancel()

    # --- what happens to one pull -------------------------------------------------------------

    def _run(self, pull: Held, *, time_is_over: bool = False) -> None:
        if not pull.is_closed():
            pull.wake(time_is_over)

    def _wake(self, pull: Held, *, time_is_over: bool = False) -> None:
        if pull.queue is not None:
            self.remove(pull)
            self._run(pull, time_is_over=time_is_over)

    def _expire(self, pull: Held) -> None:
        self._wake(pull, time_is_over=True)

    def _check(self, rejection: Rejection, pull: Held) -> None:
        if pull.queue is not None and pull.request is not None:
            connection, command = pull.request()
            if (error := rejection(connection, command)) is not None:
                self.remove(pull)
                connection.reply(command, error)

    def remove(self, pull: Held) -> None:
        """Stop holding a pull, without running it."""
        assert pull.queue is not None
        (topic, queue_id), pull.queue = pull.queue, None
        queues = self.held[topic]
        del queues[queue_id][pull]
        if not queues[queue_id]:
            del queues[queue_id]
            if not queues:
                del self.held[topic]
        tick = -(-pull.deadline_ms // self._sweep_ms)
        del self._by_deadline[tick][pull]
        if not self._by_deadline[tick]:
            del self._by_deadline[tick]
        self._count -= 1

    # --- many pulls ---------------------------------------------------------------------------

    def _all(self, until_tick: int | None = None) -> Iterator[Held]:
        """Yield the pulls with a deadline up to a tick; they may change meanwhile."""
        ticks = [tick for tick in self._by_deadline if until_tick is None or tick <= until_tick]
        return (pull for tick in sorted(ticks) for pull in list(self._by_deadline.get(tick, ())))

    def _visit(self, pulls: Iterable[Held], work: Callable[[Held], None]) -> None:
        for pull in pulls:
            work(pull)
        finishes, self._after_wakes = self._after_wakes, []
        for finish in finishes:
            finish()

    def _release(self, pulls: list[Held]) -> None:
        """Remove pulls at once, so that no further message finds them, and run them."""
        for pull in pulls:
            self.remove(pull)
        self._begin(iter(pulls), self._run, _MAX_WOKEN)

    def _begin(self, pulls: Iterator[Held], work: Callable[[Held], None], count: int) -> None:
        """Visit `count` pulls now, and the others in the next loop iterations."""
        first = list(islice(pulls, count))
        if len(first) == count:
            self._later.append((pulls, work))
        self._visit(first, work)
        if self._later and self._next_iteration is None:
            self._next_iteration = asyncio.get_running_loop().call_soon(self._continue)

    def _continue(self) -> None:
        self._next_iteration = None
        if self._later:
            self._begin(*self._later.popleft(), _SLICE)

    def _sweep(self) -> None:
        self._timer = None
        self._begin(self._all(mono_ms() // self._sweep_ms), self._expire, _SLICE)
        count = min(_SLICE + int(self._count * _CHECKED_SHARE), _MAX_CHECKED)
        checked = list(islice(self._unchecked, count))
        self._visit([pull for pull in checked if pull.is_closed()], self._expire)
        if len(checked) < count or not self._count:
            self._unchecked = self._all()
        if self._count and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(self._sweep_ms / 1000, self._sweep)
