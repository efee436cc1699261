"""The workload of a dashboard that nobody views."""

import asyncio
from unittest.mock import patch

from ledgermq.client.admin import groups, topics
from ledgermq.client.admin.session import Session
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig, SubscriptionGroupList
from ledgermq.remoting.bodies.registration import TopicConfig, TopicConfigList

from .paths import Path, Site

_GROUPS, _QUEUES = 1000, 8
# One period of the dashboard's charts, and the time in which a leader surveys all groups.
_SAMPLE_S, _SURVEY_S = 10, 12


async def _add_groups(site: Site, names: list[str]) -> None:
    """Create consumer groups without members; each has a topic with offsets, and a retry topic."""
    async with Session([site.names]) as session:
        (leader,) = (await session.leaders()).values()
        configs = [
            TopicConfig(topic_name=prefix + name, read_queue_nums=count, write_queue_nums=count)
            for name in names
            for prefix, count in (("", _QUEUES), ("%RETRY%", 1))
        ]
        await topics.put_topics(session, leader, TopicConfigList(topic_config_list=configs))
        listed = [SubscriptionGroupConfig(group_name=name) for name in names]
        await groups.put_groups(session, leader, SubscriptionGroupList(group_config_list=listed))
        await asyncio.gather(
            *(groups.put_offset(session, leader, n, n, q, 0) for n in names for q in range(_QUEUES))
        )
    await asyncio.sleep(_SURVEY_S)


async def dashboard_idle(site: Site, name: str) -> None:
    """A second with 1,000 consumer groups; it also prints the dashboard's requests."""
    from ledgermq.dashboard.server import Dashboard, Settings  # noqa: PLC0415 (an extra)

    await _add_groups(site, [f"idle{number:04}" for number in range(site.scaled(_GROUPS))])
    requests, request = 0, Session._request

    def counted(*arguments: object) -> object:
        nonlocal requests
        requests += 1
        return request(*arguments)  # type: ignore[arg-type]

    async with Dashboard(Settings(site.names, port=0)):
        await asyncio.sleep(_SAMPLE_S / 2)
        with patch.object(Session, "_request", counted):
            await site.count(name, _SAMPLE_S, asyncio.sleep(_SAMPLE_S))
    if not site.world.is_warm_up:
        print(f"{name}: {requests / _SAMPLE_S:.1f} requests a second", flush=True)


OF_GROUP: dict[str, Path] = {"dashboard_idle": dashboard_idle}
