"""A thread writes zeros ahead of the log's end, which makes the syncs of appends cheaper.

An fdatasync of bytes in a hole of a sparse file must also write the file's new extents; over
existing zeros it writes only the bytes. At most 12 MiB of zeros are ahead of the end, so that a new
store stays small.
"""

from concurrent.futures import Executor, Future

from ledgermq.dledger.errors import DiskFullError

from .segments import Segments

_STEP_BYTES = 8 << 20
# The next step begins when fewer zeros than this are ahead of the end.
_LOW_BYTES = 4 << 20
# A step starts this far behind the end, so that the next appends do not have to wait for it.
_GUARD_BYTES = 2 << 20
# Writes of this size, as in a catch-up, would wait longer for the zeros than they save.
_BULK_BYTES = 768 << 10


class ZeroAhead:
    """Zeroes 8 MiB in each step.

    Invariant: no append writes into the range that is being zeroed; `before_write` waits for it.

    Attributes:
        is_paused: the disk is full, and other files need its last bytes.
    """

    def __init__(self, segments: Segments, executor: Executor) -> None:
        self._segments = segments
        self._executor = executor
        # Everything before this position is zeroed or written, within one segment.
        self._ready_to = 0
        self._start = self._end = 0
        self.is_paused = False
        self._running: Future[None] | None = None

    def before_write(self, end: int) -> None:
        """Wait for the running step if a write up to `end` (exclusive) would meet it."""
        if self._running is not None and end > self._start:
            self.settle()

    def after_write(self, end: int) -> None:
        """Begin the next step if few zeros are ahead of the log's new end."""
        previous, self._end = self._end, end
        if self._running is not None:
            if not self._running.done():
                return
            self._running = None
        if self._ready_to - end >= _LOW_BYTES:
            return
        if self.is_paused or 0 < previous <= end - _BULK_BYTES:
            return
        segment_end = end - end % self._segments.segment_bytes + self._segments.segment_bytes
        start = max(self._ready_to, end + _GUARD_BYTES)
        stop = min(start + _STEP_BYTES, segment_end)
        if start >= stop:
            return
        self._start, self._ready_to = start, stop
        self._running = self._executor.submit(self._zero, start, stop)

    def _zero(self, start: int, stop: int) -> None:
        try:
            self._segments.zero(start, stop)
        except DiskFullError:
            # The append that needs the room reports the full disk.
            return

    def settle(self) -> None:
        """Wait for the running step, before the log is cut, closed, or written there."""
        if self._running is not None:
            if self._running.cancel():
                # It had not started, because the threads were busy with reads.
                self._ready_to = self._start
            else:
                self._running.exception()
            self._running = None

    def cut(self, end: int) -> None:
        """Forget zeros behind `end`, where the log was cut: their files may have been removed."""
        self._ready_to = min(self._ready_to, end)
