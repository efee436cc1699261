"""Reads stored messages through a `Session`; no consumer offsets are changed."""

from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass
from typing import NamedTuple

from ledgermq.base.tasks import gather
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.route import TopicRouteData, group_of
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.headers.pull import SUBSCRIPTION_BIT, PullMessageRequest, PullMessageResponse
from ledgermq.remoting.message import MessageExt, RecordError, decode_records
from ledgermq.remoting.names import PERM_READ, TOOLS_GROUP

from .session import Session, Unreachable, readable_address
from .topics import first_offset, next_offset, offset_at

_PULL_BATCH = 32
# PullMessageRequest.sys_flag: the request contains a subscription; the broker does not hold it.
_PULL_CODES = {
    int(ResponseCode.SUCCESS),
    int(ResponseCode.PULL_NOT_FOUND),
    int(ResponseCode.PULL_RETRY_IMMEDIATELY),
    int(ResponseCode.PULL_OFFSET_MOVED),
}


@dataclass(frozen=True, slots=True)
class Queue:
    """A queue and the address of the broker to read it from."""

    topic: str
    broker_name: str
    queue_id: int
    addr: str


@dataclass(frozen=True, slots=True)
class ReadRange:
    """Which messages of a queue to read, and for which group; times in ms since 1970."""

    group: str
    offset: int | None
    begin_ms: int | None
    end_ms: int | None
    tags: str = "*"


def readable_queues(
    route: TopicRouteData, topic: str, broker_name: str | None, queue_id: int | None
) -> list[Queue]:
    """Return the readable queues of a topic, or of one broker name, or one queue.

    A queue that a Java producer names may be of a write alias, such as RaftNode00@1.

    Raises:
        AdminError: there is none.
    """
    addresses = {b.broker_name: readable_address(b) for b in route.broker_datas}
    broker_name = broker_name and group_of(broker_name, addresses)
    found = [
        Queue(topic, data.broker_name, number, addr)
        for data in sorted(route.queue_datas, key=lambda q: q.broker_name)
        for number in range(data.read_queue_nums)
        if data.perm & PERM_READ
        and broker_name in (None, data.broker_name)
        and queue_id in (None, number)
        and (addr := addresses.get(data.broker_name))
    ]
    if not found:
        names = ", ".join(sorted(q.broker_name for q in route.queue_datas)) or "none"
        raise AdminError(
            f"topic {topic} has no such readable queue", f"Brokers that have the topic: {names}."
        )
    return found


async def read_messages(
    session: Session, queue: Queue, read_range: ReadRange, limit: int
) -> AsyncIterator[MessageExt]:
    """Yield up to `limit` messages of one queue."""
    if limit <= 0:
        return
    at, end = await bounds(session, queue, read_range)
    left = limit
    while at < end and left > 0:
        answer = await _pull(session, queue, read_range, at, min(left, _PULL_BATCH, end - at))
        header = PullMessageResponse.from_ext(answer.ext)
        if answer.code == ResponseCode.SUCCESS:
            for message in _decode(answer.body, queue, at):
                if message.queue_offset < end and left > 0:
                    message.broker_name = queue.broker_name
                    left -= 1
                    yield message
        if header.next_begin_offset <= at:
            return
        at = header.next_begin_offset


def _decode(records: bytes, queue: Queue, offset: int) -> list[MessageExt]:
    try:
        return decode_records(records)
    except RecordError as e:
        raise AdminError(
            f"a message of {queue.broker_name} queue {queue.queue_id} at or after offset {offset}"
            f" cannot be decoded: {e.remark}",
            f"Continue behind it: -b {queue.broker_name} -i {queue.queue_id} -o OFFSET",
        ) from e


async def bounds(session: Session, queue: Queue, read_range: ReadRange) -> tuple[int, int]:
    """Return the first offset to read and the one after the last."""
    place = (session, queue.addr, queue.topic, queue.queue_id)
    begin_ms, end_ms = read_range.begin_ms, read_range.end_ms
    begin = await (first_offset(*place) if begin_ms is None else offset_at(*place, begin_ms))
    end = await (next_offset(*place) if end_ms is None else offset_at(*place, end_ms))
    return max(begin, read_range.offset or 0), end


async def _pull(
    session: Session, queue: Queue, read_range: ReadRange, offset: int, count: int
) -> RemotingCommand:
    header = PullMessageRequest(
        consumer_group=read_range.group,
        topic=queue.topic,
        queue_id=queue.queue_id,
        queue_offset=offset,
        max_msg_nums=count,
        sys_flag=SUBSCRIPTION_BIT,
        commit_offset=0,
        suspend_timeout_millis=0,
        sub_version=0,
        subscription=read_range.tags,
        expression_type="TAG",
        lmq_peek=read_range.group != TOOLS_GROUP or None,
    )
    try:
        answer = await session.ask_broker(queue.addr, RequestCode.PULL_MESSAGE, header)
    except Unreachable as e:
        raise AdminError(
            f"the broker {queue.addr} does not respond: {e}",
            f"See which brokers run: mqadmin clusterList -n {session.name_server}",
        ) from e
    if answer.code not in _PULL_CODES:
        raise AdminError(
            f"the broker {queue.addr} refused: CODE: {answer.code}  DESC: {answer.remark}",
            f"Check topic and group: mqadmin topicRoute -n {session.name_server} -t {queue.topic}",
        )
    return answer


class Rank(NamedTuple):
    """The place of a message in a list that is sorted by time."""

    store_ms: int
    broker_name: str
    queue_id: int
    offset: int


def rank_of(message: MessageExt) -> Rank:
    """Return the place of a message in a list that is sorted by time."""
    return Rank(
        message.store_timestamp_ms, message.broker_name, message.queue_id, message.queue_offset
    )


async def newest(
    session: Session,
    topic: str,
    count: int,
    begin_ms: int | None,
    end_ms: int | None,
    before: Rank | None = None,
) -> list[MessageExt]:
    """Return up to `count` messages that were stored in a time, the newest first.

    `before` is the last one of the previous page, whose millisecond may have many more.
    """

    async def of(queue: Queue) -> list[MessageExt]:
        until_ms, place = end_ms, (queue.broker_name, queue.queue_id)
        if before is not None:
            until_ms = before.store_ms + (place <= before[1:3])
        first, end = await bounds(session, queue, ReadRange(TOOLS_GROUP, None, begin_ms, until_ms))
        if before is not None and place == before[1:3]:
            end = min(end, before.offset)
        start = max(first, end - count)
        wanted = ReadRange(TOOLS_GROUP, start, begin_ms, until_ms)
        return [message async for message in read_messages(session, queue, wanted, end - start)]

    queues = readable_queues(await session.route(topic), topic, None, None)
    found = [message for part in await gather(*map(of, queues)) for message in part]
    return newest_first(m for m in found if before is None or rank_of(m) < before)[:count]


def newest_first(messages: Iterable[MessageExt]) -> list[MessageExt]:
    """Sort messages by the time they were stored, descending."""
    return sorted(messages, key=rank_of, reverse=True)
