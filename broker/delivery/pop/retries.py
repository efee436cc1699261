"""Builds the retry copies of popped messages, and finds the group that owns a copy. No I/O.

Clients derive the name of a retry topic themselves, and several groups may derive the same one.
`%RETRY%a_b_c` is for group `a` when it pops topic `b_c`, for group `a_b` when it pops topic `c`,
and for the messages that group `a_b_c` sends back. The properties of a copy identify its group, and
each group skips the copies of the others.
"""

from collections.abc import Container, Mapping
from typing import Final

from ledgermq.broker.filter.sql import Filter
from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.broker.log.stored_message import count_failure, unpack_messages
from ledgermq.broker.state import topics
from ledgermq.broker.state.offset_keys import GroupQueue
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig, retry_limit
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.message import (
    MAX_PROPERTIES_BYTES,
    PropertyName,
    decode_properties,
    join_properties,
)
from ledgermq.remoting.message.priority import PRIORITY, level_of
from ledgermq.remoting.message.properties import expiries_of
from ledgermq.remoting.names import RETRY_PREFIX

from .invisible import Popped
from .lease_states import History

_PRIORITY: Final = PRIORITY.encode()
_EXPIRIES: Final = PropertyName.EXPIRIES.encode()


def to_retry(
    group: SubscriptionGroupConfig, note: Popped, message: OutgoingRecord, offset_id: str = ""
) -> OutgoingRecord:
    """Return the copy for the retry topic or, after too many retries, the dead-letter topic.

    A dead letter names the message by its `offset_id`, as one that a consumer sends back does.
    """
    properties = decode_properties(message.properties)
    if message.topic != topics.retry_topic(group.group_name):
        properties.setdefault(PropertyName.FIRST_POP_TIME, str(note.handle.pop_ms))
    if not (topics.is_retry(message.topic) or topics.is_dlq(message.topic)):
        properties.pop(PropertyName.RETRY_TOPIC, None)  # a consumer has forwarded it
        properties.pop(PropertyName.EXPIRIES, None)
    properties.setdefault(PropertyName.RETRY_TOPIC, message.topic)
    terms = note.get_terms()
    before = History(message.reconsume_times, expiries_of(properties), terms.error)
    history = before.after_expiry(terms.state, counts_crashes=terms.max_retries is not None)
    has_failed = history.failures > before.failures
    properties.pop(PropertyName.EXPIRIES, None)
    if has_failed and history.failures > retry_limit(group.retry_max_times, terms.max_retries):
        message.topic = topics.dlq_topic(group.group_name)
        properties.pop(PropertyName.DELAY, None)
        origin = properties.get(PropertyName.ORIGIN_MESSAGE_ID, offset_id)
        evidence = {PropertyName.DLQ_ERROR: history.reason, PropertyName.ORIGIN_MESSAGE_ID: origin}
    else:
        message.topic = topics.pop_retry_topic(group.group_name, message.topic)
        evidence = {PropertyName.EXPIRIES: str(history.expiries or "")}
    message.queue_id = 0
    for wanted in (properties | evidence, properties):
        if len(encoded := join_properties(wanted).encode()) <= MAX_PROPERTIES_BYTES:
            message.properties = encoded
            break
    if has_failed:
        count_failure(message)
    message.prepared_transaction_offset = 0
    return message


def are_reported_failures(records: bytes) -> bool:
    """Whether all these copies have failed, and no lease of theirs has expired since then."""
    copies = (stored.message for stored in unpack_messages(records))
    return all(copy.reconsume_times and _EXPIRIES not in copy.properties for copy in copies)


def retry_level(known: Mapping[str, TopicConfig], copy: OutgoingRecord) -> tuple[int, int]:
    """Return the priority level of a copy from `to_retry`, and the number of its topic's levels."""
    if _PRIORITY in copy.properties and topics.is_retry(copy.topic):
        properties = decode_properties(copy.properties)
        origin = known.get(properties.get(PropertyName.RETRY_TOPIC, ""))
        is_popped = PropertyName.FIRST_POP_TIME in properties  # pulls have no levels
        if is_popped and origin is not None and origin.has_priorities:
            return level_of(properties, origin.write_queue_nums), origin.write_queue_nums
    return 0, 1


def retry_queues(known: Mapping[str, TopicConfig], group: str, topic: str) -> list[GroupQueue]:
    """Return the retry queues of a group that pops `topic`, from the last one down to queue 0.

    Queue 0, or one queue for each priority level, is included even before the retry topic has it.
    A store may have further queues, with messages that `keep.unread.for` has moved there.
    """
    retry = topics.pop_retry_topic(group, topic)
    if retry == topic:
        return []
    count = known[retry].read_queue_nums if retry in known else 1
    if topic in known and known[topic].has_priorities:
        count = max(count, known[topic].read_queue_nums)
    return [GroupQueue(group, retry, queue_id) for queue_id in reversed(range(max(count, 1)))]


def queues_of(known: Mapping[str, TopicConfig], group: str, topic: str) -> list[GroupQueue]:
    """Return all queues from which a group pops `topic`; raise `PeerError` if that is unknown."""
    count = topics.check_queue(known, topic, 0).read_queue_nums
    own = [GroupQueue(group, topic, queue_id) for queue_id in range(count)]
    return own + retry_queues(known, group, topic)


def own_copies(
    retry: str, group: str, groups: Container[str], sql: Filter | None = None
) -> Filter | None:
    """Return a group's filter for a shared retry topic; None: the group reads everything.

    A message passes unless it is certainly for another of the existing `groups`, or `sql`, the
    consumer's own filter, rejects it.
    """
    if not topics.is_retry(retry):
        return sql
    readers = _readers(retry)
    others = {name for name in readers if name != group and name in groups}
    if group not in readers or not others:
        return sql

    def is_wanted(properties: Mapping[str, str]) -> bool:
        return _owner(retry, properties) not in others and (sql is None or sql.matches(properties))

    return Filter(is_wanted, comparisons=sql.comparisons + 1 if sql else 1)


def is_needed_by_others(
    retry: str, group: str, groups: Container[str], known_topics: Container[str]
) -> bool:
    """Whether another group than `group` may have messages in a retry topic."""
    return any(name != group for name in retry_owners(retry, groups, known_topics))


def retry_owners(retry: str, groups: Container[str], known_topics: Container[str]) -> list[str]:
    """Return the consumer groups that may have messages in a retry topic."""
    return [
        name
        for name, topic in _readers(retry).items()
        if name in groups and (topic is None or topic in known_topics)
    ]


def _readers(retry: str) -> dict[str, str | None]:
    """Map each group that uses this retry topic to the topic it pops; None: it sends back."""
    name = retry.removeprefix(RETRY_PREFIX)
    popping = {name[:at]: name[at + 1 :] for at, char in enumerate(name) if char == "_"}
    return {**popping, name: None}


def _owner(retry: str, properties: Mapping[str, str]) -> str | None:
    """Return the group for which a message was stored in a retry topic; None: unknown."""
    name = retry.removeprefix(RETRY_PREFIX)
    origin = properties.get(PropertyName.RETRY_TOPIC)
    if origin is None:
        return None
    if PropertyName.FIRST_POP_TIME not in properties:
        return name
    return name.removesuffix(f"_{origin}") if name.endswith(f"_{origin}") else None
