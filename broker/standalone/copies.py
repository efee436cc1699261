"""Lets the senders of a SYNC_MASTER wait until slaves have their messages.

A slave counts if it lacks at most `haSlaveFallbehindMax` bytes of the log. If too few slaves count,
the sender gets SLAVE_NOT_AVAILABLE at once. If they do not have the message within `slaveTimeout`,
it gets FLUSH_SLAVE_TIMEOUT. The message is kept in both cases.

A sender does not wait if its message has the property WAIT=false, nor before the first slave has
ever connected; a file in the store records that one has. Source: submitReplicaRequest of CommitLog,
HAService of RocketMQ 4.9.
"""

import asyncio
import sys
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple, override

from ledgermq.base.errors import PeerError
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.interfaces import AppendResult, OnDone, OnWritten, OutgoingRecord
from ledgermq.broker.log.drafts import Drafts
from ledgermq.broker.log.pending_appends import Appender, EncodedBatch, settle
from ledgermq.dledger.host import Host
from ledgermq.remoting.codes import ResponseCode

from .appends import StandaloneAppends, does_not_wait

# Exists in the store of a master to which a slave has connected; see `known_slaves.py`.
HAS_SLAVES = "has-slaves"


class _Waiting(NamedTuple):
    """Senders whose messages end at `end`; `last`: the result of the last one."""

    end: int
    deadline_ms: int
    last: AppendResult
    answer: Callable[[], None]
    senders: int


class Copies:
    """How much of the log each slave has, and the senders that wait for copies.

    Attributes:
        held: address of a slave -> byte up to which it has the log.
        had_slaves: whether a slave has ever connected to this master.
        waiting_count: number of senders that wait for slaves.
    """

    def __init__(self, config: BrokerConfig, host: Host) -> None:
        """No slave is connected."""
        self.held: dict[str, int] = {}
        self._config = config
        self._host = host
        self._marker = config.store_path_root_dir / HAS_SLAVES
        self.had_slaves = host.disk.exists(self._marker)
        self._waiting: deque[_Waiting] = deque()
        self._timer: asyncio.TimerHandle | None = None
        self.waiting_count = 0
        self._changed = asyncio.Event()

    def has(self, slave: str, pos: int) -> None:
        """A slave has the log up to `pos`."""
        if not self.had_slaves:
            self.had_slaves = True
            with suppress(OSError):  # then a restarted master waits for its first slave again
                self._host.disk.close(self._host.disk.open(self._marker, create=True))
        self.held[slave] = pos
        self._changed.set()
        self._settle()

    def lost(self, slave: str) -> None:
        """A slave is no longer connected."""
        self.held.pop(slave, None)
        self._changed.set()

    def wake(self) -> None:
        """Let `wait_for_all` call its `may_wait` again."""
        self._changed.set()

    async def wait_for_all(
        self, end: int, timeout_s: float, may_wait: Callable[[], bool] = lambda: True
    ) -> None:
        """Wait until all connected slaves have the log up to `end`, or the time has passed."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while any(held < end for held in self.held.values()) and may_wait():
                    self._changed.clear()
                    await self._changed.wait()

    def is_near(self, pos: int, end: int) -> bool:
        """Whether senders wait for a slave that has the log up to `pos`."""
        return end - pos < self._config.ha_slave_fallbehind_max

    def are_missing(self, end: int) -> bool:
        """Whether too few slaves count for a message that ends at `end`."""
        near = sum(self.is_near(pos, end) for pos in self.held.values())
        return self.had_slaves and near < self._config.copies_wanted

    def confirm(self, end: int, on_done: OnWritten) -> None:
        """Like `wait`, for a request that is not a send: a missing copy is an error.

        Its code is not the status of a send, which clients take for a success.
        """
        result = AppendResult(0, 0)

        def answer() -> None:
            remark = (
                f"{ResponseCode(result.status).name}: the master has carried out the request, but"
                " too few slaves have it, so a failover may undo it. Check the slaves"
            )
            settle(on_done, PeerError(ResponseCode.SYSTEM_ERROR, remark) if result.status else None)

        self.wait(end, result, answer)

    def wait(
        self, end: int, last: AppendResult, answer: Callable[[], None], senders: int = 1
    ) -> None:
        """Call `answer` when enough slaves have the log up to `end`; `last.status` says if not."""
        if not self._config.copies_wanted or not self.had_slaves:
            answer()
            return
        if self.are_missing(end):
            last.status = ResponseCode.SLAVE_NOT_AVAILABLE
            answer()
            return
        deadline_ms = self._host.mono_ms() + self._config.slave_timeout_ms
        self._waiting.append(_Waiting(end, deadline_ms, last, answer, senders))
        self.waiting_count += senders
        self._settle()

    def _settle(self) -> None:
        """Answer the senders whose messages have enough copies; messages end in their order."""
        wanted = self._config.copies_wanted
        if self._waiting and len(self.held) >= wanted:
            copied = sorted((sys.maxsize, *self.held.values()), reverse=True)[wanted]
            while self._waiting and self._waiting[0].end <= copied:
                self._answer_first()
        self._arm()

    def _arm(self) -> None:
        if self._timer is None and self._waiting:
            left_ms = max(self._waiting[0].deadline_ms - self._host.mono_ms(), 0)
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(left_ms / 1000 + 0.001, self._time_out)

    def _time_out(self) -> None:
        self._timer = None
        now_ms = self._host.mono_ms()
        while self._waiting and self._waiting[0].deadline_ms <= now_ms:
            self._give_up()
        self._arm()

    def _give_up(self) -> None:
        self._waiting[0].last.status = ResponseCode.FLUSH_SLAVE_TIMEOUT
        self._answer_first()

    def _answer_first(self) -> None:
        first = self._waiting.popleft()
        self.waiting_count -= first.senders
        first.answer()

    def halt(self) -> None:
        """Answer all senders that still wait."""
        while self._waiting:
            self._give_up()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


class CopiedAppends(Appender):
    """Acknowledges a send when its messages are stored and copied."""

    def __init__(self, appends: StandaloneAppends, copies: Copies) -> None:
        """Append to `appends`, and wait for `copies`."""
        self._appends = appends
        self._copies = copies

    @override
    def place(self, message: OutgoingRecord, on_done: OnDone) -> AppendResult:
        answer = self._waits(message, on_done)
        result = self._appends.place(message, answer)
        answer.end = self._appends.staged_end
        return result

    @override
    def place_all(self, drafts: Drafts, on_done: OnDone) -> list[AppendResult]:
        answer = self._waits(drafts.last, on_done)
        results = self._appends.place_all(drafts, answer)
        answer.end = self._appends.staged_end
        return results

    @override
    def place_encoded(self, batch: EncodedBatch, on_done: OnDone) -> AppendResult:
        answer = _Stored(self._copies, on_done, batch.senders)
        last = self._appends.place_encoded(batch, answer)
        answer.end = self._appends.staged_end
        return last

    def _waits(self, last: OutgoingRecord, on_done: OnDone) -> _Stored:
        return _Stored(None if does_not_wait(last.properties) else self._copies, on_done, 1)


class _Stored:
    """Gets the outcome of an append at the master, and waits for the copies of what is stored.

    Attributes:
        end: byte after the last record of the append.
    """

    __slots__ = ("_copies", "_on_done", "_senders", "end")

    def __init__(self, copies: Copies | None, on_done: OnDone, senders: int) -> None:
        self._copies = copies
        self._on_done = on_done
        self._senders = senders
        self.end = 0

    def __call__(self, outcome: AppendResult | PeerError) -> None:
        if self._copies is None or isinstance(outcome, PeerError) or outcome.status:
            self._on_done(outcome)
        else:
            answer = partial(settle, self._on_done, outcome)
            self._copies.wait(self.end, outcome, answer, self._senders)
