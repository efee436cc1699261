"""The interface to messages that are older than the local log; parcels and archives have them."""

from collections.abc import Collection
from typing import NoReturn, Protocol, override

from ledgermq.base.errors import PeerError
from ledgermq.broker.queues.consume_queue import ConsumeQueue
from ledgermq.broker.queues.pulls import PullResult
from ledgermq.remoting.codes import ResponseCode


class ArchiveReadError(PeerError):
    """The archive cannot be read now. The client keeps its offset, and retries."""

    def __init__(self, remark: str) -> None:
        super().__init__(ResponseCode.SYSTEM_ERROR, remark)


class ArchiveSlowError(ArchiveReadError):
    """The read takes too long. It continues, so a retry can use its result."""


class OldMessages(Protocol):
    """The messages of one queue below its first local offset.

    A result never omits a message that the archive has: in doubt, the awaitable methods raise
    `ArchiveReadError`. They wait for a few seconds at most.
    """

    def is_archived(self, offset: int) -> bool:
        """Whether a read at this offset needs the archive, which is slow."""
        del offset
        return True

    def known_first_offset(self) -> int:
        """Return `first_offset` without waiting; a lower number until it is known."""

    async def first_offset(self) -> int:
        """Return the offset of the queue's oldest message, archived or local."""

    async def find(
        self, offset: int, max_count: int, max_bytes: int, codes: Collection[int] | None
    ) -> PullResult:
        """Select and read the messages of a pull; see `MessageReader.find`."""

    async def store_time_at(self, offset: int) -> int | None:
        """Return a store time for statistics, without a read of the archive; None: unknown.

        It is that of the message, or of a message up to 128 KiB before it in the queue.
        """

    async def offset_by_time(self, store_ms: int) -> int:
        """Return the offset of the first message stored then or later; else the first local."""


class History(Protocol):
    """The archived messages of a broker group."""

    def below(self, topic: str, queue_id: int, local: ConsumeQueue) -> OldMessages | None:
        """Return the messages that precede a local queue; None: there are certainly none."""

    def keeps(self, pos: int) -> bool:
        """Whether the archive has all of the local log before a position."""

    async def read_record(self, physical_offset: int) -> bytes | None:
        """Return the record at a physical offset that the local log no longer has, or None.

        Raises:
            ArchiveReadError: see `OldMessages`.
        """


class UnknownHistory(History, OldMessages):
    """The history of a node that cannot tell whether its removed messages are in an archive."""

    def _refuse(self) -> NoReturn:
        raise ArchiveReadError(
            "this node lacks the old messages, and cannot tell yet whether they have expired; read"
            " them from the leader, or try again"
        )

    @override
    def below(self, topic: str, queue_id: int, local: ConsumeQueue) -> OldMessages | None:
        return self if local.min_offset else None

    @override
    def keeps(self, pos: int) -> bool:
        return False

    @override
    async def read_record(self, physical_offset: int) -> bytes | None:
        self._refuse()

    @override
    def known_first_offset(self) -> int:
        return 0

    @override
    async def first_offset(self) -> int:
        self._refuse()

    @override
    async def find(
        self, offset: int, max_count: int, max_bytes: int, codes: Collection[int] | None
    ) -> PullResult:
        self._refuse()

    @override
    async def store_time_at(self, offset: int) -> int | None:
        return None

    @override
    async def offset_by_time(self, store_ms: int) -> int:
        self._refuse()
