"""A consumer group holds a topic after a single request, whatever happens to the node then."""

import pytest

from ledgermq.broker.retention.room.holds import Scope
from ledgermq.broker.state.hidden_rows import IN_USE, TOPIC_USE_ID
from tests.integration.broker.ha.test_replication import Pair, pair  # noqa: F401
from tests.integration.broker.health.test_backlog import Site, site  # noqa: F401
from tests.support import until
from tests.support.brokers import behind_its_commits
from tests.support.pops import pop_request
from tests.support.requests import heartbeat_request, pull_request

from .removals import SETTINGS
from .test_holders import backlog, commit
from .test_topic_uses import alone, held

# ruff: noqa: F811 (the fixtures)

three_nodes = pytest.mark.parametrize("site", [SETTINGS | {"nodes": 3}], indirect=True)


def first_request(how: str):
    return {
        "heartbeat": heartbeat_request("spark-1", "spark", "Orders", pops=False),
        "pull": pull_request("Orders", 0, consumer_group="spark"),
        "empty pop": pop_request(consumerGroup="spark", topic="Orders", exp="none"),
    }[how]


@alone
@pytest.mark.parametrize("how", ["heartbeat", "pull", "empty pop"])
async def test_a_leader_commits_a_first_use_before_it_responds(site: Site, how) -> None:
    app = await backlog(site)
    await site.admin.create_group("spark")
    await site.brokers.client.request(app.config.address, first_request(how), 60_000)
    assert app.metadata.offset("spark", "Orders", TOPIC_USE_ID) in IN_USE


@pytest.mark.thorough
@alone
async def test_a_leader_that_cannot_commit_still_serves_a_first_pull(site: Site) -> None:
    app = await backlog(site)
    await site.admin.create_group("spark")
    with behind_its_commits(app):
        reply = await site.brokers.client.request(app.config.address, first_request("pull"), 60_000)
        assert reply.body
        assert app.metadata.offset("spark", "Orders", TOPIC_USE_ID) is None
    await held(site, {"spark": 10, "Orders": 10})


@pytest.mark.thorough
@three_nodes
@pytest.mark.parametrize("subscribes", [False, True])
@pytest.mark.parametrize("returns", ["the leader", "a node with a shorter log"])
async def test_a_pull_without_a_leader_holds(site: Site, subscribes, returns) -> None:
    brokers, leader = site.brokers, await backlog(site, "mail")
    survivor, other = await brokers.followers()
    await brokers.crash(other.config.dleger_self_id)
    await commit(site, "mail", 7)
    await until(lambda: survivor.metadata.offset("mail", "Orders", 0) == 7)
    await brokers.crash(leader.config.dleger_self_id)
    for how in ["heartbeat"] * subscribes + ["pull"]:
        reply = await brokers.client.request(survivor.config.address, first_request(how), 60_000)
        assert reply.code == 0, reply.remark
    await brokers.start((leader if returns == "the leader" else other).config.dleger_self_id)
    await held(site, {"mail": 3, "spark": 3})


@pytest.mark.thorough
@pytest.mark.parametrize("is_promoted", [False, True])
async def test_a_pull_at_a_slave_holds(pair: Pair, is_promoted) -> None:
    await pair.start()
    await pair.master.create_topic("T")
    await pair.master.fill(3)
    await pair.master.commit(1)
    await pair.same()
    await pair.tables()
    await pair.master.stop()
    assert (await pair.slave.ask(pull_request("T", 0, consumer_group="spark"))).body
    await until(lambda: pair.slave.app.node.for_master)
    promotion = {"broker_role": "ASYNC_MASTER", "broker_id": 0} if is_promoted else {}
    await pair.slave.restart(**promotion)
    if not is_promoted:
        await pair.master.start()
    master = pair.slave if is_promoted else pair.master
    await until(lambda: "spark" in master.app.metadata.groups)
    await master.commit(3)

    async def holds() -> bool:
        found = (await master.app._find_unread(Scope())).holds
        return {group for hold in found for group in hold.groups} == {"spark"}

    await until(holds, what="the hold at the master")
