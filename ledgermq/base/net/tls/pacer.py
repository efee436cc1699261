"""Spreads the TLS handshakes of a listener over loop iterations, so that requests run between."""

import asyncio
from typing import Final

from ledgermq.base.clock import mono_ms

# Every second iteration begins one handshake, and one more for each such period that the two
# took. So a busy server keeps a minimum rate. A new client costs up to a third of this period.
_SPACING_MS: Final = 12
_MAX_AT_ONCE: Final = 8


class HandshakePacer:
    """Lets the newest connections begin their handshakes first.

    Clients retry after a timeout. Once the backlog is longer than that, the oldest connections
    close before their handshakes end: a server that took them first would serve no client at all.
    """

    def __init__(self) -> None:
        self._waiting: dict[asyncio.Future[None], None] = {}
        self._is_planned = False

    async def wait(self) -> None:
        """Return when one handshake may begin."""
        admitted = asyncio.get_running_loop().create_future()
        self._waiting[admitted] = None
        self._plan()
        try:
            await admitted
        finally:
            self._waiting.pop(admitted, None)

    def _plan(self) -> None:
        if self._waiting and not self._is_planned:
            self._is_planned = True
            loop = asyncio.get_running_loop()
            loop.call_soon(loop.call_soon, self._admit, mono_ms())

    def _admit(self, planned_ms: int) -> None:
        self._is_planned = False
        count = min(1 + (mono_ms() - planned_ms) // _SPACING_MS, _MAX_AT_ONCE, len(self._waiting))
        for _ in range(count):
            admitted, _ = self._waiting.popitem()
            if not admitted.cancelled():
                admitted.set_result(None)
        self._plan()
