"""Schedules the writes of all connections together; a callback for each would cost more."""

import asyncio
from collections.abc import Callable
from operator import call
from typing import Final

from ledgermq.base.budget import sweep
from ledgermq.base.logger import get_logger

log = get_logger(__name__)

# Clients send a PING after most responses. Its acknowledgement waits up to this long for another
# response, which saves a write and the next PING.
_PING_ACK_S: Final = 0.1

Write = Callable[[], None]


class Writes:
    """The connections that have output, by their functions that write it."""

    def __init__(self) -> None:
        self._soon: list[Write] = []
        self._later: list[Write] = []

    def soon(self, write: Write) -> None:
        """Write at the end of this loop iteration, so that all its frames are one write."""
        if not self._soon:
            asyncio.get_running_loop().call_soon(self._write_soon)
        self._soon.append(write)

    def later(self, write: Write) -> None:
        """Write the acknowledgement of a PING."""
        if not self._later:
            asyncio.get_running_loop().call_later(_PING_ACK_S, self._write_later)
        self._later.append(write)

    def _write_soon(self) -> None:
        writes, self._soon = self._soon, []
        for write in writes:
            try:
                write()
            except Exception:
                log.exception("frames could not be written")

    def _write_later(self) -> None:
        writes, self._later = self._later, []
        sweep(writes, call)
