"""Asks all leaders about consumer groups."""

from ledgermq.remoting.bodies.consumer import ConsumerConnection, GroupList
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.headers.client import ConsumerConnectionRequest, GroupRequest
from ledgermq.remoting.headers.topic import TopicRequest

from .session import Session


async def groups_of(session: Session, topic: str) -> list[str]:
    """Return the consumer groups that read a topic, or have read it (300)."""
    code, header = RequestCode.QUERY_TOPIC_CONSUME_BY_WHO, TopicRequest(topic=topic)
    answers = await session.ask_leaders(code, header)
    return sorted({g for a in answers.values() for g in GroupList.decode(a.body).group_list})


async def group_settings(session: Session, group: str) -> SubscriptionGroupConfig | None:
    """Return the group's settings (request 352); None if no broker responds.

    A broker without the group responds with the defaults, so prefer other settings.
    """
    code, header = RequestCode.GET_SUBSCRIPTIONGROUP_CONFIG, GroupRequest(group=group)
    answers = await session.ask_leaders(code, header)
    found = [SubscriptionGroupConfig.decode(answer.body) for answer in answers.values()]
    defaults = SubscriptionGroupConfig(group_name=group)
    changed = [settings for settings in found if settings != defaults]
    return next(iter([*changed, *found]), None)


async def connections_of(session: Session, group: str) -> list[ConsumerConnection]:
    """Return the group's connected consumers from each leader that has some (203)."""
    header = ConsumerConnectionRequest(consumer_group=group)
    answers = await session.ask_leaders(RequestCode.GET_CONSUMER_CONNECTION_LIST, header)
    return [ConsumerConnection.decode(answer.body) for answer in answers.values()]


async def is_broadcasting(session: Session, group: str) -> bool:
    """Whether a consumer group has connected members that keep their offsets themselves."""
    return any(c.message_model == "BROADCASTING" for c in await connections_of(session, group))


async def clustering_groups_of(session: Session, topic: str) -> list[str]:
    """Like `groups_of`, but only those whose offsets the brokers keep."""
    return [g for g in await groups_of(session, topic) if not await is_broadcasting(session, g)]
