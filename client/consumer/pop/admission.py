"""Decides what a worker leases, starts and returns. No I/O.

**Leases:** a message for each free handler. While handlers are quick, also messages *ahead*, so
that the next pop overlaps them, and *runs* of one key's messages, which need no pop in between.
While keys *trickle* in, two pops of a source share the free handlers: one waits for its commit, and
the broker holds the other, which takes the next send in that send's own commit.

**Returns** each message that has waited too long for a handler. After that, the sources with
backlogs take turns; otherwise all would respond to one free handler, and the slowest would starve.

**Starts** each message at once, except a *suspect*: its leases keep expiring without a report, so
it may be killing its workers. Brokers count a crash against every message that the worker has held.
So each crash halves the number of messages beside which a suspect runs.
"""

from collections.abc import Hashable
from contextlib import suppress
from enum import Enum, auto
from typing import Final

from ledgermq.client.consumer.handlers.ready_queue import ReadyQueue
from ledgermq.remoting.headers.pop import FREE_EXPIRIES

from .leases import Leased
from .lookahead import Lookahead
from .pops import Demand, Found
from .shared_leases import SharedLeases, link

# A message that has found no free handler in this time is returned.
STALL_S: Final = 0.05
# The parts of a failed batch stay while a call ends this often, and at most for `MAX_WAIT_S`.
PART_STALL_S, MAX_WAIT_S = 5.0, 60.0
# A source's turn keeps the free handlers for this long; its broker may be dead.
TURN_S: Final = 1.0
# A run has what the handlers finish in this time, up to so many messages.
_RUN_S, MAX_RUN = 0.2, 48
_FEW_KEYS: Final = 20
# With fewer handlers, half of them cannot tell a trickle from a backlog.
_MIN_SHARED: Final = 4
# The rest of an older run is returned: an operator may have skipped or reset its key.
_MAX_RUN_AGE_S: Final = 1.0
# One expiry makes no suspect, or each killed worker would slow down all the others.
_SUSPECT_EXPIRIES: Final = 2
# Suspects wait this long for running handlers, and new messages wait this long for suspects.
# Otherwise one hung handler would stop the worker.
PATIENCE_S = 30.0
# Most crashes come this soon after the start, and would count against the messages of a new pop.
_QUIET_S: Final = 1.0
# A suspect that this worker cannot take yet stays at the broker for this time.
_DEFER_MS: Final = 1000
# Batches that wait after `Retry` take no room, up to this multiple of the capacity.
_MAX_DELAYED: Final = 4
# After a `Pause`, the probe is one of so many. Returning the others costs copies, except for keys.
_PROBE_MESSAGES, _PROBE_KEYS = 2, 32


class Reason(Enum):
    """Why a source may not pop now."""

    NO_FREE_HANDLER = auto()  # or its second pop has asked for them
    PARTS_FIRST = auto()  # the next free handler takes a part of a failed batch
    SUSPECTS = auto()
    PAUSED = auto()
    OTHER_SOURCE = auto()  # it is its turn


class Admission:
    """The leased messages of a worker. Times are seconds of a monotonic clock.

    Args:
        ready, shared: the messages that wait for a handler, and those behind them in their keys.
        has_runs: False if a key can move to another consumer during its lease.

    Attributes:
        capacity: the messages that all handlers can have at once; `batch_size` is that of one.
        reserved: the empty places of running batches.
        unfinished: the messages that wait for a handler, or whose handler has not returned.
        pending: the suspects that wait until other messages have left.
        line: the sources that wait for a pop, in the order of their turns.
    """

    def __init__(self, ready: ReadyQueue[Leased], shared: SharedLeases, *, has_runs: bool) -> None:
        self.capacity = self.reserved = 0
        self.batch_size = 1
        self.unfinished: set[Leased] = set()
        self.pending: list[Leased] = []
        self.line: dict[Hashable, None] = {}
        self._ready, self._shared, self._has_runs = ready, shared, has_runs
        self._lookahead = Lookahead()
        # The sources whose last pop got messages, and whether some of those were ahead.
        self._backlogs: dict[Hashable, bool] = {}
        # The sources whose last pop got single messages of keys, and fewer than it has asked for.
        self._trickles: set[Hashable] = set()
        self._open: dict[Hashable, list[Demand]] = {}
        self._takes_turns = False
        # The pops that have a turn: their free handlers, and the end of the turn.
        self._turns: dict[Hashable, tuple[int, float]] = {}
        # Since when each ready message waits, and when a call has last ended.
        self._waiting_s: dict[Leased, float] = {}
        self._progress_s = 0.0
        # For each suspect: how many messages the worker may hold while it runs.
        self._limits: dict[Leased, int] = {}
        self._suspects_s = 0.0
        # Suspects come in crowds, so the next pop has their limit too; 0: the last one had none.
        self._expected_limit = 0
        # Brokers count a crash only against a key's first message. So after one, a batch gets two
        # messages of a key, and twice as many with each pop; 0: no limit.
        self._per_key = 0
        # Of the last ordered pop. Many keys fill the handlers without runs, at a lower cost.
        self._has_few_keys = False

    # --- leasing ------------------------------------------------------------------------------

    def room(self) -> int:
        """Return how many further messages could start at once; below 0 if so many wait."""
        if self.batch_size == 1:
            exempt = self._shared.count_waiting()
        else:
            exempt = min(self._ready.delayed, _MAX_DELAYED * self.capacity)
        return self.capacity - self.reserved - len(self.unfinished) + exempt

    def demand(self, source: Hashable, now_s: float) -> Demand | Reason:
        """Return what a source pops now; `receive` or `forget` must follow."""
        self._lookahead.update(now_s, is_busy=bool(self.unfinished))
        ahead = self._lookahead.count(self.capacity)
        self._takes_turns &= not ahead
        self.line[source] = None
        demand = self._demand(source, ahead, now_s)
        if self._ready.is_held and isinstance(demand, Demand):
            demand = self._for_probe(demand)
        if isinstance(demand, Reason):
            if source in self._open:  # other sources must not wait for the end of its second pop
                del self.line[source]
            return demand
        if self._takes_turns:
            free = demand.free - sum(n for n, end_s in self._turns.values() if now_s < end_s)
            if free <= 0 or source != next(iter(self.line)):
                return Reason.OTHER_SOURCE
            if source in self._backlogs and len(self._backlogs) > 1:
                self._turns[source] = free, now_s + TURN_S
            demand = demand._replace(free=free, may_wait=source not in self._turns)
        del self.line[source]
        self._open.setdefault(source, []).append(demand)
        return demand

    def second_demand(self, source: Hashable, now_s: float) -> Demand | None:
        """Like `demand`, for the second pop of a source; None: it needs none."""
        if self.pops_twice(source) and isinstance(demand := self._demand(source, 0, now_s), Demand):
            self._open.setdefault(source, []).append(demand)
            return demand
        return None

    def pops_twice(self, source: Hashable) -> bool:
        """Return whether two pops of a source share the free handlers."""
        return (
            source in self._trickles
            and self.capacity >= _MIN_SHARED
            and not (self._limits or self._expected_limit or self._ready.is_held)
            and self._lookahead.count(self.capacity) > 0
        )

    def _demand(self, source: Hashable, ahead: int, now_s: float) -> Demand | Reason:
        room, per_key = self.room(), self._per_key or self.batch_size
        room -= sum(other.free for other in self._open.get(source, ()))
        if self.pops_twice(source):
            room = min(room, self.capacity // 2)
        if self.pending or (self._limits and now_s < self._suspects_s + _QUIET_S):
            return Reason.SUSPECTS
        if limit := self._limit(now_s):
            free = min(room, limit - len(self.unfinished))
            return Demand(free) if free > 0 else Reason.SUSPECTS
        if self._expected_limit:
            room, ahead = min(room, self._expected_limit), 0
        elif self.batch_size == 1 and self._has_runs and self._has_few_keys:
            per_key = min(self._lookahead.within(_RUN_S), MAX_RUN) or 1
            if room > 0 and self._shared.count_waiting():  # its next run needs only one handler
                room = max(room, per_key)
        if self._has_part():
            return Reason.PARTS_FIRST
        if room > 0:
            return Demand(room, min(ahead, self._lookahead.limit // 2), per_key)
        if self._backlogs.get(source) and ahead + room > ahead // 2:
            return Demand(0, min(ahead + room, self._lookahead.limit // 2), per_key, may_wait=False)
        return Reason.NO_FREE_HANDLER

    def _for_probe(self, demand: Demand) -> Demand | Reason:
        ready = self._ready
        if ready.is_blocked or ready.messages or not demand.free:
            return Reason.PAUSED
        if self._limits or self._expected_limit:
            return Demand(1)
        return Demand(_PROBE_KEYS if ready.is_ordered else _PROBE_MESSAGES)

    def _has_part(self) -> bool:
        ready = self._ready
        is_possible = self.batch_size > 1 and ready.messages and not ready.is_backing_off
        return bool(is_possible) and self._is_part(ready.messages[0])

    def _is_part(self, leased: Leased) -> bool:
        return 0 < leased.max_batch < self.batch_size

    def forget(self, source: Hashable, demand: Demand | None) -> None:
        """Record that a pop of a source has ended; None: it no longer waits for one."""
        if others := [other for other in self._open.pop(source, ()) if other is not demand]:
            self._open[source] = others
        self._trickles.discard(source)
        self.line.pop(source, None)
        self._turns.pop(source, None)
        self._backlogs.pop(source, None)

    def receive(
        self, source: Hashable, demand: Demand, found: Found, arrived: list[Leased], now_s: float
    ) -> list[tuple[Leased, int]]:
        """Admit the messages of a pop; return the others, each with its delay in ms."""
        self.forget(source, demand)
        self._expected_limit = 0
        if not arrived:
            return []
        self._backlogs[source] = len(arrived) > (demand.free or 1)
        self._ready.is_ordered |= found.is_ordered
        for leased in arrived:
            leased.arrived_s, leased.is_returnable = now_s, found.is_returnable
        crashed = [leased for leased in arrived if leased.expiries]
        if found.is_ordered:
            if demand.per_key > 1:
                self._shared.has_batches = self.batch_size > 1
                link(arrived, demand.per_key, self.batch_size)
            keys = sum(leased.following is None for leased in arrived)
            self._has_few_keys = keys < min(demand.free + demand.ahead, _FEW_KEYS)
            if keys == len(arrived) < demand.free and self.batch_size == 1 and self._has_runs:
                self._trickles.add(source)
            per_key = 2 if crashed else 2 * self._per_key
            self._per_key = per_key if per_key < self.batch_size else 0
        refused: list[tuple[Leased, int]] = []
        if crashed or self._limits:
            arrived, refused = self._screen(arrived, found.max_retries, now_s)
        self._start(arrived, now_s)
        return refused

    # --- starting -----------------------------------------------------------------------------

    def _start(self, admitted: list[Leased], now_s: float) -> None:
        if not self.unfinished:
            self._progress_s = now_s
        self.unfinished.update(admitted)
        self._ready.add(*admitted)
        self._lookahead.update(now_s, is_busy=bool(self.unfinished))

    def _screen(
        self, arrived: list[Leased], max_retries: int, now_s: float
    ) -> tuple[list[Leased], list[tuple[Leased, int]]]:
        """Make the suspects that fit pending; return the messages to start, and those to return."""
        suspects = [leased for leased in arrived if leased.expiries >= _SUSPECT_EXPIRIES]
        others = [leased for leased in arrived if leased.expiries < _SUSPECT_EXPIRIES]
        # Even a pending suspect shares the crashes of the others that have been through one.
        held = len(self.pending) + sum(leased.expiries > 0 for leased in self.unfinished)
        limit, refused = min(self._limits.values(), default=self.capacity), []
        for suspect in sorted(suspects, key=lambda leased: leased.expiries):
            calls, size = self._share(suspect, max_retries)
            own = self._expected_limit = calls * size
            if held < min(limit, own):
                held, limit, suspect.max_batch = held + 1, min(limit, own), size
                self._limits[suspect], self._suspects_s = own, now_s
                self.pending.append(suspect)
            else:
                refused.append((suspect, 0 if self.pending else _DEFER_MS))
        if self.pending or 0 < self._limit(now_s) < len(self.unfinished) + len(others):
            return [], refused + [(leased, 0) for leased in others]
        return others, refused

    def _share(self, suspect: Leased, max_retries: int) -> tuple[int, int]:
        """Return concurrency and batch size; shared crashes cost at most half of its retries."""
        costs_retry = suspect.expiries >= FREE_EXPIRIES
        if costs_retry and suspect.message.reconsume_times >= max_retries // 2:
            return 1, 1
        halvings, size = suspect.expiries - 1, self.batch_size
        return self.capacity // size >> halvings or 1, size >> halvings or 1

    def _limit(self, now_s: float) -> int:
        """Return how many messages the suspects allow; 0: any number."""
        is_limited = self._limits and now_s < self._suspects_s + PATIENCE_S
        return min(self._limits.values()) if is_limited else 0

    def start_pending(self, now_s: float, *, has_requests: bool) -> bool:
        """Start the suspects if few other messages are leased; return whether none is left."""
        limit = self._limit(now_s)
        if limit and (has_requests or len(self.unfinished) + len(self.pending) > limit):
            return not self.pending
        suspects, self.pending, self._suspects_s = self.pending, [], now_s
        self._start(suspects, now_s)
        return True

    def remove(self, leased: Leased, now_s: float, *, is_handled: bool) -> None:
        """Record that a message needs no handler any more."""
        if is_handled:
            self._lookahead.finished += 1
            self._progress_s = now_s
        self.unfinished.discard(leased)
        self._limits.pop(leased, None)
        if not self.unfinished:
            self._lookahead.update(now_s, is_busy=False)

    # --- returning ----------------------------------------------------------------------------

    def ends_run(self, finished: Leased, now_s: float) -> bool:
        """Return whether to return the messages that follow this one in its key's lease."""
        return self.batch_size == 1 and now_s - finished.arrived_s > _MAX_RUN_AGE_S

    def take_stalled(self, now_s: float) -> list[Leased]:
        """Take the ready messages that must be returned; call it at least every `STALL_S`."""
        ready, before = self._ready.messages, self._waiting_s
        self._waiting_s = {leased: before.get(leased, now_s) for leased in ready.copy()}
        excess, stalled = -self.room(), list[Leased]()
        is_moving = now_s - self._progress_s < PART_STALL_S
        for leased, since_s in reversed(self._waiting_s.items()):
            is_patient = is_moving and (self._ready.is_backing_off or self._is_part(leased))
            limit_s = MAX_WAIT_S if is_patient or len(stalled) >= excess else STALL_S
            if leased.is_returnable and now_s - since_s >= limit_s:
                stalled.append(leased)
        taken = []
        for leased in reversed(stalled):
            with suppress(ValueError):  # a thread has taken it
                ready.remove(leased)
                taken.append(leased)
                self._lookahead.finished, self._takes_turns = 0, True
        return taken
