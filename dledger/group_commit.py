"""Group commit: one fdatasync at a time, in a thread. Data written meanwhile joins the next one."""

from collections.abc import Callable

from ledgermq.base.errors import StorageError
from ledgermq.base.latency import Histogram

from .host import Host
from .worker import OnEnd


class GroupCommit:
    """The fsync thread and its running sync. Subclasses know which data a sync covers.

    Invariant: at most one sync runs; its end is reported on the event loop.

    Attributes:
        latency: duration of each successful fsync, in seconds.
    """

    def __init__(
        self,
        sync: Callable[[], None],
        *,
        on_failure: Callable[[StorageError], None],
        host: Host | None = None,
    ) -> None:
        """`sync` runs in the thread; after `on_failure` the owner must stop."""
        host = host or Host()
        self.latency = Histogram()
        self._now_s = host.mono_s
        self._sync = sync
        self._on_failure = on_failure
        self._worker = host.worker("fsync")
        self._is_syncing = False
        self._closed = False

    def _begin(self, on_end: OnEnd) -> None:
        """Start an fsync; `on_end` must reset `_is_syncing`."""
        self._worker.run(self._timed_sync, on_end)
        self._is_syncing = True

    def _timed_sync(self) -> None:
        start_s = self._now_s()
        self._sync()
        self.latency.observe(self._now_s() - start_s)

    def _fail(self, error: Exception, what: str) -> None:
        """Report a failed call to the owner."""
        self._on_failure(
            error if isinstance(error, StorageError) else StorageError(f"{what} failed: {error}")
        )

    def settle(self) -> None:
        """Wait for the calls of the thread, before files are cut or closed.

        This blocks the event loop, but rarely (for a cut or a stop) and only for a few fdatasyncs.
        """
        self._worker.wait()

    def close(self) -> None:
        """Wait for the running sync and stop the thread; later requests do nothing."""
        self._closed = True
        self._worker.close()
