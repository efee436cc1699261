"""Converts entries of the log to units of the consume queues, many records at a time."""

from typing import NamedTuple

from ledgermq.compiled import twin_in
from ledgermq.dledger.store import entry
from ledgermq.remoting.message.record import RecordError, peek_record
from ledgermq.remoting.names import INTERNAL_TOPIC

from .consume_queue import pack_unit
from .tags_codes import TagsCodes, is_queued

_INTERNAL = INTERNAL_TOPIC.encode()

# Topic and queue id.
QueueKey = tuple[str, int]


class QueueBatch(NamedTuple):
    """Messages with consecutive offsets in one queue.

    Attributes:
        log_index: index of the first message's entry.
        queue_offset: queue offset of the first message.
        units: the units of all messages, in the format of the file.
        tags_codes: one for each message.
    """

    log_index: int
    queue_offset: int
    units: bytes
    tags_codes: list[int]


class QueueBatches(NamedTuple):
    """The messages of consecutive entries, by queue; none is of the internal topic.

    Attributes:
        by_queue: the messages of each queue.
        log_index: index of the last entry.
        end_pos: byte of the log after the last entry.
        term: term of the last entry.
        store_ms: latest store time, ms since 1970.
    """

    by_queue: dict[QueueKey, QueueBatch]
    log_index: int
    end_pos: int
    term: int
    store_ms: int


class _Message(NamedTuple):
    """A message that belongs to a queue of a user's topic; `store_ms` in ms since 1970."""

    queue: QueueKey
    queue_offset: int
    log_index: int
    store_ms: int
    tags_code: int
    unit: bytes


@twin_in("_queue_batches", QueueBatch=QueueBatch, QueueBatches=QueueBatches)
def read_batches(
    data: bytes, at: int, log_index: int, codes: TagsCodes
) -> tuple[QueueBatches, int] | None:
    """Return the messages of the entries from byte `at` on, and the byte after them.

    They end before an entry that the caller must handle: its index or queue offset is not the next
    one, its record does not fill it, or it is not a message of a user. None if that is the first.

    Args:
        data: whole entries, in the order of the log.
        at: first byte of the first entry.
        log_index: expected index of the first entry.
        codes: computes tags codes.
    """
    by_queue: dict[QueueKey, list[_Message]] = {}
    next_index, end, end_pos, term = log_index, at, 0, 0
    try:
        for here, header in entry.walk(data, at):
            message = _decode_message(data, here, header, codes)
            if message is None or header.log_index != next_index:
                break
            batch = by_queue.setdefault(message.queue, [])
            if batch and message.queue_offset != batch[0].queue_offset + len(batch):
                break
            batch.append(message)
            next_index, end = next_index + 1, here + header.size
            end_pos, term = header.pos + header.size, header.term
    except entry.EntryError, RecordError, UnicodeDecodeError:
        pass
    if not by_queue:
        return None
    batches = {
        queue: QueueBatch(
            batch[0].log_index,
            batch[0].queue_offset,
            b"".join([message.unit for message in batch]),
            [message.tags_code for message in batch],
        )
        for queue, batch in by_queue.items()
    }
    store_ms = max([message.store_ms for batch in by_queue.values() for message in batch])
    return QueueBatches(batches, next_index - 1, end_pos, term, store_ms), end


@twin_in("_queue_batches")
def read_record_batches(data: bytes, pos: int, codes: TagsCodes) -> QueueBatches | None:  # noqa: ARG001
    """Like `read_batches`, for a log without entries; `data` starts at byte `pos` of the log.

    Physical offsets take the place of log indexes. With None, the caller dispatches the records one
    at a time. Pure Python always returns None, because that is as fast there.
    """
    return None


def _decode_message(
    data: bytes, at: int, header: entry.EntryHeader, codes: TagsCodes
) -> _Message | None:
    """Return the message of the entry at byte `at`, or None if it belongs to no user's queue."""
    peek = peek_record(data, at + entry.HEADER_BYTES)
    if peek.topic == _INTERNAL or peek.size != header.body_len or not is_queued(peek.sys_flag):
        return None
    code = codes.of(peek.properties)
    return _Message(
        (peek.topic.decode(), peek.queue_id),
        peek.queue_offset,
        header.log_index,
        peek.store_timestamp_ms,
        code,
        pack_unit(header.pos + entry.HEADER_BYTES, peek.size, code),
    )
