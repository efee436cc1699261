"""Syncs the commitlog: after every write, or by a policy of interval and dirty pages.

Source of the rules: docs/internals/upstream/broker-behaviour.md §5; GroupCommitService and
FlushRealTimeService of CommitLog.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from ledgermq.base.errors import StorageError
from ledgermq.dledger.group_commit import GroupCommit
from ledgermq.dledger.host import Host

from .commit_log import CommitLog

PAGE_BYTES: Final = 4096


@dataclass(frozen=True, slots=True)
class FlushPolicy:
    """When an asynchronous flush of a log or of consume queues is due.

    Attributes:
        interval_ms: time between two checks.
        least_pages: dirty pages that make a flush due; 0: any dirty byte does.
        thorough_interval_ms: after this time any dirty byte makes a flush due.
    """

    interval_ms: int
    least_pages: int
    thorough_interval_ms: int

    def flush_now(self, flushed_pos: int, end_pos: int, waited_ms: int) -> bool:
        """Whether the bytes from `flushed_pos` to `end_pos` are to be flushed.

        `waited_ms`: since the last flush began.
        """
        if end_pos <= flushed_pos:
            return False
        pages = end_pos // PAGE_BYTES - flushed_pos // PAGE_BYTES
        return pages >= self.least_pages or waited_ms >= self.thorough_interval_ms


class Flusher(GroupCommit):
    """Flushes the commitlog.

    Without a policy every request starts a sync; requests during a sync share the next one. With a
    policy, requests wait until it is due.

    Invariant: a sync proves only what was written before it began.
    """

    def __init__(
        self,
        log: CommitLog,
        *,
        on_durable: Callable[[int], None],
        on_failure: Callable[[StorageError], None],
        policy: FlushPolicy | None = None,
        host: Host | None = None,
    ) -> None:
        """Nothing is under way; the whole log is on disk.

        Args:
            log: the log to flush.
            on_durable: is called with the position up to which the log is on disk.
            on_failure: is called when a sync failed; the node must stop.
            policy: for an asynchronous flush.
            host: clock and threads.
        """
        host = host or Host()
        super().__init__(log.sync, on_failure=on_failure, host=host)
        self._log = log
        self._on_durable = on_durable
        self._policy = policy
        self._mono_ms = host.mono_ms
        self._synced = log.end_pos
        self._begun_ms = host.mono_ms()
        self._timer: asyncio.TimerHandle | None = None

    @property
    def synced_pos(self) -> int:
        """The log is on disk up to here."""
        return self._synced

    def request(self) -> None:
        """Flush the written records at once, or when the policy is due."""
        if self._policy is None:
            self.flush()
        elif self._timer is None and not self._closed and self._is_dirty:
            delay_s = self._policy.interval_ms / 1000
            self._timer = asyncio.get_running_loop().call_later(delay_s, self._due, self._policy)

    def flush(self) -> None:
        """Flush the written records as soon as the current sync has ended."""
        if self._closed or self._is_syncing or not self._is_dirty:
            return
        target = self._log.end_pos
        self._begun_ms = self._mono_ms()
        self._begin(partial(self._done, target))

    @property
    def _is_dirty(self) -> bool:
        return self._log.end_pos > self._synced

    def _due(self, policy: FlushPolicy) -> None:
        self._timer = None
        waited_ms = self._mono_ms() - self._begun_ms
        if policy.flush_now(self._synced, self._log.end_pos, waited_ms):
            self.flush()
        self.request()

    def _done(self, target: int, error: Exception | None) -> None:
        self._is_syncing = False
        if error is not None:
            self._fail(error, "sync")
            self._closed = True  # after a failed sync, a later success proves nothing
            return
        self._synced = target
        self._on_durable(target)
        self.request()

    def close(self) -> None:
        """Finish the current sync and stop; later records are not flushed."""
        super().close()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
