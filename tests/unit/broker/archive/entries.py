"""Makes entries of a log for tests of the archive's format."""

from collections.abc import Callable, Iterable

from ledgermq.broker.archive.format import Mark, Span
from ledgermq.broker.archive.piece_memory import PieceMemory
from ledgermq.broker.archive.pieces import Piece, build_piece
from ledgermq.broker.archive.sorting import sort_entries
from ledgermq.dledger.store import entry
from ledgermq.remoting.message.record import encode_record

GENERATION = "c/b/0000000000001-0000000000000002"
# Topic, queue id, queue offset and body. The topic "" stands for a record of no queue.
Row = tuple[str, int, int, bytes]
START = Mark(-1, -1, 0)


def make_entries(rows: Iterable[Row], before: Mark = START, pos: int = 0) -> tuple[Span, bytes]:
    """The entry with index n has the store time 1000 + n."""
    data, last = b"", before
    for topic, queue_id, offset, body in rows:
        index, at = last.index + 1, pos + len(data)
        record = encode_record(
            topic=topic.encode() or b"Noop",
            queue_id=queue_id,
            flag=0,
            queue_offset=offset,
            physical_offset=at + entry.HEADER_BYTES,
            sys_flag=0 if topic else 0xC,
            born_timestamp_ms=1,
            born_host=bytes(8),
            store_timestamp_ms=1000 + index,
            store_host=bytes(8),
            reconsume_times=0,
            prepared_transaction_offset=0,
            body=body,
            properties=b"",
        )
        header, chain = entry.encode(index, 1, at, record, last.chain)
        data, last = data + header + record, Mark(index, 1, chain)
    return Span(before, last, pos, pos + len(data), 1001 + before.index, 1000 + last.index), data


def make_piece(
    span: Span, entries: bytes, hours_of: Callable[[str], int] = lambda _: 0, previous: str = ""
) -> Piece:
    return build_piece(GENERATION, previous, span, sort_entries([entries], hours_of, PieceMemory()))
