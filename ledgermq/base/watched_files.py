"""Loads files again when they have changed, and keeps trying until that succeeds."""

import logging
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from .clock import mono_ms
from .errors import CallerError

log = logging.getLogger(__name__)

# Files that stay the same are tried again after a pause that doubles between these bounds.
_FIRST_PAUSE_MS: Final = 500
_LONGEST_PAUSE_MS: Final = 16_000

_Stamp = tuple[int, int, int, int]


def _stamp(path: Path) -> _Stamp | None:
    """Return None if the file is missing or hidden. A new owner or mode changes the ctime."""
    try:
        found = path.stat()
    except OSError:
        return None
    return found.st_mtime_ns, found.st_ctime_ns, found.st_size, found.st_ino


class WatchedFiles:
    """Files that a server follows without a restart.

    Attributes:
        problem: why the files cannot be used as they are now; "" if they can.
    """

    def __init__(self, paths: Callable[[], Iterable[Path]], meanwhile: str) -> None:
        """Note the files' state; load them afterwards. `meanwhile` says what a failure keeps."""
        self._paths, self._meanwhile = paths, meanwhile
        self.mark_loaded()

    def mark_loaded(self) -> None:
        """Note that the files are in effect as they are now."""
        self._stamps = self._read_stamps()
        self.problem = ""
        self._pause_ms = self._due_ms = 0

    def reload(self, load: Callable[[], None]) -> bool:
        """Call `load` after a change or a failure; return whether it was called, and succeeded."""
        stamps = self._read_stamps()
        if stamps != self._stamps:
            self._stamps, self._pause_ms = stamps, 0
        elif not self.problem or mono_ms() < self._due_ms:
            return False
        try:
            load()
        except (CallerError, OSError) as e:
            problem = f"{str(e).rstrip('.')}. {self._meanwhile}"
            if problem != self.problem:
                log.error("%s", problem)
            self.problem = problem
            self._pause_ms = min(2 * self._pause_ms or _FIRST_PAUSE_MS, _LONGEST_PAUSE_MS)
            self._due_ms = mono_ms() + self._pause_ms
            return False
        self.problem = ""
        return True

    def _read_stamps(self) -> dict[Path, _Stamp | None] | None:
        """Return None if the files cannot be listed. A missing one hides no change of another."""
        try:
            return {path: _stamp(path) for path in self._paths()}
        except OSError:
            return None
