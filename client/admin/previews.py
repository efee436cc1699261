"""Works out what a change would do to the consumer groups, before it is made.

The dashboard shows a preview, and `mqadmin` prints it. One that fails never stops its change.
"""

import asyncio
from collections.abc import AsyncIterator, Collection, Iterable, Mapping
from contextlib import suppress
from enum import StrEnum
from itertools import filterfalse
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledgermq.base.clock import wall_ms
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import gather
from ledgermq.client.errors import AdminError, ClientError
from ledgermq.remoting.bodies.health import EVERY_GROUP
from ledgermq.remoting.bodies.registration import RESERVE_TIME, TopicConfig
from ledgermq.remoting.bodies.stats import MessageQueue, OffsetWrapper, TopicStatsTable
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.topic import TopicRequest
from ledgermq.remoting.names import DLQ_PREFIX, HOLD_UNREAD, RETRY_PREFIX, is_broker_group

from .connections import connected_consumers
from .groups import group_names, groups_of, progress, progress_at, stored_offsets
from .holders import holders
from .session import Session, TopicMissingError, present_leaders
from .topics import offset_at, topic_offsets

_PREVIEW_S: Final = 3.0
_MOST_EFFECTS: Final = 20
_HOUR_MS: Final = 3_600_000


class Kind(StrEnum):
    """The kinds of effects."""

    LOSES = "loses"
    REPEATS = "repeats"
    RETRIES = "retries"
    MEMBERS = "members"
    DELETES = "deletes"
    DELAYED = "delayed"
    HIDES = "hides"
    EXPIRES = "expires"
    GIVES_UP = "gives_up"
    RELEASES = "releases"
    UNCLAIMS = "unclaims"
    UNREACHABLE = "unreachable"
    UNKNOWN = "unknown"
    MORE = "more"


_SENTENCES: Final = {
    Kind.LOSES: "the consumer group {name} loses {count} unfinished message{s} of {topic}",
    Kind.REPEATS: "the consumer group {name} gets {count} message{s} of {topic} again",
    Kind.RETRIES: "the consumer group {name} still gets the retries of {count} message{s}",
    Kind.MEMBERS: "the consumer group {name} is created again by its {count} connected"
    " member{s}, which may repeat or skip messages",
    Kind.DELETES: "this deletes {count} stored message{s} of {topic}",
    Kind.DELAYED: "this drops any delayed or uncommitted messages of {topic}",
    Kind.HIDES: "this hides {count} stored message{s} of {topic} from all consumers",
    Kind.EXPIRES: "this removes {count} stored message{s} of {topic}, read or not",
    Kind.GIVES_UP: "retention may now remove the unread messages of {topic} like read ones, without"
    " a report",
    Kind.RELEASES: "retention may then remove {count} message{s} of {topic} that {name} has not"
    " committed",
    Kind.UNCLAIMS: "retention may then remove {count} unread message{s} of {topic}",
    Kind.UNREACHABLE: "the broker group {name} cannot be reached, so it does not get the change",
    Kind.UNKNOWN: "what this change does to unread messages is not known: {name}",
    Kind.MORE: "the list lacks {count} further effect{s}",
}


class Effect(NamedTuple):
    """One result of a change; `name` is a consumer group, a broker group, or a cause.

    With `is_bound`, the number may be lower: a filter may skip messages, or workers finish them.
    """

    kind: Kind
    name: str = ""
    topic: str = ""
    number: int = 0
    is_bound: bool = False

    def __str__(self) -> str:
        count = f"{'at most ' * self.is_bound}{self.number:,}"
        values = {"name": self.name, "topic": self.topic, "count": count}
        return _SENTENCES[self.kind].format(**values, s="" if self.number == 1 else "s")


Effects = AsyncIterator[Effect]
# The addresses of the leaders that get a change; None for all.
Leaders = Collection[str] | None


async def preview(effects: Effects, most: int = _MOST_EFFECTS) -> list[Effect]:
    """Collect the effects of a change. An error, or too long a wait, becomes the last one."""
    found: list[Effect] = []
    failure: list[Effect] = []
    try:
        async with asyncio.timeout(_PREVIEW_S):
            async for effect in effects:
                if effect.number or effect.kind in (Kind.UNREACHABLE, Kind.GIVES_UP, Kind.DELAYED):
                    found.append(effect)  # noqa: PERF401 (an error must not drop the earlier ones)
    except (LedgerMQError, TimeoutError) as e:
        cause = e.problem if isinstance(e, ClientError) else str(e) or "the brokers are too slow"
        failure = [Effect(Kind.UNKNOWN, cause)]
    if (more := len(found) - most) > 0:
        found[most:] = [Effect(Kind.MORE, number=more)]
    return found + failure


async def unreachable(session: Session, topics: Iterable[str] = ()) -> list[str]:
    """Return the broker groups without a leader, and those that these topics lack."""
    groups = (await session.cluster_info()).broker_addr_table
    leaderless = {name for name, group in groups.items() if not group.leader}
    return sorted(leaderless | await _absent(session, topics))


async def _absent(session: Session, topics: Iterable[str]) -> set[str]:
    found: set[str] = set()
    for topic in topics:
        with suppress(TopicMissingError):
            found.update((await session.route(topic)).lmq_absent or ())
    return found


async def _unreachable(
    session: Session, topics: Iterable[str], leaders: Leaders = None
) -> list[Effect]:
    """A change at chosen leaders does not concern the leaderless groups of other clusters."""
    names = await (unreachable if leaders is None else _absent)(session, topics)
    return [Effect(Kind.UNREACHABLE, name) for name in sorted(names)]


# --- the changes ----------------------------------------------------------------------------------


async def of_reset(
    session: Session, group: str, topic: str, at_ms: int | None, *, skips: bool = True
) -> Effects:
    """A consumer group continues at a time, None for the end; without `skips` it only goes back."""
    for effect in await _unreachable(session, [topic]):
        yield effect
    everything = await _queues(session, group)
    queues = _of_topic(everything, topic)
    for effect in await _moves(session, group, queues, await _offsets_at(session, queues, at_ms)):
        if skips or effect.kind is not Kind.LOSES:
            yield effect
    yield _retries(group, topic, everything)


async def reset_targets(
    session: Session, group: str, topic: str, at_ms: int | None
) -> dict[MessageQueue, int]:
    """Return the offsets that a reset to a time, None for the end, would give a group now."""
    return await _offsets_at(session, await _queues(session, group, topic), at_ms)


async def of_move(
    session: Session, group: str, topic: str, offsets: Mapping[MessageQueue, int], *, repeats: bool
) -> Effects:
    """A consumer group continues at these offsets; without `repeats` it only goes forward."""
    everything = await _queues(session, group)
    queues = _of_topic(everything, topic) or await _queues(session, group, topic)
    for effect in await _moves(session, group, queues, offsets):
        if repeats or effect.kind is not Kind.REPEATS:
            yield effect
    yield _retries(group, topic, everything)


async def of_skip(
    session: Session, group: str, topic: str, retry_topics: Collection[str]
) -> Effects:
    """A consumer group gives up all unfinished messages of a topic and of these retry topics."""
    for effect in await _unreachable(session, [topic]):
        yield effect
    everything, skipped = await _queues(session, group), [topic, *retry_topics]
    for name in skipped:
        yield await _loss(session, group, name, _of_topic(everything, name).values())
    yield _retries(group, topic, {q: at for q, at in everything.items() if q.topic not in skipped})


async def of_leaving(session: Session, group: str, topic: str) -> Effects:
    """A consumer group stops holding a topic, and the retries of its pops there."""
    for effect in await _unreachable(session, [topic]):
        yield effect
    own, queues = (topic, _pop_retry_topic(group, topic)), await _queues(session, group)
    yield await _loss(session, group, topic, [at for q, at in queues.items() if q.topic in own])


async def of_marking(session: Session, topic: str) -> Effects:
    """A topic stops waiting for its first consumer group."""
    for effect in await _unreachable(session, [topic]):
        yield effect


async def of_release(
    session: Session, group: str = EVERY_GROUP, topic: str | None = None, *, of_groups: bool = True
) -> Effects:
    """The holds of a consumer group, or those on a topic, end; `of_groups`: the groups' too."""
    found = await holders(session, group, topic)
    for row in found.rows:
        if not row.group:
            yield Effect(Kind.UNCLAIMS, "", row.topic, row.messages)
        elif of_groups and not (row.is_kept and topic is None):
            yield Effect(Kind.RELEASES, row.group, row.topic, row.messages)
    yield Effect(Kind.MORE, number=found.omitted)
    if found.gaps:
        raise AdminError(found.problem, "Try again")


def _retries(group: str, topic: str, queues: _Queues) -> Effect:
    """Return the retries in these queues that outlast a reset in a topic."""
    own = {RETRY_PREFIX + group, _pop_retry_topic(group, topic), topic}
    coming = [(queue.topic, at) for queue, at in queues.items() if queue.topic in own]
    retries = sum(at.kept if name == topic else at.lag for name, at in coming)
    is_bound = any(at.in_flight and (at.kept or name != topic) for name, at in coming)
    return Effect(Kind.RETRIES, group, topic, retries, is_bound)


async def of_queue_reset(
    session: Session, group: str, topic: str, place: tuple[str, int], offset: int
) -> Effects:
    """A consumer group continues at an offset in one queue; `place` is its leader and its id."""
    table = await _queues(session, group, leaders=[place[0]])
    offsets = {q: offset for q in table if (q.topic, q.queue_id) == (topic, place[1])}
    for effect in await _moves(session, group, table, offsets):
        yield effect


async def of_clone(session: Session, source: str, target: str, topic: str) -> Effects:
    """A consumer group gets the offsets that another one has stored."""
    for effect in await _unreachable(session, [topic]):
        yield effect
    if not (queues := _of_topic(await _queues(session, target), topic)):
        return
    tables = await session.at_leaders(stored_offsets)
    stored = {name: table.get((topic, source), {}) for name, table in tables.items()}
    found = {queue: stored.get(queue.broker_name, {}).get(queue.queue_id) for queue in queues}
    offsets = {queue: at for queue, at in found.items() if at is not None}
    for effect in await _moves(session, target, queues, offsets):
        yield effect


async def of_group_deletion(
    session: Session,
    group: str,
    leaders: Leaders = None,
    *,
    with_offsets: bool = True,
    topics: Collection[str] = (),
) -> Effects:
    """A consumer group is deleted, and with it these topics of its own."""
    queues = await _queues(session, group, leaders=leaders)
    read = sorted({queue.topic for queue in queues})
    for effect in await _unreachable(session, read, leaders):
        yield effect
    for topic in read:
        if with_offsets or topic in topics:
            yield await _loss(session, group, topic, _of_topic(queues, topic).values())
    for topic in topics:
        if topic not in read:
            for effect in await _deleted(session, topic, leaders):
                yield effect
    if members := await connected_consumers(session, group):
        yield Effect(Kind.MEMBERS, group, number=len(members.connection_set))


async def of_topic_deletion(session: Session, topic: str, leaders: Leaders = None) -> Effects:
    """A topic is deleted; one that does not exist has no effects."""
    for effect in await _unreachable(session, [topic], leaders):
        yield effect
    with suppress(TopicMissingError):
        for effect in await _deleted(session, topic, leaders):
            yield effect
        for group, queues in (await _readers(session, topic, leaders)).items():
            lost = [at for queue, at in queues.items() if queue.topic == topic]
            if topic == RETRY_PREFIX + group:  # the retries in their delay are not stored there
                yield Effect(Kind.RETRIES, group, topic, sum(at.kept for at in lost))
                lost = [replace(at, lmq_lag=at.lag - at.kept) for at in lost]
            lost += _of_topic(queues, _pop_retry_topic(group, topic)).values()
            yield await _loss(session, group, topic, lost)


async def _readers(session: Session, topic: str, leaders: Leaders) -> dict[str, _Queues]:
    """Return the progress of the groups that read a topic, with that in their other topics."""
    found = {}
    # A group has no offset in a retry topic before its first retry.
    for group in sorted(await group_names(session)) if topic.startswith(RETRY_PREFIX) else ():
        if f"{topic}_".startswith(_pop_retry_topic(group, "")):
            found[group] = await _queues(session, group, leaders=leaders)
    for group in filterfalse(is_broker_group, await groups_of(session, topic)):
        asked = (_queues(session, group, name, leaders) for name in (None, topic))
        everything, own = await gather(*asked)
        found[group] = {**everything, **own}
    return found


def _pop_retry_topic(group: str, topic: str) -> str:
    return f"{RETRY_PREFIX}{group}_{topic}"


async def _deleted(session: Session, topic: str, leaders: Leaders) -> list[Effect]:
    if leaders is None:
        leaders = present_leaders((await session.route(topic)).broker_datas).values()
    code, header = RequestCode.GET_TOPIC_STATS_INFO, TopicRequest(topic=topic)
    absent = ResponseCode.TOPIC_NOT_EXIST
    asked = (session.find(address, code, TopicStatsTable, header, absent) for address in leaders)
    tables = [table for table in await gather(*asked) if table]
    stored = sum(at.max_offset - at.min_offset for t in tables for at in t.offset_table.values())
    found = [Effect(Kind.DELETES, "", topic, stored)]
    if any(t.lmq_has_delayed for t in tables) and not topic.startswith((RETRY_PREFIX, DLQ_PREFIX)):
        found.append(Effect(Kind.DELAYED, "", topic))
    return found


async def of_topic_change(
    session: Session, topic: str, leaders: Collection[str], attributes: Mapping[str, str]
) -> Effects:
    """A topic that exists gets other settings; `attributes` has keys "+name" or "-name"."""
    if attributes.get(f"+{HOLD_UNREAD}") == "false":
        yield Effect(Kind.GIVES_UP, "", topic)
    for effect in await _unreachable(session, [topic], leaders):
        yield effect
    kept = {RESERVE_TIME: attributes.get(f"+{RESERVE_TIME}", "")}
    if hours := TopicConfig(attributes=kept).reserve_hours:
        before_ms = max(0, wall_ms() - hours * _HOUR_MS)
        async for effect in of_expiry(session, topic, before_ms, leaders):
            yield effect


async def of_expiry(
    session: Session, topic: str, before_ms: int, leaders: Leaders = None
) -> Effects:
    """The messages that were stored before a time are removed."""
    stored = await topic_offsets(session, topic)
    addresses = present_leaders((await session.route(topic)).broker_datas)
    reached = [q for q in stored if leaders is None or addresses.get(q.broker_name) in leaders]
    firsts = await _first_offsets(session, reached, before_ms)
    expired = sum(max(0, first - stored[queue].min_offset) for queue, first in firsts.items())
    yield Effect(Kind.EXPIRES, "", topic, expired)
    for group in filterfalse(is_broker_group, await groups_of(session, topic)):
        queues = await _queues(session, group, topic, leaders)
        offsets = await _offsets_at(session, queues, before_ms)
        yield (await _moves(session, group, queues, offsets))[0]


async def of_fewer_queues(session: Session, topic: str, counts: Mapping[str, int]) -> Effects:
    """Each of these broker groups keeps so many read queues."""

    def is_removed(queue: MessageQueue) -> bool:
        return queue.queue_id >= counts.get(queue.broker_name, queue.queue_id + 1)

    for group in filterfalse(is_broker_group, await groups_of(session, topic)):
        queues = await _queues(session, group, topic)
        yield await _loss(session, group, topic, [queues[q] for q in queues if is_removed(q)])
    stored = (await topic_offsets(session, topic)).items()
    hidden = sum(o.max_offset - o.min_offset for queue, o in stored if is_removed(queue))
    yield Effect(Kind.HIDES, "", topic, hidden)


_Queues = Mapping[MessageQueue, OffsetWrapper]


async def _queues(
    session: Session, group: str, topic: str | None = None, leaders: Leaders = None
) -> _Queues:
    """Return a group's progress in all that it reads, or in a topic, even one that it does not."""
    if leaders is None:
        found = [await progress(session, group, topic)]
    else:
        found = await gather(*(progress_at(session, at, group, topic) for at in leaders))
    queues = {queue: at for stats in found for queue, at in stats.offset_table.items()}
    return queues if topic is None else _of_topic(queues, topic)


def _of_topic(queues: _Queues, topic: str) -> _Queues:
    return {queue: at for queue, at in queues.items() if queue.topic == topic}


async def _offsets_at(
    session: Session, queues: _Queues, at_ms: int | None
) -> dict[MessageQueue, int]:
    if at_ms is None:
        return {queue: at.broker_offset for queue, at in queues.items()}
    return await _first_offsets(session, queues, at_ms)


async def _first_offsets(
    session: Session, queues: Iterable[MessageQueue], at_ms: int
) -> dict[MessageQueue, int]:
    leaders = present_leaders((await session.cluster_info()).broker_addr_table.values())
    asked = [queue for queue in queues if queue.broker_name in leaders]
    found = (offset_at(session, leaders[q.broker_name], q.topic, q.queue_id, at_ms) for q in asked)
    return dict(zip(asked, await gather(*found), strict=True))


async def _moves(
    session: Session, group: str, queues: _Queues, offsets: Mapping[MessageQueue, int]
) -> list[Effect]:
    """Return the loss and the repeats of new offsets in one topic."""
    lost = repeated = 0
    may_lose_less = may_repeat_less = False
    for queue in queues.keys() & offsets.keys():
        at = queues[queue]
        (first, unread), offset = at.mixed, min(offsets[queue], at.broker_offset)
        unfinished = max(0, at.lag - at.kept - (at.broker_offset - unread))
        lost += max(0, offset - unread) + min(max(0, offset - first), unfinished)
        repeated += max(0, unread - offset)
        may_lose_less |= first < min(offset, unread)
        may_repeat_less |= max(first, offset) < unread
    topic = next((queue.topic for queue in offsets), "")
    is_filtered = bool(lost or repeated) and await _may_filter(session, group, topic)
    return [
        Effect(Kind.LOSES, group, topic, lost, may_lose_less or is_filtered),
        Effect(Kind.REPEATS, group, topic, repeated, may_repeat_less or is_filtered),
    ]


async def _loss(
    session: Session, group: str, topic: str, queues: Collection[OffsetWrapper]
) -> Effect:
    """Return the loss of all unfinished messages of these queues."""
    lost, is_bound = sum(at.lag for at in queues), any(at.in_flight for at in queues)
    is_bound = is_bound or (bool(lost) and await _may_filter(session, group, topic))
    return Effect(Kind.LOSES, group, topic, lost, is_bound)


async def _may_filter(session: Session, group: str, topic: str) -> bool:
    """Whether a group may want only some messages; brokers know only connected members' filters."""
    if topic.startswith(RETRY_PREFIX):
        return False
    members = await connected_consumers(session, group)
    wanted = members.subscription_table.get(topic) if members else None
    return wanted is None or wanted.sub_string not in {"", "*"}
