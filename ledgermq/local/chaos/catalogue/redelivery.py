"""Causes what at-least-once delivery allows: redeliveries, duplicates and rebalances.

`ledgermq chaos` and `ledgermq.testing` share these functions. They use only requests that any
client can send, and never skip or reorder a message.
"""

from collections.abc import Collection, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import datetime, timedelta
from time import monotonic, sleep

from ledgermq import MessageExt, QueueLag
from ledgermq.client.arguments import Seconds, to_seconds
from ledgermq.client.outgoing import check_group
from ledgermq.local.chaos.auditing.traffic import Traffic, Unanswered, queue_end
from ledgermq.local.errors import TrialError
from ledgermq.remoting.bodies.heartbeat import ConsumerData, HeartbeatData
from ledgermq.remoting.bodies.registration import MESSAGE_TYPE
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.headers.client import UnregisterClientRequest
from ledgermq.remoting.headers.send import SendMessageRequestV2, SendMessageResponse
from ledgermq.remoting.message import PropertyName, encode_properties
from ledgermq.remoting.message.properties import order_key
from ledgermq.remoting.names import DEFAULT_TOPIC, TOOLS_GROUP
from ledgermq.tooling.report.record import Place
from ledgermq.tooling.servers import Server

# It sorts before the ids of real clients, so this member gets a queue even if there is only one.
_MEMBER_ID = "!ledgermq-chaos"
# With these, a broker would hold the copy back as a delayed or a half message.
_NOT_COPIED = frozenset({PropertyName.DELAY, "HELD_UNTIL", PropertyName.TRAN_MSG})
# The reading client has added these.
_NOT_STORED = frozenset({PropertyName.MIN_OFFSET, PropertyName.MAX_OFFSET})
_LONGEST_S = 86_400
_POLL_S = 0.002


class NoVictimError(TrialError):
    """A fault has nothing to act on; that may change while the program runs."""


class ForbiddenFaultError(TrialError):
    """A fault would do what never happens in production."""


def checked_seconds(value: Seconds) -> float:
    """Return the argument `seconds` of a fault as a number; raise if it is out of range."""
    seconds = to_seconds("seconds", value)
    if not 0 <= seconds <= _LONGEST_S:
        raise TrialError(f"seconds={seconds} is not between 0 and {_LONGEST_S:,}.")
    return seconds


def deliver_again(
    traffic: Traffic,
    group: str,
    lags: list[QueueLag],
    seconds: float,
    floor: datetime | None = None,
) -> int:
    """Move a consumer group back in a topic; return the number of messages that it gets again.

    Args:
        traffic: the cluster.
        group: the consumer group.
        lags: its present progress in all queues of the topic.
        seconds: how far, from the store time of the newest message that it has finished.
        floor: it stays after the messages that were stored until then.

    Raises:
        NoVictimError: it has finished nothing, or the reset could skip messages.
    """
    newest = max((lag.committed_until for lag in lags if lag.committed_until), default=None)
    if newest is None or (floor and newest <= floor):
        raise NoVictimError(f"The consumer group {group} has not committed a message yet.")
    topic, time = lags[0].queue.topic, newest - timedelta(seconds=seconds)
    if floor:
        time = max(time, floor + timedelta(milliseconds=1))
    # In a queue without a committed offset, other brokers move the consumer group forward too.
    wanted = traffic.admin.offsets(topic, time)
    if any(not lag.committed and wanted.get(lag.queue) for lag in lags):
        raise NoVictimError(f"The consumer group {group} has not committed all queues of {topic}.")
    moved = traffic.admin.reset(group, topic, time, skip=False)
    return sum(max(0, lag.committed - moved.get(lag.queue, lag.committed)) for lag in lags)


def store_twice(
    traffic: Traffic, topic: str, count: int, floor_ms: int = 0, *, is_quiet: bool = False
) -> Iterator[Place]:
    """Store the newest messages of a topic again, as a client's retry does; yield the copies.

    It spares the messages that were stored until `floor_ms`. A retry comes before the next message
    of its key. So where order matters, only the last message of a key is copied, and only if the
    caller expects no send meanwhile (`is_quiet`).

    Raises:
        NoVictimError: it has no messages.
        ForbiddenFaultError: a copy could break their order, or has.
    """
    ends = {queue: end for queue, end in traffic.admin.offsets(topic).items() if end}
    # Only the places are kept, because a decompressed body can have 64 MiB.
    found = sorted(
        (message.physical_offset, queue, message.queue_offset, order_key(message.properties))
        for queue, end in ends.items()
        for message in traffic.read(queue, max(0, end - count), end)
        if not message.unpack_error and message.store_timestamp_ms > floor_ms
    )
    is_ordered = any(key for *_, key in found) or _is_ordered(traffic, topic)
    if is_ordered and not is_quiet:
        raise ForbiddenFaultError(f"A late copy would reorder the topic {topic}.")
    if not found:
        raise NoVictimError(f"The topic {topic} has no messages yet.")
    last = {key or queue: position for position, queue, _, key in found}
    for position, queue, offset, key in found[-count:]:
        if is_ordered and position != last[key or queue]:
            continue
        [message] = traffic.read(queue, offset, offset + 1)
        stored = _send_again(traffic, message)
        if is_ordered and any(
            order_key(other.properties) == key
            for other in traffic.read(queue, offset + 1, stored.queue_offset)
        ):
            raise ForbiddenFaultError(
                f"A send to the ordered topic {topic} came between a message and its copy. Call"
                " store_twice when the sends have returned, or use deliver_again."
            )
        yield Place(topic, stored.queue_id, stored.queue_offset)


def copy_new_messages(
    traffic: Traffic, topics: Collection[str], count: int, timeout_s: float
) -> Iterator[Place]:
    """Store each new message again within milliseconds, and yield up to `count` copies per topic.

    A consumer then gets a copy while its handler still has the original. It spares messages
    with a key for their order; the caller must spare the topics of ordered consumers.
    """
    queues = [queue for topic in topics for queue in traffic.admin.offsets(topic)]
    with traffic.leader() as leader:
        ends = {queue: queue_end(leader, queue.topic, queue.queue_id) for queue in queues}
        left, end_s = dict.fromkeys(topics, count), monotonic() + timeout_s
        while ends and monotonic() < end_s:
            for queue, known in list(ends.items()):
                if not left[queue.topic]:
                    del ends[queue]
                elif (end := queue_end(leader, queue.topic, queue.queue_id)) > known:
                    ends[queue] = end
                    [message] = traffic.read(queue, end - 1, end)
                    if not (message.unpack_error or order_key(message.properties)):
                        stored = _send_again(traffic, message)
                        ends[queue] = stored.queue_offset + 1
                        left[queue.topic] -= 1
                        yield Place(queue.topic, stored.queue_id, stored.queue_offset)
            sleep(_POLL_S)


def _is_ordered(traffic: Traffic, topic: str) -> bool:
    """Whether a topic has the type FIFO, or an ordered consumer."""
    settings = traffic.admin.settings(topic).values()
    if any(each.attributes.get(MESSAGE_TYPE) == "FIFO" for each in settings):
        return True
    for group in traffic.admin.groups():
        members = [m for m in traffic.admin.members(group) if topic in m.topics]
        if members and traffic.is_orderly(group, members[0].client_id):
            return True
    return False


def _send_again(traffic: Traffic, message: MessageExt) -> SendMessageResponse:
    properties = {
        name: value
        for name, value in message.properties.items()
        if name not in _NOT_COPIED | _NOT_STORED and not name.startswith("TIMER_")
    }
    header = SendMessageRequestV2(
        producer_group=TOOLS_GROUP,
        topic=message.topic,
        default_topic=DEFAULT_TOPIC,
        default_topic_queue_nums=1,
        queue_id=message.queue_id,
        sys_flag=0,
        born_timestamp=message.born_timestamp_ms,
        flag=message.flag,
        properties=encode_properties(properties),
    )
    response = traffic.ask_leader(RequestCode.SEND_MESSAGE_V2, header, message.body)
    return SendMessageResponse.from_ext(response.ext)


@contextmanager
def idle_member(traffic: Traffic, group: str, *, may_pop: bool = False) -> Iterator[None]:
    """Be a member of a consumer group while the block runs: get queues, and consume nothing.

    Raises:
        NoVictimError: it has no members.
        ForbiddenFaultError: they do not divide the queues among them; `may_pop` allows pops.
    """
    check_group(group)
    found = traffic.connected(group)
    if found is None:
        raise NoVictimError(f"The consumer group {group} has no members.")
    pops = found.consume_type == "CONSUME_POP"
    if found.message_model == "BROADCASTING" or (pops and not may_pop):
        raise ForbiddenFaultError(f"The consumer group {group} pops or broadcasts: no queue moves.")
    consumer = ConsumerData(
        group_name=group,
        consume_type=found.consume_type,
        consume_from_where=found.consume_from_where,
        subscription_data_set=list(found.subscription_table.values()),
    )
    heartbeat = HeartbeatData(client_id=_MEMBER_ID, consumer_data_set=[consumer]).encode()
    with ExitStack() as stack:
        # Each node has its own table of members.
        for address in set(traffic.brokers().values()):
            broker = stack.enter_context(closing(Server(address)))
            broker.ask(request(RequestCode.HEART_BEAT, body=heartbeat))
            stack.callback(_leave, broker, group)
        yield


def _leave(broker: Server, group: str) -> None:
    header = UnregisterClientRequest(client_id=_MEMBER_ID, consumer_group=group)
    with suppress(*Unanswered):  # a closed connection ends the membership too
        broker.ask(request(RequestCode.UNREGISTER_CLIENT, header.to_ext()))
