"""The lease by which one sender works at a time. It only saves work: no promise depends on it."""

from typing import Final
from uuid import uuid4

from ledgermq.base.clock import mono_ms

from .sql import store
from .sql.engines import Database

LEASE_MS: Final = 10_000
_RENEWALS: Final = 4


class Lease:
    """One sender's view of the lease.

    Attributes:
        term: increases whenever another sender may have worked in between.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        self._owner = uuid4().hex
        self._renewed_ms: int | None = None
        self._is_offered = False
        self.term = 0

    def is_held(self) -> bool:
        """Return whether this sender may work."""
        return self._renewed_ms is not None and mono_ms() - self._renewed_ms < LEASE_MS

    def offer(self) -> None:
        """Let another sender take over at the next renewal; without one, this sender continues."""
        self._is_offered = True

    async def hold(self) -> bool:
        """Take or renew the lease if that is due; return whether it is held."""
        now_ms = mono_ms()
        if self._renewed_ms is None or now_ms - self._renewed_ms >= LEASE_MS // _RENEWALS:
            length_ms, self._is_offered = 0 if self._is_offered else LEASE_MS, False
            previous = await self._database.call(store.take_lease, self._owner, length_ms, LEASE_MS)
            self.term += previous != self._owner
            self._renewed_ms = None if previous is None else now_ms
        return self.is_held()

    async def release(self) -> None:
        """Let the next sender start at once."""
        if self.is_held():
            self._renewed_ms = None
            await self._database.call(store.take_lease, self._owner, 0, LEASE_MS)
