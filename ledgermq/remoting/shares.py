"""Checks how the members of a consumer group share its queues, by their reports (307). No I/O.

Leaders run these checks. Tools run them for brokers that do not.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from copy import copy

from ledgermq.base.errors import short_name, shortened

from .bodies.consumer import ConsumerRunningInfo
from .bodies.health import HOLDUPS, Cause, Kind
from .bodies.stats import MessageQueue
from .names import RETRY_PREFIX

# A client id, which two members may have, and the member's report.
Report = tuple[str, ConsumerRunningInfo]

_MAX_DETAIL_CHARS = 1000


def different_subscriptions(reports: Sequence[Report], *, pops: bool) -> Iterator[Cause]:
    """Yield a cause if members subscribe different topics or tags; it names one of each kind.

    Members that pop divide no queues, so only different tags of one topic make them lose messages.
    """
    kinds: dict[frozenset[tuple[str, str]], str] = {}
    for client, info in reports:
        own = [s for s in info.subscription_set if not s.topic.startswith(RETRY_PREFIX)]
        if own:  # the Rust client names none
            filters = ((s.topic, " || ".join(sorted(s.tags_set)) or s.sub_string) for s in own)
            kinds.setdefault(frozenset(filters), client)
    every = frozenset[tuple[str, str]]().union(*kinds)
    if len(every) > len(dict(every)) if pops else len(kinds) > 1:
        texts = sorted(
            f"{short_name(client)} reads"
            f" {', '.join(f'{topic} ({tags})' for topic, tags in sorted(filters))}"
            for filters, client in kinds.items()
        )
        yield Cause(
            kind=Kind.DIFFERENT_SUBSCRIPTIONS,
            detail=shortened("; ".join(texts), _MAX_DETAIL_CHARS),
        )


def wrong_shares(reports: Sequence[Report], queues: Iterable[MessageQueue]) -> Iterator[Cause]:
    """Yield a cause for each queue without exactly one reader, or else for members without a queue.

    Args:
        reports: those of all members, which pull and divide the queues among themselves.
        queues: the queues that they must read.
    """
    readers: Mapping[MessageQueue, list[str]] = defaultdict(list)
    busy = set()
    for number, (client, info) in enumerate(reports):
        for queue, state in info.mq_table.items():
            if not state.droped and not queue.topic.startswith(RETRY_PREFIX):
                readers[queue].append(client)
                busy.add(number)
    count, is_right = len(readers), True
    for queue in queues:
        if len(readers[queue]) != 1 and not queue.topic.startswith(RETRY_PREFIX):
            is_right = False
            yield Cause(
                kind=Kind.SHARED_QUEUE if readers[queue] else Kind.UNREAD_QUEUE,
                broker_name=queue.broker_name,
                topic=queue.topic,
                queue_ids=[queue.queue_id],
                clients=sorted(readers[queue]),
            )
    idle = sorted(client for number, (client, _) in enumerate(reports) if number not in busy)
    if is_right and idle and busy:
        detail = f"{len(reports)} members, {count} queues"
        yield Cause(kind=Kind.IDLE_MEMBERS, clients=idle, detail=detail)


def merged(causes: Iterable[Cause]) -> list[Cause]:
    """Join the causes that differ only in their queues; each keeps the message of its first one."""
    joined: dict[object, tuple[Cause, dict[int, None]]] = {}
    for cause in causes:
        broker_name = "" if cause.kind in HOLDUPS else cause.broker_name
        key = cause.kind, broker_name, cause.topic, tuple(cause.clients)
        first, queue_ids = joined.setdefault(key, (copy(cause), {}))
        first.blocks |= cause.blocks
        queue_ids.update(dict.fromkeys(cause.queue_ids))
    for first, queue_ids in joined.values():
        first.queue_ids = list(queue_ids)
    order = {kind.value: rank for rank, kind in enumerate(Kind)}
    firsts = (first for first, _ in joined.values())
    return sorted(firsts, key=lambda cause: (order.get(cause.kind, 0), cause.topic))
