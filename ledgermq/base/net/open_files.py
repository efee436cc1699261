"""The limit of open files, which connections share with the files of the log and the queues."""

import logging
import resource
from contextlib import suppress

from ledgermq.base.log_once import LogOnce

log = logging.getLogger(__name__)

# A quarter of the limit is reserved for files, but at least this many: queues alone open up to 256.
_MIN_FOR_FILES = 512
# More than any process here needs; some systems refuse an unlimited number.
_MAX_LIMIT = 1 << 20
_WARNING_INTERVAL_MS = 60_000


def raise_file_limit() -> None:
    """Raise the soft limit to the hard limit: the usual 1,024 files are few for a server."""
    with suppress(OSError, ValueError):
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        wanted = _MAX_LIMIT if hard == resource.RLIM_INFINITY else min(hard, _MAX_LIMIT)
        if soft != resource.RLIM_INFINITY and soft < wanted:
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def file_limit() -> int:
    """Return how many files this process may have open."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return _MAX_LIMIT if soft == resource.RLIM_INFINITY else soft


def max_connections() -> int:
    """Return how many connections leave enough files for the store; without them a broker stops."""
    limit = file_limit()
    return limit - min(max(limit // 4, _MIN_FOR_FILES), limit // 2)


class ConnectionLimit:
    """Tells a server when too many connections are open, and logs it."""

    def __init__(self, sockets_per_client: int = 1) -> None:
        self._most = max_connections() // sockets_per_client
        self._once = LogOnce(log, _WARNING_INTERVAL_MS)

    def is_exceeded(self, connections: int) -> bool:
        """Whether the newest of so many connections must be closed."""
        if connections <= self._most:
            return False
        self._once.warning(
            "%d connections are open, and the limit of open files allows no more: new ones are"
            " closed at once. Raise it: ulimit -Hn, or LimitNOFILE= of the systemd unit",
            self._most,
        )
        return True
