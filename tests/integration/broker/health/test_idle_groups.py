"""A survey skips an idle consumer group, and still notices each change."""

from unittest.mock import patch

import pytest

from ledgermq import Consumer, Reject, Retry
from ledgermq.broker.consumers.health.watch import ConsumerWatch
from tests.integration.admin.conftest import mqadmin
from tests.integration.broker.health.test_backlog import Site, site  # noqa: F401
from tests.integration.broker.health.test_outcomes import has_state
from tests.integration.broker.health.test_watch import finding
from tests.support import until
from tests.support.brokers import CLUSTER

# ruff: noqa: F811 (the fixture)


async def until_skipped(site: Site, group: str) -> ConsumerWatch:
    watch = (await site.brokers.leader()).requests.groups.watch

    async def is_skipped() -> bool:
        with patch.object(watch, "_measure", wraps=watch._measure) as measure:
            await watch._visit(group)
        return group in watch._tracks and all(c.args[0] != group for c in measure.call_args_list)

    await until(is_skipped, what=f"a survey that skips {group}")
    return watch


async def test_messages_offsets_and_settings(site: Site) -> None:
    await site.admin.create_group("stock")
    node = (await site.brokers.leader()).node

    async def lag_at(offset: int) -> int:
        await node.put_offsets({("stock", "Orders", 0): offset})
        async with watch._surveying:  # a running survey would store its older report afterwards
            await watch._visit("stock")
        return (await site.admin.health("stock")).lag

    await node.put_offsets({("stock", "Orders", 0): 0})
    watch = await until_skipped(site, "stock")
    await site.producer.send("Orders", "x")
    assert (await lag_at(0), await lag_at(1)) == (1, 0)
    await until_skipped(site, "stock")
    assert (await lag_at(0), await lag_at(1)) == (1, 0)
    await until_skipped(site, "stock")
    mute = f"updateSubGroup -n {site.where} -c {CLUSTER} -g stock --attributes +health.muted=true"
    assert (await mqadmin(*mute.split())).code == 0
    await has_state(site, "stock", "muted")


@pytest.mark.thorough
async def test_a_member_that_subscribes_differently(site: Site) -> None:
    await site.run("stock", lambda _: None)
    await until_skipped(site, "stock")
    async with Consumer("stock", {"Orders": "rare"}, site.where):
        await finding(site.admin, "stock", "different_subscriptions")


@pytest.mark.thorough
@pytest.mark.parametrize("outcome", [Reject("no"), Retry(delay=600)], ids=["dead", "delayed"])
async def test_failures_between_two_surveys(site: Site, outcome) -> None:
    await site.run("stock", lambda _: outcome)
    await until_skipped(site, "stock")
    leader = await site.brokers.leader()
    async with leader.requests.groups.watch._surveying:
        await site.producer.send_many("Orders", ["x"] * 12)
        await until(lambda: leader.node.query_offset("stock", "Orders", 0) == 12)
    await finding(site.admin, "stock", "failing_handler")
