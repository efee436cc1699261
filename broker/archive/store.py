"""What the archive needs of a bucket or a folder, and the errors of both."""

from collections.abc import AsyncIterator
from typing import NamedTuple, Protocol

# S3 returns at most this many names for a request.
PAGE = 1000


class StoreError(Exception):
    """A call of an `ObjectStore` failed.

    Attributes:
        place: the bucket or the folder, as `ObjectStore.place`.
        name: the object, or the prefix of a listing.
        cause: what went wrong, and the next step if there is one. It contains no secret.
    """

    def __init__(self, place: str, name: str, cause: str) -> None:
        super().__init__(f"{place}/{name}: {cause}")
        self.place, self.name, self.cause = place, name, cause


class MissingError(StoreError):
    """The store works, and it does not have the object."""


class UnavailableError(StoreError):
    """The store failed or did not respond in time. A put or a delete may still take effect."""


class DeniedError(StoreError):
    """The store rejects the keys, the bucket's name or the operation until an operator acts."""


class Listed(NamedTuple):
    """An object in a listing."""

    name: str
    size: int


class ObjectStore(Protocol):
    """Objects by name. Every call ends within a bounded time, and raises only `StoreError`.

    A name consists of parts with "/" between them. A part is not empty and does not start with a
    dot. No name is the folder of another one, and no object is empty.

    Attributes:
        place: `s3://bucket` or the folder, for messages.
    """

    place: str

    async def prepare(self) -> None:
        """Mark a folder as an archive; a bucket needs no mark.

        Call it only for a group that has never had an archive. All other calls fail without the
        mark, so that the mount point of an unmounted folder does not pass for an empty archive.
        """

    async def put(self, name: str, data: bytes | memoryview) -> None:
        """Create or replace an object, atomically and durably."""

    async def get(self, name: str) -> bytes:
        """Return a whole object."""

    async def get_range(self, name: str, start: int, end: int) -> bytes:
        """Return the bytes from `start` up to `end`; fewer, or none, if the object is shorter."""

    async def list(self, prefix: str, after: str = "", limit: int = PAGE) -> list[Listed]:
        """Return the first `limit` objects below `prefix` with a name above `after`, by name.

        `prefix` is empty or ends with "/". `after` and the returned names are whole names. Fewer
        than `limit` objects mean that there are no more.
        """

    async def delete(self, name: str) -> None:
        """Delete an object if it exists."""


async def list_all(store: ObjectStore, prefix: str, after: str = "") -> AsyncIterator[Listed]:
    """Yield the objects below `prefix` with a name above `after`, with one page in memory."""
    while True:
        page = await store.list(prefix, after, PAGE)
        for listed in page:
            yield listed
        if len(page) < PAGE:
            return
        after = page[-1].name
