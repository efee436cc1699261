"""Log files, in the folder that RocketMQ uses."""

import logging
import os
from pathlib import Path
from types import TracebackType

from .printable import printable

# Includes the pid, because several nodes of one machine may share a file.
_LINE = "%(asctime)s %(levelname)s %(process)d %(name)s - %(message)s"

_ExcInfo = tuple[type[BaseException], BaseException, TracebackType | None] | tuple[None, None, None]


class LineFormatter(logging.Formatter):
    """Writes one line for each record, and indents the traceback that follows it.

    Messages quote texts of clients, which must not look like another record.
    """

    def formatMessage(self, record: logging.LogRecord) -> str:
        """Format the line of a record."""
        return printable(super().formatMessage(record))

    def formatException(self, ei: _ExcInfo) -> str:
        """Format the traceback; an exception's text may quote a client, too."""
        lines = super().formatException(ei).split("\n")
        return "\n".join(f"  {printable(line)}" for line in lines)


def log_home() -> Path:
    """Return $ROCKETMQ_LOG_HOME, or ~/logs/rocketmqlogs if it is not set."""
    named = os.environ.get("ROCKETMQ_LOG_HOME")
    return Path(named) if named else Path.home() / "logs" / "rocketmqlogs"


def setup_stderr() -> None:
    """Format what Python writes to stderr while a program has no log file."""
    if logging.lastResort is not None:
        logging.lastResort.setFormatter(LineFormatter())


def setup(file_name: str, level: int = logging.INFO) -> Path:
    """Send this process's log to `file_name` in the log folder, rotated; return its path."""
    from .log_file import LogFile  # noqa: PLC0415 (slow, and only servers need it)

    setup_stderr()
    home = log_home()
    home.mkdir(parents=True, exist_ok=True)
    path = home / file_name
    handler = LogFile(path)
    handler.setFormatter(LineFormatter(_LINE))
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(level)
    return path
