"""A deletion of counted messages destroys no message that has arrived since the count."""

import asyncio

import pytest

from ledgermq import AdminError
from ledgermq.base.errors import PeerError
from ledgermq.client.admin.topics import delete_topic
from tests.integration.broker.health.test_backlog import Site, site  # noqa: F401
from tests.support import until
from tests.support.brokers import behind_its_commits

# ruff: noqa: F811 (the fixture)


async def test_a_message_that_was_not_counted_prevents_the_deletion(site: Site) -> None:
    app, session = await site.brokers.leader(), site.admin._session
    cluster = app.config.broker_cluster_name
    leaders = await session.leaders(cluster)

    async def delete(counted: int) -> None:
        await delete_topic(
            session, "Orders", cluster, leaders, counted=dict.fromkeys(leaders, counted)
        )

    await site.producer.send_many("Orders", ["x"] * 2)
    with behind_its_commits(app):
        late = asyncio.create_task(site.producer.send("Orders", "late"))
        await until(lambda: app.node.pending.next_offset(("Orders", 0)) == 3)
        with pytest.raises(PeerError, match="has got messages"):
            await app.requests.groups.delete_topic("Orders", 2)
    await late
    with pytest.raises(AdminError, match="has got messages since they were counted"):
        await delete(2)
    assert app.reader.message_count("Orders") == 3
    await delete(3)
    assert "Orders" not in app.metadata.topics
