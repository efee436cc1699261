"""The handler that writes a server's log file."""

import logging
import logging.handlers
import os
import time
from contextlib import suppress
from io import TextIOWrapper
from pathlib import Path

from ledgermq.base.private_files import OTHERS

_MAX_BYTES = 64 << 20
_KEEP = 5
_REPEAT_S = 60.0


class LogFile(logging.handlers.RotatingFileHandler):
    """Writes repeated warnings and errors only once a minute.

    On a full disk, for example, every write fails for hours.

    A file that another program has moved or removed is made again: logrotate, or another node of
    this machine that logs to the same file.
    """

    def __init__(self, path: Path) -> None:
        # A container's log is a pipe, which cannot be rotated; Python fails when it tries.
        can_rotate = path.is_file() or not path.exists()
        super().__init__(
            path,
            maxBytes=_MAX_BYTES if can_rotate else 0,
            backupCount=_KEEP,
            encoding="utf-8",
            errors="backslashreplace",
        )
        # Time at which each warning and error of the last minute was written, the oldest first.
        self._written_s: dict[str, float] = {}

    def _open(self) -> TextIOWrapper:
        """Close each file to other users, and not the folder, which may be /var/log."""
        stream = super()._open()
        path = Path(self.baseFilename)
        for file in (path, *path.parent.glob(f"{path.name}.*")):
            if file.is_file() and not file.is_symlink():
                with suppress(OSError):  # a warning would come back to this handler
                    file.chmod(file.stat().st_mode & ~OTHERS)
        return stream

    def emit(self, record: logging.LogRecord) -> None:
        """Write the record, unless it repeats one of the last minute."""
        if record.levelno < logging.WARNING or self._is_new(f"{record.msg} {record.args}"):
            self._follow_path()
            super().emit(record)

    def _follow_path(self) -> None:
        """Open the file again if the path does not lead to it."""
        path = Path(self.baseFilename)
        if self.maxBytes and self.stream is not None and not _leads_to(path, self.stream.fileno()):
            with suppress(OSError):
                moved, self.stream = self.stream, self._open()
                moved.close()

    def _is_new(self, text: str) -> bool:
        now_s = time.monotonic()
        while self._written_s and now_s - next(iter(self._written_s.values())) >= _REPEAT_S:
            del self._written_s[next(iter(self._written_s))]
        return self._written_s.setdefault(text, now_s) == now_s


def _leads_to(path: Path, fd: int) -> bool:
    """Whether a path is that of an open file; True if the system does not tell."""
    try:
        return os.path.samestat(path.stat(), os.fstat(fd))
    except FileNotFoundError:
        return False
    except OSError:
        return True
