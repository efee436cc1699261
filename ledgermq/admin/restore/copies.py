"""Turns archived messages into the send requests that store them again. No I/O."""

from collections.abc import Iterator, Sequence
from typing import Final

from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.remoting.headers.send import SendMessageRequestV2
from ledgermq.remoting.message import PropertyName, SysFlag
from ledgermq.remoting.message.batch import BatchItem, encode_batch
from ledgermq.remoting.names import RESTORE_GROUP

# With these a copy would wait again, or name its old topic. The broker adds CLUSTER itself.
_DROPPED: Final = frozenset(
    name.encode()
    for name in (
        *(PropertyName.DELAY, "TIMER_DELAY_SEC", "TIMER_DELAY_MS", "TIMER_DELIVER_MS"),
        *("TIMER_OUT_MS", "HELD_UNTIL", PropertyName.REAL_TOPIC, PropertyName.REAL_QID),
        *(PropertyName.TRAN_MSG, PropertyName.PGROUP, PropertyName.TRAN_PREPARED_QUEUE_OFFSET),
        PropertyName.CLUSTER,
    )
)
# A body stays compressed as it is.
_KEPT_FLAGS: Final = SysFlag.COMPRESSED | SysFlag.MULTI_TAGS | SysFlag.COMPRESSION_MASK
# All messages of a batch get the born time of the first one, which differs by at most this.
_BORN_MS: Final = 1000
_MAX_BATCH_BYTES: Final = 256 << 10
# More than a record needs besides its body and its properties.
_RECORD_BYTES: Final = 300


def properties_of(message: OutgoingRecord) -> bytes:
    """Return the properties of a message's copy."""
    pairs = (pair for pair in message.properties.split(b"\x02") if pair)
    return b"".join(p + b"\x02" for p in pairs if p.partition(b"\x01")[0] not in _DROPPED)


def is_copy(stored: OutgoingRecord, message: OutgoingRecord) -> bool:
    """Whether a stored message is the copy of an archived one."""
    is_equal = (stored.body, stored.flag) == (message.body, message.flag)
    return is_equal and properties_of(stored) == properties_of(message)


def batches(messages: Sequence[OutgoingRecord], max_bytes: int) -> Iterator[list[OutgoingRecord]]:
    """Split the messages of a queue into those that one request can carry, in their order."""
    batch: list[OutgoingRecord] = []
    size = 0
    for message in messages:
        own = len(message.body) + len(message.properties) + _RECORD_BYTES
        is_full = size + own > min(max_bytes, _MAX_BATCH_BYTES)
        if batch and (is_full or not _shares_header(batch[0], message)):
            yield batch
            batch, size = [], 0
        batch.append(message)
        size += own
    if batch:
        yield batch


def _shares_header(first: OutgoingRecord, message: OutgoingRecord) -> bool:
    """A batch has one system flag and one born time, and no count of deliveries."""
    return (
        not (first.sys_flag ^ message.sys_flag) & _KEPT_FLAGS
        and abs(first.born_timestamp_ms - message.born_timestamp_ms) <= _BORN_MS
        and not (first.reconsume_times or message.reconsume_times)
    )


def send_request(
    topic: str, queue_id: int, batch: Sequence[OutgoingRecord]
) -> tuple[SendMessageRequestV2, bytes]:
    """Return header and body of the request for one of the `batches`."""
    first = batch[0]
    header = SendMessageRequestV2(
        producer_group=RESTORE_GROUP,
        topic=topic,
        queue_id=queue_id,
        sys_flag=first.sys_flag & _KEPT_FLAGS,
        born_timestamp=first.born_timestamp_ms,
        flag=first.flag,
        reconsume_times=first.reconsume_times,
    )
    items = [BatchItem(message.flag, message.body, properties_of(message)) for message in batch]
    text = items[0].properties.decode(errors="replace")
    # Only a batch carries properties that are not UTF-8, and only a single send the largest body.
    if len(batch) == 1 and text.encode() == items[0].properties:
        header.properties = text
        return header, first.body
    header.batch = True
    return header, encode_batch(items)
