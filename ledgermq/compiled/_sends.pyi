from collections.abc import Callable, Sequence

from ledgermq.broker.interfaces import AppendResult
from ledgermq.broker.log.pending_appends import QueueKey
from ledgermq.broker.requests.recent_sends import Sent
from ledgermq.dledger.store.ledger import Tail
from ledgermq.remoting.connection import Connection

class SendTopic:
    name: str
    queues: list[QueueKey]
    count: int
    size: int
    def __init__(self, name: str, queues: int) -> None: ...

class SentRun:
    data: bytes
    units: bytes
    count: int
    senders: int
    size: int
    chain: int
    topics: list[SendTopic]
    parts: list[tuple[Sent, int, int]]
    def places(self, first: int, count: int) -> Sequence[AppendResult]: ...
    def opaques(self, first: int, count: int) -> list[int]: ...
    def next_offsets(self) -> dict[QueueKey, int]: ...
    def answers(self, first: int, count: int) -> bytes: ...

class SendEncoder:
    def __init__(
        self,
        *,
        find_topic: Callable[[str], SendTopic | None],
        first_offset: Callable[[QueueKey], int],
        sent: type[Sent],
        admits: Callable[[str, bytes], bool] | None,
        next_offsets: dict[QueueKey, int],
        store_host: bytes,
        cluster_property: bytes,
        texts: tuple[bytes, ...],
        special: tuple[bytes, ...],
        plain_flags: int,
        has_entries: bool,
    ) -> None: ...
    def open(
        self,
        term: int,
        tail: Tail,
        store_ms: int,
        window: tuple[dict[str, Sent | None], dict[str, Sent | None], int],
        *,
        max_body: int,
        max_count: int,
        max_size: int,
    ) -> None: ...
    def take(
        self, connection: Connection, remote: str, born_host: bytes, frames: list[bytes], at: int
    ) -> int: ...
    def close(self) -> SentRun: ...
