"""Syncs the group's log in the fsync thread, and moves its durable mark in another one.

A mark needs two fsyncs of its own, for which no commit should wait.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import override

from ledgermq.base.errors import StorageError

from .group_commit import GroupCommit
from .host import Host
from .meters import CallMeter
from .store.hard_state import Mark
from .store.ledger import Ledger


class Flusher(GroupCommit):
    """Syncs entries.

    Invariant: a sync proves only that entries written before it began are on disk, and nothing
    about entries behind a cut made meanwhile.
    """

    def __init__(
        self,
        ledger: Ledger,
        *,
        on_durable: Callable[[int], None],
        on_failure: Callable[[StorageError], None],
        host: Host | None = None,
    ) -> None:
        host = host or Host()
        meter, sync = CallMeter(host.mono_ms), ledger.sync
        super().__init__(lambda: meter.run(sync), on_failure=on_failure, host=host)
        self.meter = meter
        self._ledger = ledger
        self._on_durable = on_durable
        self._mark_worker = host.worker("mark")
        self._is_marking = False
        # The mark that waits for the sync of its entries.
        self._next_mark: Mark | None = None
        self._synced = ledger.end_index
        # The log's end and epoch when the running sync began.
        self._target, self._epoch = self._synced, ledger.epoch
        # Callers of `wait_synced`: the index, and the future to resolve.
        self._waiters: list[tuple[int, asyncio.Future[None]]] = []

    async def wait_synced(self, index: int) -> None:
        """Wait until the log is on disk up to `index`."""
        if index > self._synced:
            waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiters.append((index, waiter))
            self.request()
            await waiter

    def cancel_waiters(self) -> None:
        """Cancel all calls of `wait_synced`."""
        for _, waiter in self._waiters:
            waiter.cancel()
        self._waiters.clear()

    def request(self) -> None:
        """Sync everything written so far, now or after the running sync."""
        if self._closed or self._is_syncing or self._ledger.end_index <= self._synced:
            return
        self._target, self._epoch = self._ledger.end_index, self._ledger.epoch
        self._begin(self._done)

    def _done(self, error: Exception | None) -> None:
        self._is_syncing = False
        if error is not None:
            self._fail(error, "sync")
            return
        if self._epoch == self._ledger.epoch:
            self._synced = target = self._target
            if self._waiters:
                self._wake_waiters()
            self._on_durable(target)
            if self._next_mark is not None:
                self._store_mark()
        if self._ledger.end_index > self._synced:
            self.request()

    def _wake_waiters(self) -> None:
        for index, waiter in self._waiters:
            if index <= self._synced and not waiter.done():
                waiter.set_result(None)
        self._waiters = [w for w in self._waiters if w[0] > self._synced]

    def request_mark(self, commit: int) -> None:
        """Move the durable mark to the present end, unless it is being moved already.

        Raises:
            DiskFullError: the entry index could not be written.
        """
        if self._closed or self._is_marking or self._next_mark is not None:
            return
        self._next_mark = self._ledger.prepare_mark(commit)
        self.request()
        self._store_mark()

    def _store_mark(self) -> None:
        mark = self._next_mark
        if mark is not None and mark.index <= self._synced and not self._closed:
            self._mark_worker.run(partial(self._ledger.commit_mark, mark), self._marked)
            self._next_mark, self._is_marking = None, True

    def _marked(self, error: Exception | None) -> None:
        self._is_marking = False
        if error is not None:
            self._fail(error, "mark")

    def cut(self, end_index: int) -> None:
        """Note that the log was cut after `end_index`, and the cut synced."""
        self._synced = min(self._synced, end_index)

    @override
    def settle(self) -> None:
        self._next_mark = None  # its entries may be about to be cut
        super().settle()
        self._mark_worker.wait()

    @override
    def close(self) -> None:
        super().close()
        self._mark_worker.close()
