"""Writes behind a log's end that leave nothing in the files when the disk is full."""

import logging

from ledgermq.dledger.errors import DiskFullError

from .segments import Segments

log = logging.getLogger(__name__)


class AtomicWrites:
    """Writes all pieces or none, as far as the next start can see.

    Invariant: the bytes of a failed write are zeroed before anything is written behind them.
    """

    def __init__(self, segments: Segments, *, sync_zeros: bool = False) -> None:
        """Write to `segments`.

        Args:
            segments: the log's files.
            sync_zeros: sync the zeros before anything else is written in their place. A group needs
                that: after a loss of power a refused entry could reappear where another one of the
                same index and term has been acknowledged.
        """
        self._segments = segments
        self._sync_zeros = sync_zeros
        # Ranges of failed writes that must still be zeroed: start, end (exclusive).
        self._to_zero: list[tuple[int, int]] = []
        # Starts of zeroed ranges whose zeros must still be synced.
        self._to_sync: list[int] = []

    def write(self, writes: list[tuple[int, bytes]]) -> None:
        """Write each piece at its position.

        Raises:
            DiskFullError: nothing counts as written. Bytes that were written are zeroed, at the
                latest before the next write.
            StorageError: the disk failed.
        """
        try:
            if self._to_zero:
                self._zero_failed_writes()
            while self._to_sync:
                self._segments.sync_file(self._to_sync[-1])
                self._to_sync.pop()
            for pos, data in writes:
                self._segments.write(pos, data)
        except DiskFullError as error:
            self._segments.on_failed_append(error)
            self._to_zero.extend((pos, pos + len(data)) for pos, data in writes)
            try:
                self._zero_failed_writes()
            except DiskFullError as e:
                # This file system never writes in place. The next write tries again first.
                log.error("%s", e)
            raise

    def _zero_failed_writes(self) -> None:
        """Zero the bytes of failed writes: they must not stay behind later entries.

        Raises:
            DiskFullError: some of them stay for now.
        """
        while self._to_zero:
            self._segments.wipe(*self._to_zero[-1])
            pos, _ = self._to_zero.pop()
            if self._sync_zeros:
                self._to_sync.append(pos)

    def forget(self) -> None:
        """Forget failed writes, because the files were emptied."""
        self._to_zero.clear()
        self._to_sync.clear()
