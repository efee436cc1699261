"""Works out what a change would do to the consumer groups, before it is made.

The dashboard shows a preview, and `mqadmin` prints it. One that fails never stops its change.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import suppress
from enum import StrEnum
from typing import Final, NamedTuple

from ledgermq.base.errors import LedgerMQError
from ledgermq.client.errors import ClientError
from ledgermq.remoting.bodies.stats import MessageQueue, OffsetWrapper
from ledgermq.remoting.names import RETRY_PREFIX

from .connections import connected_consumers
from .groups import groups_of, is_own_group, progress, progress_at
from .session import Session, TopicMissingError, present_leaders
from .topics import offset_at, topic_offsets

_PREVIEW_S: Final = 3.0
_MOST_EFFECTS: Final = 20


class Kind(StrEnum):
    """The kinds of effects."""

    LOSES = "loses"
    REPEATS = "repeats"
    RETRIES = "retries"
    MEMBERS = "members"
    DELETES = "deletes"
    HIDES = "hides"
    UNREACHABLE = "unreachable"
    UNKNOWN = "unknown"
    MORE = "more"


_SENTENCES: Final = {
    Kind.LOSES: "the consumer group {name} loses {count:,} unfinished messages of {topic}",
    Kind.REPEATS: "the consumer group {name} gets {count:,} messages of {topic} again",
    Kind.RETRIES: "the consumer group {name} still gets its {count:,} retries",
    Kind.MEMBERS: "{count:,} connected members create the consumer group {name} again, and may"
    " repeat or skip messages",
    Kind.DELETES: "{count:,} stored messages of {topic} are deleted",
    Kind.HIDES: "{count:,} messages of {topic}, which no consumer group has read, become hidden",
    Kind.UNREACHABLE: "the broker group {name} cannot be reached, so it does not get the change",
    Kind.UNKNOWN: "what this change does to unread messages is not known: {name}",
    Kind.MORE: "there are {count:,} further effects",
}


class Effect(NamedTuple):
    """One result of a change; `name` is a consumer group, a broker group, or a cause."""

    kind: Kind
    name: str = ""
    topic: str = ""
    number: int = 0

    def __str__(self) -> str:
        return _SENTENCES[self.kind].format(name=self.name, topic=self.topic, count=self.number)


Effects = AsyncIterator[Effect]


async def preview(effects: Effects) -> list[Effect]:
    """Collect the effects of a change. An error, or too long a wait, becomes the last one."""
    found: list[Effect] = []
    failure: list[Effect] = []
    try:
        async with asyncio.timeout(_PREVIEW_S):
            async for effect in effects:
                if effect.number or effect.kind is Kind.UNREACHABLE:
                    found.append(effect)  # noqa: PERF401 (an error must not drop the earlier ones)
    except (LedgerMQError, TimeoutError) as e:
        cause = e.problem if isinstance(e, ClientError) else str(e) or "the brokers are too slow"
        failure = [Effect(Kind.UNKNOWN, cause)]
    if (more := len(found) - _MOST_EFFECTS) > 0:
        found[_MOST_EFFECTS:] = [Effect(Kind.MORE, number=more)]
    return found + failure


async def unreachable(session: Session, topics: Iterable[str] = ()) -> list[str]:
    """Return the broker groups without a leader, and those that these topics lack."""
    groups = (await session.cluster_info()).broker_addr_table
    found = {name for name, group in groups.items() if not group.leader}
    for topic in topics:
        with suppress(TopicMissingError):
            found.update((await session.route(topic)).lmq_absent or ())
    return sorted(found)


async def _unreachable(session: Session, topics: Iterable[str]) -> list[Effect]:
    return [Effect(Kind.UNREACHABLE, name) for name in await unreachable(session, topics)]


# --- the changes ----------------------------------------------------------------------------------


async def of_reset(
    session: Session, group: str, topic: str, at_ms: int | None, *, skips: bool = True
) -> Effects:
    """A consumer group continues at a time, None for the end; without `skips` it only goes back."""
    for effect in await _unreachable(session, [topic]):
        yield effect
    queues = await _queues(session, group, topic)
    for effect in _moves(group, queues, await _offsets_at(session, queues, at_ms)):
        if skips or effect.kind is not Kind.LOSES:
            yield effect
    own = RETRY_PREFIX + group, f"{RETRY_PREFIX}{group}_{topic}"
    everything = (await progress(session, group)).offset_table
    retries = sum(at.lag for queue, at in everything.items() if queue.topic in own)
    yield Effect(Kind.RETRIES, group, topic, retries)


async def of_queue_reset(
    session: Session, group: str, topic: str, place: tuple[str, int], offset: int
) -> Effects:
    """A consumer group continues at an offset in one queue; `place` is its leader and its id."""
    table = (await progress_at(session, place[0], group, topic)).offset_table
    offsets = {q: offset for q in table if (q.topic, q.queue_id) == (topic, place[1])}
    for effect in _moves(group, table, offsets):
        yield effect


async def of_clone(session: Session, source: str, target: str, topic: str) -> Effects:
    """A consumer group gets the offsets of another one."""
    offsets = {q: at.consumer_offset for q, at in (await _queues(session, source, topic)).items()}
    for effect in await _unreachable(session, [topic]):
        yield effect
    for effect in _moves(target, await _queues(session, target, topic), offsets):
        yield effect


async def of_group_deletion(session: Session, group: str) -> Effects:
    """A consumer group is deleted with its offsets."""
    lags: Counter[str] = Counter()
    for queue, at in (await progress(session, group)).offset_table.items():
        lags[queue.topic] += at.lag
    for effect in await _unreachable(session, lags):
        yield effect
    for topic, lag in sorted(lags.items()):
        yield Effect(Kind.LOSES, group, topic, lag)
    if members := await connected_consumers(session, group):
        yield Effect(Kind.MEMBERS, group, number=len(members.connection_set))


async def of_topic_deletion(session: Session, topic: str) -> Effects:
    """A topic is deleted; one that does not exist has no effects."""
    for effect in await _unreachable(session, [topic]):
        yield effect
    with suppress(TopicMissingError):
        stored = (await topic_offsets(session, topic)).values()
        yield Effect(Kind.DELETES, "", topic, sum(o.max_offset - o.min_offset for o in stored))
        async for effect in of_expiry(session, topic, None):
            yield effect


async def of_expiry(session: Session, topic: str, before_ms: int | None) -> Effects:
    """The messages that were stored before a time are removed; None: all."""
    for group in filter(is_own_group, await groups_of(session, topic)):
        queues = await _queues(session, group, topic)
        yield _moves(group, queues, await _offsets_at(session, queues, before_ms))[0]


async def of_fewer_queues(session: Session, topic: str, counts: Mapping[str, int]) -> Effects:
    """Each of these broker groups keeps so many read queues."""

    def is_removed(queue: MessageQueue) -> bool:
        return queue.queue_id >= counts.get(queue.broker_name, queue.queue_id + 1)

    groups = list(filter(is_own_group, await groups_of(session, topic)))
    for group in groups:
        queues = await _queues(session, group, topic)
        yield Effect(Kind.LOSES, group, topic, sum(queues[q].lag for q in queues if is_removed(q)))
    if not groups:
        stored = (await topic_offsets(session, topic)).items()
        hidden = sum(o.max_offset - o.min_offset for queue, o in stored if is_removed(queue))
        yield Effect(Kind.HIDES, "", topic, hidden)


_Queues = Mapping[MessageQueue, OffsetWrapper]


async def _queues(session: Session, group: str, topic: str) -> _Queues:
    table = (await progress(session, group, topic)).offset_table
    return {queue: at for queue, at in table.items() if queue.topic == topic}


async def _offsets_at(
    session: Session, queues: _Queues, at_ms: int | None
) -> dict[MessageQueue, int]:
    if at_ms is None:
        return {queue: at.broker_offset for queue, at in queues.items()}
    leaders = present_leaders((await session.cluster_info()).broker_addr_table.values())
    asked = [queue for queue in queues if queue.broker_name in leaders]
    found = (offset_at(session, leaders[q.broker_name], q.topic, q.queue_id, at_ms) for q in asked)
    return dict(zip(asked, await asyncio.gather(*found), strict=True))


def _moves(group: str, queues: _Queues, offsets: Mapping[MessageQueue, int]) -> list[Effect]:
    """Return the loss and the repeats, from the lag now and the messages behind each new offset."""
    moved = [(queue, at) for queue, at in queues.items() if queue in offsets]
    changes = [max(0, at.broker_offset - offsets[queue]) - at.lag for queue, at in moved]
    topic = moved[0][0].topic if moved else ""
    return [
        Effect(Kind.LOSES, group, topic, -sum(change for change in changes if change < 0)),
        Effect(Kind.REPEATS, group, topic, sum(change for change in changes if change > 0)),
    ]
