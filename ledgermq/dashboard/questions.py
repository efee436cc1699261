"""Requests to all leaders that several pages make."""

import asyncio

from ledgermq.admin.commands.connections import consumers_of
from ledgermq.client.admin.session import Session
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.consumer import ConsumerConnection
from ledgermq.remoting.bodies.registration import TopicConfig, TopicConfigSerializeWrapper
from ledgermq.remoting.bodies.route import TopicList
from ledgermq.remoting.bodies.stats import BrokerStatsData
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.broker import ViewBrokerStatsRequest
from ledgermq.remoting.headers.topic import TopicRequest


async def topic_settings(session: Session) -> dict[str, dict[str, TopicConfig]]:
    """Return broker name -> topic -> its settings there (21)."""
    found = {}
    for broker, answer in (await session.ask_leaders(RequestCode.GET_ALL_TOPIC_CONFIG)).items():
        found[broker] = TopicConfigSerializeWrapper.decode(answer.body).topic_config_table
        await asyncio.sleep(0)  # thousands of topics take some time
    return found


async def all_leaders(session: Session) -> dict[str, str]:
    """Return broker name -> leader's address; ask for it before a change of all groups.

    Raises:
        AdminError: a group has no leader.
    """
    return {
        name: address
        for cluster in (await session.cluster_info()).cluster_addr_table
        for name, address in (await session.leaders(cluster)).items()
    }


async def settings_of(session: Session, topic: str) -> dict[str, TopicConfig]:
    """Return a topic's settings by broker name (351).

    Raises:
        AdminError: no broker has the topic.
    """
    answers = await session.ask_leaders(
        RequestCode.GET_TOPIC_CONFIG, TopicRequest(topic=topic),
        leave_out={ResponseCode.TOPIC_NOT_EXIST},
    )  # fmt: skip
    if not answers:
        raise AdminError(f"no broker has the topic {topic}", "It may have been deleted")
    return {broker: TopicConfig.decode(answer.body) for broker, answer in answers.items()}


async def system_topics(session: Session) -> set[str]:
    """Return the topics that brokers use themselves (305)."""
    answers = await session.ask_leaders(RequestCode.GET_SYSTEM_TOPIC_LIST_FROM_BROKER)
    return {name for a in answers.values() for name in TopicList.decode(a.body).topic_list}


async def message_rate(session: Session, kind: str, name: str) -> tuple[float, int]:
    """Return messages per second, and in the last 24 hours (315).

    Args:
        session: of the dashboard.
        kind: TOPIC_PUT_NUMS or GROUP_GET_NUMS.
        name: a topic, or "topic@group".
    """
    answers = await session.ask_leaders(
        RequestCode.VIEW_BROKER_STATS_DATA,
        ViewBrokerStatsRequest(stats_name=kind, stats_key=name),
        leave_out={ResponseCode.SYSTEM_ERROR},  # no message yet
    )
    found = [BrokerStatsData.decode(answer.body) for answer in answers.values()]
    return sum(d.stats_minute.tps for d in found), sum(d.stats_day.sum for d in found)


async def connected(session: Session, group: str) -> ConsumerConnection | None:
    """Return the connected consumers of a group (203); None if there is none."""
    try:
        return await consumers_of(session, group)
    except AdminError:
        return None
