"""Encodes the response to a pull from a template, and counts it."""

import struct
from collections.abc import Sequence

from ledgermq.broker.log.reader import Recent
from ledgermq.broker.queues.consume_queue import Unit
from ledgermq.broker.queues.pulls import PullResult, PullStatus
from ledgermq.broker.requests.context import RequestContext
from ledgermq.remoting.command import LANGUAGE, VERSION
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.pull import PullMessageRequest
from ledgermq.remoting.shared_limits import SMALL_BYTES

from .rules import COMMIT_BIT, CheckedPull

# The JSON header of a response, with the fields of `PullMessageResponse`.
_HEADER = (
    f'{{"code":%d,"language":"{LANGUAGE}","version":{VERSION},"opaque":%d,"flag":1,'
    '"serializeTypeCurrentRPC":"JSON","remark":"%b","extFields":{"suggestWhichBrokerId":"%d",'
    '"nextBeginOffset":"%d","minOffset":"%d","maxOffset":"%d","topicSysFlag":"%d",'
    '"groupSysFlag":"%d"}}'
).encode()
# Length of the rest of the frame, length of the header.
_pack_lengths = struct.Struct(">II").pack
_FOUND = PullStatus.FOUND.value.encode()


def send_response(
    broker: RequestContext,
    connection: Connection,
    opaque: int,
    header: PullMessageRequest,
    checked: CheckedPull,
    code: int,
    found: PullResult,
    body: bytes,
) -> None:
    """Respond with `code` to the pull that has this opaque; `body` has the records of `found`."""
    group, topic = header.consumer_group, header.topic
    broker.clients.pulled(group, topic, header.queue_id, found.next_offset)
    broker.stats.on_get(topic, group, len(found.units) if body else 0, len(body))
    if broker.metadata.archive is not None:
        found.min_offset = broker.reader.known_first_offset(topic, header.queue_id)
    head = _HEADER % (
        code,
        opaque,
        _FOUND if body else found.status.value.encode(),
        _next_broker_id(broker, header, checked, found.units),
        found.next_offset,
        found.min_offset,
        found.max_offset,
        checked.topic.topic_sys_flag,
        checked.group.group_sys_flag,
    )
    head = _pack_lengths(4 + len(head) + len(body), len(head)) + head
    if len(body) > SMALL_BYTES:  # joining would copy it
        connection.send_bytes(head)
        connection.send_bytes(body)
    else:
        connection.send_bytes(head + body)


def send_found(
    broker: RequestContext,
    connection: Connection,
    header: PullMessageRequest,
    checked: CheckedPull,
    opaques: Sequence[int],
    results: Sequence[Recent | None],
) -> list[int]:
    """`send_response` for pulls of one subscription, while the consumer reads its responses.

    Returns:
        The positions of the pulls that are left without a response.
    """
    group, topic, pulled = header.consumer_group, header.topic, broker.clients.pulled
    next_id, has_archive = _next_broker_id(broker, header, checked, ()), broker.metadata.archive
    topic_flag, group_flag = checked.topic.topic_sys_flag, checked.group.group_sys_flag
    left: list[int] = []
    parts: list[bytes] = []
    messages = size = sent_size = 0
    for n, result in enumerate(results):
        if size - sent_size > SMALL_BYTES:
            connection.send_bytes(b"".join(parts))
            parts, sent_size = [], size
        if result is None or not (parts or connection.serves_now()):
            left.append(n)
            continue
        queue_id, queue, offsets, body = result
        first = queue.min_offset
        if has_archive is not None:
            first = broker.reader.known_first_offset(topic, queue_id)
        pulled(group, topic, queue_id, offsets.stop)
        head = _HEADER % (
            0, opaques[n], _FOUND, next_id, offsets.stop, first, queue.max_offset, topic_flag,
            group_flag,
        )  # fmt: skip
        parts += _pack_lengths(4 + len(head) + len(body), len(head)), head, body
        messages += len(offsets)
        size += len(body)
    if parts:
        connection.send_bytes(b"".join(parts))
    if messages:
        broker.stats.on_get(topic, group, messages, size, pulls=len(results) - len(left))
    return left


def _next_broker_id(
    broker: RequestContext, header: PullMessageRequest, checked: CheckedPull, units: Sequence[Unit]
) -> int:
    """The broker to pull from next: a slave for old messages, if `slaveReadEnable` is set."""
    config = broker.config
    if config.in_group:
        if config.group_address and broker.registrar.routes_have_group_address():
            return 0
        # Java's consumers commit offsets with a pull only to the node that they know as the leader.
        return broker.leader_hint.next_id(from_follower=not header.sys_flag & COMMIT_BIT)
    if not config.slave_read_enable:
        return 0
    if units and not broker.reader.is_recent(units[-1].physical_offset):
        return checked.group.which_broker_when_consume_slowly
    return checked.group.broker_id
