"""Schedules the writes of all connections together; a callback for each would cost more."""

import asyncio
from collections.abc import Callable

from ledgermq.base.logger import get_logger

log = get_logger(__name__)

Write = Callable[[], None]


class Writes:
    """The connections that have output, by their functions that write it."""

    def __init__(self) -> None:
        self._soon: list[Write] = []

    def soon(self, write: Write) -> None:
        """Write at the end of this loop iteration, so that all its frames are one write."""
        if not self._soon:
            asyncio.get_running_loop().call_soon(self._write_soon)
        self._soon.append(write)

    def _write_soon(self) -> None:
        writes, self._soon = self._soon, []
        for write in writes:
            try:
                write()
            except Exception:
                log.exception("frames could not be written")
