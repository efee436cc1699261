"""Changes the broker groups and queues of a topic while the messages of each key stay in order.

The leaders run the steps that pause senders, so a caller may be interrupted at any time. See
docs/adr/0008.
"""

import asyncio
from collections.abc import Collection, Mapping

from ledgermq.base.clock import mono_ms
from ledgermq.client.errors import AdminError, ClientError
from ledgermq.client.routing.failure import Step, classify_outcome
from ledgermq.remoting.bodies.layout import (
    HoldList,
    LayoutChange,
    LayoutPlan,
    Phase,
    QueueEnds,
    TopicLayout,
    layout_text,
)
from ledgermq.remoting.bodies.registration import TopicConfig, retired_topic
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.base import Header
from ledgermq.remoting.headers.topic import ForgetBrokerRequest, TopicRequest

from .connections import clustering_groups_of
from .session import Session, TopicMissingError, Unreachable

# Longest wait for a leader, and for the leaders to finish a change.
_WAIT_MS = 30_000
_POLL_S = 0.05


async def change_layout(
    session: Session,
    topic: str,
    queues: Mapping[str, int],
    *,
    is_strict: bool,
    other_ends: QueueEnds | None = None,
    always_cut: bool = False,
) -> TopicLayout:
    """Give a topic new write queues, and return once they accept sends. It can be repeated.

    Args:
        topic: it must exist at each group in `queues`; create it with 0 write queues.
        queues: the write queues by broker name, for every ledgermq group that has the topic; 0 at
            a group that only drains. Read queues are raised if necessary, and never lowered.
        is_strict: reject the sends of Java, Go and C++ clients until they have the new route.
        other_ends: the final queue ends of brokers that take no part, such as Java's.
        always_cut: make a cut even if the write queues stay the same.

    Raises:
        AdminError: a group has no leader or rejects the change. Its leaders finish a change that
            has begun as soon as all of them can.
    """
    for name in queues:
        await _published(session, topic, name)
    groups = await clustering_groups_of(session, topic)
    plan = LayoutPlan(topic=topic, queues=dict(queues), consumer_groups=groups)
    known = [await _call(session, n, RequestCode.PREPARE_LAYOUT, plan.encode()) for n in queues]
    layouts = [TopicLayout.decode(body) for body in known]
    last = max(layouts, key=lambda layout: layout.number)
    present = await _write_queues(session, topic, queues)
    if present == queues and not other_ends and not always_cut:
        # A group whose layout lacks another one accepts its keys while that is down.
        used = {name for name, count in queues.items() if count}
        if len(used) == 1 or all(one.queues.get(name) for one in layouts for name in used):
            return last
        is_strict = False  # no route changes
    change = LayoutChange(
        topic=topic,
        number=last.number + 1,
        queues=dict(queues),
        is_strict=is_strict,
        ends=other_ends or {},
    )
    # Concurrent callers start at the same group, which accepts only one of their changes.
    first = min(queues, key=lambda name: (not present[name], name))
    await _call(session, first, RequestCode.CHANGE_LAYOUT, change.encode())
    return [await _published(session, topic, name) for name in sorted(queues)][-1]


async def first_layout(session: Session, queues: Mapping[str, int]) -> str | None:
    """Return the `CreateTopicRequest.layout` of a topic with these writable queues by broker name.

    Retired groups are left out: they accept no sends, and may stop at any time.
    """
    used = {name: count for name, count in queues.items() if count}
    if len(queues) == 1:
        return None
    if not used:  # closing a lite topic at all its groups moves no name
        return ";".join(f"{name}:0" for name in queues)
    for name in list(used):
        try:
            await session.route(retired_topic(name))
        except TopicMissingError:
            continue
        except ClientError:  # the leaders find the layout themselves
            return None
        del used[name]
    return layout_text(used)


async def layout_at(session: Session, topic: str, broker_name: str) -> TopicLayout:
    """Return a topic's layout at one group; its number is 0 if the layout has never changed."""
    question = LayoutChange(topic=topic).encode()
    return TopicLayout.decode(
        await _call(session, broker_name, RequestCode.CHANGE_LAYOUT, question)
    )


async def holds_at(session: Session, topic: str, broker_name: str) -> HoldList:
    """Return the ordered consumer groups of a topic at one group, and for what they wait."""
    code, header = RequestCode.GET_HOLDS, TopicRequest(topic=topic)
    return HoldList.decode(await _call(session, broker_name, code, header=header))


async def forget_broker(session: Session, topic: str, retired: str, at: Collection[str]) -> None:
    """Make the groups `at` stop waiting for the broker `retired`, which may already be down."""
    header = ForgetBrokerRequest(topic=topic, broker_name=retired)
    for name in at:
        await _call(session, name, RequestCode.FORGET_BROKER, header=header)


async def _write_queues(session: Session, topic: str, names: Collection[str]) -> dict[str, int]:
    code, header = RequestCode.GET_TOPIC_CONFIG, TopicRequest(topic=topic)
    configs = {n: TopicConfig.decode(await _call(session, n, code, header=header)) for n in names}
    return {name: config.write_queue_nums for name, config in configs.items()}


async def _published(session: Session, topic: str, broker_name: str) -> TopicLayout:
    """Wait until the last change at a group is published."""
    deadline_ms = mono_ms() + _WAIT_MS
    while (layout := await layout_at(session, topic, broker_name)).phase < Phase.PUBLISHED:
        if mono_ms() >= deadline_ms:
            raise AdminError(
                f"the layout change of topic {topic} is not finished at {broker_name}, and sends"
                " with a key wait for it",
                f"The leaders finish it as soon as each of {', '.join(sorted(layout.queues))} has"
                f" one; the log of {broker_name} names the cause.",
            )
        await asyncio.sleep(_POLL_S)
    return layout


async def _call(
    session: Session, broker_name: str, code: int, body: bytes = b"", header: Header | None = None
) -> bytes:
    """Return the response body of a group's leader; repeat the request during a failover."""
    deadline_ms, problem = mono_ms() + _WAIT_MS, "it is not registered with a leader"
    while mono_ms() < deadline_ms:
        if (group := await session.broker_group(broker_name)) and (address := group.leader):
            try:
                answer = await session.ask_broker(address, code, header, body)
            except Unreachable as e:
                problem = str(e)
            else:
                failure = classify_outcome(address, answer)
                if failure is None:
                    return answer.body
                problem = answer.remark or f"code {answer.code}"
                if failure.step is not Step.FOLLOW_LEADER:
                    raise _rejection(broker_name, answer.code, problem)
        await asyncio.sleep(_POLL_S)
    raise AdminError(
        f"the broker group {broker_name} does not respond: {problem}",
        f"See which brokers run: mqadmin clusterList -n {session.name_server}",
    )


def _rejection(broker_name: str, code: int, remark: str) -> AdminError:
    if code == ResponseCode.REQUEST_CODE_NOT_SUPPORTED:
        return AdminError(
            f"the broker group {broker_name} does not support layout changes",
            "Only ledgermq's brokers do: migrate that broker group first.",
        )
    return AdminError(
        f"the broker group {broker_name} refused: {remark}", "Remove the cause and repeat this."
    )
