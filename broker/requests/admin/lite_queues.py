"""Refuses a change of a lite topic's queues or broker groups while messages are unfinished.

Tools change one broker group after the other. Each leader checks all groups, so the first one
refuses. A deletion needs no check: it moves only the names whose messages it deletes.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress

from ledgermq.base.errors import PeerError
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.state import layouts
from ledgermq.remoting.bodies.lite import ANY_GROUP, UNFINISHED_FOR, reorder_problem
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.bodies.stats import TopicStatsTable
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from ledgermq.remoting.headers.topic import TopicRequest
from ledgermq.remoting.names import PERM_WRITE


async def check_queues(
    broker: RequestContext, topic: TopicConfig, planned: Mapping[str, int]
) -> None:
    """Reject new settings with which a name's next messages could overtake unfinished ones.

    Args:
        topic: at a new broker group it may lack the type, which only the other groups know.
        planned: the write queues of all groups that get these settings, if the request has them.
    """
    name, known = topic.topic_name, broker.metadata.topics.get(topic.topic_name)
    if not layouts.has_keys(topic) or (known and known.is_restoring):
        return
    is_resized = known is not None and known.write_queue_nums != topic.write_queue_nums
    is_changed = is_resized or _writable(known) != _writable(topic)
    if not (is_changed or (topic.is_lite and planned)):
        return
    others, failures = await _other_groups(broker, known or topic)
    if not any(one.is_lite for one in (topic, *others.values())):
        return
    is_planned = any(
        count != _writable(others.get(other))
        for other, count in planned.items()
        if other != broker.config.broker_name and other not in failures
    )
    # Closing or opening a topic's only group moves no name.
    if not (is_resized or is_planned or (is_changed and (others or failures))):
        return
    if failures:
        other = min(failures)
        raise PeerError(
            ResponseCode.INVALID_PARAMETER,
            f"{other} may have unfinished messages of the lite topic {name}: {failures[other]}."
            " Change the topic's queues when that broker group responds",
        )
    groups = await asyncio.gather(*(_unfinished_at(broker, other, name) for other in others))
    if group := (known and unfinished_for(broker, known)) or max(groups, default=""):
        raise PeerError(ResponseCode.INVALID_PARAMETER, ". ".join(reorder_problem(name, group)))


def _writable(topic: TopicConfig | None) -> int:
    return topic.write_queue_nums if topic and topic.perm & PERM_WRITE else 0


async def _other_groups(
    broker: RequestContext, topic: TopicConfig
) -> tuple[dict[str, TopicConfig], dict[str, str]]:
    """Return a topic's settings at its other broker groups, and the errors of those that fail."""
    others, names = broker.layouts.others, set(layouts.layout_of(topic).queues)
    with suppress(PeerError):  # a new topic has no route
        route = await others.route(topic.topic_name)
        names.update((one.broker_name for one in route.queue_datas), route.lmq_absent or ())
    found: dict[str, TopicConfig] = {}
    failures: dict[str, str] = {}

    async def ask(name: str) -> None:
        ext = TopicRequest(topic=topic.topic_name).to_ext()
        try:
            answer = await others.ask(name, request(RequestCode.GET_TOPIC_CONFIG, ext))
            found[name] = TopicConfig.decode(answer.body)
        except PeerError as e:
            if e.code != ResponseCode.TOPIC_NOT_EXIST:
                failures[name] = e.remark

    await asyncio.gather(*map(ask, names - {broker.config.broker_name}))
    return found, failures


async def _unfinished_at(broker: RequestContext, other: str, topic: str) -> str:
    """Return `unfinished_for` of another group; at a leader of 0.4.0, every message counts."""
    command = request(RequestCode.GET_TOPIC_STATS_INFO, TopicRequest(topic=topic).to_ext())
    answer = await broker.layouts.others.ask(other, command)
    if (group := answer.field(UNFINISHED_FOR)) is not None:
        return group
    queues = TopicStatsTable.decode(answer.body).offset_table.values()
    return ANY_GROUP if any(one.max_offset > one.min_offset for one in queues) else ""


def unfinished_for(broker: RequestContext, topic: TopicConfig) -> str:
    """Return the value of `UNFINISHED_FOR`."""
    name, reader = topic.topic_name, broker.reader
    ids = range(max(topic.read_queue_nums, topic.write_queue_nums))
    ends = {
        i: end
        for i in ids
        if (end := reader.max_offset(name, i)) > reader.known_first_offset(name, i)
    }
    found = ANY_GROUP if ends else ""
    for group, settings in broker.metadata.groups.items() if ends else ():
        if not (settings.consume_message_orderly or settings.attributes):
            continue
        if (offsets := broker.node.query_offsets(group, name)) or settings.lite_topic == name:
            if any(offsets.get(queue_id, 0) < end for queue_id, end in ends.items()):
                return group
            found = ""
    return found
