"""Small files about the last run of a node: how it ended, and the damage that it found."""

from pathlib import Path

from ledgermq.dledger.disk import Disk
from ledgermq.dledger.errors import DamagedError

from .slots import SlotFile, read_values, write_values

_FORMAT_VERSION = 1


class LastRunFile:
    """How the previous process ran and ended, in the file `life`.

    Attributes:
        present: the file had a value; if not, nothing is known.
        running: the process did not stop cleanly.
        boot_id: identifies the machine's boot in which it ran.
        sync_flush: whether it counted entries only after their fsync.
        damage: the file cannot be read.
    """

    def __init__(self, folder: Path, disk: Disk | None = None) -> None:
        self._file = SlotFile(folder / "life", disk, tolerant=True)
        self.boot_id, self.sync_flush, self.running = "", True, False
        self.damage: DamagedError | None = self._file.damage
        self.present = self._file.payload is not None
        if self.present:
            try:
                self.boot_id, self.sync_flush, self.running = read_values(
                    self._file, _FORMAT_VERSION, 3
                )
            except BaseException:
                self.close()
                raise

    def may_have_lost_power(self, boot_id: str) -> bool:
        """Return whether bytes that were written and not synced may be lost.

        Without boot ids (""), a loss of power cannot be ruled out.
        """
        same_boot = boot_id != "" and boot_id == self.boot_id
        return self.running and not same_boot

    def may_have_lost_entries(self, boot_id: str) -> bool:
        """Return whether entries that counted before their fsync may be lost."""
        return not self.sync_flush and self.may_have_lost_power(boot_id)

    def save(self, boot_id: str, *, sync_flush: bool, running: bool) -> None:
        """Write and sync; see `SlotFile.write`."""
        write_values(self._file, _FORMAT_VERSION, boot_id, sync_flush, running)
        self.boot_id, self.sync_flush, self.running = boot_id, sync_flush, running

    def close(self) -> None:
        """Close the file."""
        self._file.close()


class DamageFile:
    """Where a read met damage, in the file `damage`: the next start verifies the log from there.

    Attributes:
        pos: start of the segment to verify from, in bytes; None: no damage was met.
        text: what was found; "" if only the entry index was wrong, which can be rebuilt.
    """

    def __init__(self, folder: Path, disk: Disk | None = None) -> None:
        self._file = SlotFile(folder / "damage", disk, tolerant=True)
        self.pos: int | None = None
        self.text = ""
        if self._file.damage is not None:
            # The file nearly always says "no damage". In case it did not, verify the whole log.
            self.pos, self.text = 0, str(self._file.damage)
        elif self._file.payload is not None:
            try:
                self.pos, self.text = read_values(self._file, _FORMAT_VERSION, 2)
            except BaseException:
                self.close()
                raise

    def save(self, pos: int | None, text: str) -> None:
        """Write and sync; see `SlotFile.write`."""
        write_values(self._file, _FORMAT_VERSION, pos, text[:1000])
        self.pos, self.text = pos, text

    def close(self) -> None:
        """Close the file."""
        self._file.close()
