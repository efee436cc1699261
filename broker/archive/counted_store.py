"""Counts the requests to an `ObjectStore`; clouds charge for them."""

from typing import override

from .store import PAGE, Listed, ObjectStore


class CountedStore(ObjectStore):
    """Passes each call on to another store.

    Attributes:
        requests: number of calls of "get", "put", "list" and "delete", failed ones included.
    """

    def __init__(self, store: ObjectStore) -> None:
        self.place = store.place
        self.requests = dict.fromkeys(("get", "put", "list", "delete"), 0)
        self._store = store

    def _counted(self, operation: str) -> ObjectStore:
        self.requests[operation] += 1
        return self._store

    @override
    async def prepare(self) -> None:
        await self._store.prepare()

    @override
    async def put(self, name: str, data: bytes | memoryview) -> None:
        await self._counted("put").put(name, data)

    @override
    async def get(self, name: str) -> bytes:
        return await self._counted("get").get(name)

    @override
    async def get_range(self, name: str, start: int, end: int) -> bytes:
        return await self._counted("get").get_range(name, start, end)

    @override
    async def list(self, prefix: str, after: str = "", limit: int = PAGE) -> list[Listed]:
        return await self._counted("list").list(prefix, after, limit)

    @override
    async def delete(self, name: str) -> None:
        await self._counted("delete").delete(name)
