"""A file that holds the room which a removal of log files needs on a disk without a free byte.

Before a file is removed, a leader appends its first entry and a `LogBegin`, a few messages may be
copied, and each node saves its queues. The content has no meaning, and the file may be deleted.
"""

import logging
from contextlib import suppress
from random import Random
from typing import Final

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.retention.room.floors import last_bytes
from ledgermq.broker.retention.room.gauge import DiskGauge
from ledgermq.dledger.host import Host, finish_in_thread

log = logging.getLogger(__name__)

_BLOCK_BYTES: Final = 1 << 20


class SpareFile:
    """The file exists once the log has a file to remove; `size` is 0 until then."""

    def __init__(self, config: BrokerConfig, host: Host, gauge: DiskGauge) -> None:
        self._host = host
        self._gauge = gauge
        self._file_bytes = config.mapped_file_size_commit_log
        # A Java broker refuses a standalone commitlog whose folder has another file.
        own_folder = config.store_path_dledger_commit_log if config.in_group else None
        self._path = (own_folder or config.store_path_root_dir) / "spare"
        self.size, self._has_failed = 0, False
        gauge.listen(self._measured)

    def _measured(self) -> None:
        if self.is_needed or (self._is_due and not self._has_failed):
            self._gauge.hurry()

    @property
    def _wanted_bytes(self) -> int:
        return last_bytes(self._gauge.use.size, self._file_bytes)

    @property
    def _is_due(self) -> bool:
        gauge = self._gauge
        has_room = gauge.use.free - self._wanted_bytes > gauge.limits.copies
        return not self.size and has_room and gauge.room.log_bytes > self._file_bytes

    @property
    def is_needed(self) -> bool:
        """Whether the disk has less room than the file would free."""
        return self._gauge.use.free < min(self._gauge.limits.full, self._wanted_bytes)

    def release(self) -> None:
        """Delete the file; call it only if the rules allow the removal of a log file."""
        with suppress(OSError):
            if self._host.disk.exists(self._path):
                self._host.disk.remove(self._path)
                log.warning("the disk has no room: %s is deleted to make some", self._path)
        self.size = 0

    async def renew(self) -> None:
        """Write the file if it is missing or incomplete, and the disk has room."""
        if not self._is_due:
            return
        thread, size = self._host.threads(1, "spare"), self._wanted_bytes
        try:
            await finish_in_thread(thread, self._write, size)
            self.size, self._has_failed = size, False
            self._gauge.measure()
        except OSError as e:
            if not self._has_failed:
                log.warning(
                    "cannot write %s, so a full disk may need an operator: %s", self._path, e
                )
            self._has_failed = True
        finally:
            thread.shutdown(wait=False)

    def _write(self, size: int) -> None:
        disk = self._host.disk
        fd = disk.open(self._path, create=True)
        try:
            while (done := disk.size(fd)) < size:
                # Zeros take no room in a file system that compresses.
                disk.pwrite(fd, Random(done).randbytes(min(size - done, _BLOCK_BYTES)), done)
        finally:
            disk.close(fd)
