"""The leader's reports about consumer groups, with a short `consumerStuckTimeMs`."""

import asyncio
from contextlib import AsyncExitStack, suppress
from functools import partial

import aiohttp
import pytest

from ledgermq import Admin, ClientError, Consumer, Producer, PullConsumer, Rule, SimpleConsumer
from ledgermq.base import budget
from ledgermq.base.clock import wall_ms
from ledgermq.broker.requests.serving import HANDLERS
from ledgermq.dashboard.server import Dashboard, Settings
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.codes import RequestCode
from tests.integration.admin.conftest import mqadmin
from tests.integration.broker.app.test_metrics import scrape
from tests.integration.dashboard.test_server import page_with, text_of
from tests.support import free_ports, until
from tests.support.brokers import ALONE, Brokers
from tests.support.users import ROOT, SHOP, WITH_USERS

QUICK = {"consumer_stuck_ms": 450, "name_servers": 1}
MARKUP = "<b>\x1b[2J"


async def wait_for_database(_message) -> None:
    await asyncio.Event().wait()


async def hanging(stack: AsyncExitStack, where: str, group: str, **options) -> None:
    consumer = Consumer(group, "Orders", where, start="earliest", drain_timeout=0.01, **options)
    await stack.enter_async_context(consumer)
    stack.callback(asyncio.create_task(consumer.run(wait_for_database)).cancel)


async def finding(admin: Admin, group: str, kind: str):
    async def found():
        return next((f for f in (await admin.health(group)).findings if f.kind == kind), None)

    return await until(found, what=f"the finding {kind} of {group}")


async def test_four_views_name_the_message_that_blocks_a_queue(tmp_path) -> None:
    [port] = free_ports(1)
    how = {"metrics_exporter_type": "PROM", "metrics_prom_exporter_port": port}
    async with Brokers(tmp_path, **QUICK, **ALONE, **how) as group, AsyncExitStack() as stack:
        where = await group.name_server()
        await group.create_topic("Orders")
        admin = await stack.enter_async_context(Admin(where))
        async with Producer("shop", where) as producer:
            sent = await producer.send("Orders", "1", keys=MARKUP)
        await admin.create_group("mail")
        await admin.reset("mail", "Orders", "earliest")
        await finding(admin, "mail", "no_members")
        await hanging(stack, where, "mail")
        assert "no_members" not in [found.kind for found in (await admin.health("mail")).findings]

        found = await finding(admin, "mail", "blocking_message")
        [member] = await admin.members("mail")
        assert (found.message_id, found.keys) == (sent.msg_id, MARKUP)
        assert found.clients == (member.client_id,)
        assert "in wait_for_database" in found.stack.splitlines()[0]
        assert (await admin.health_of_all())["mail"].state == "stuck"

        done = await mqadmin("doctor", "-n", where)
        assert done.code == 1
        for text in ("the group mail is stuck on Orders", sent.msg_id, "in wait_for_database"):
            assert text in done.out
        assert "\x1b" not in done.out

        async with (
            Dashboard(Settings(where, port=0)) as dashboard,
            aiohttp.ClientSession() as browser,
        ):
            assert ">Stuck<" in await page_with(browser, f"{dashboard.url}/consumers", "blocks its")
            await page_with(browser, dashboard.url, "Consumer groups with a problem: mail.")
            url = f"{dashboard.url}/consumer?group=mail"
            assert sent.msg_id in await page_with(browser, url, "wait_for_database")
            assert MARKUP not in await text_of(browser, url)

        [(labels, _)] = (await scrape(port))["ledgermq_consumer_group_state"]
        assert (labels["state"], labels["cause"]) == ("stuck", "blocking_message")

        await admin.reset("mail", "Orders", "latest")

        async def is_healthy() -> bool:
            health = await admin.health("mail")
            return (health.state, health.findings) == ("keeping_up", ())

        await until(is_healthy, what="the end of the finding")


async def test_members_that_end_again_and_again_on_a_message(tmp_path) -> None:
    async with Brokers(tmp_path, **QUICK, **ALONE) as group:
        where = await group.name_server()
        await group.create_topic("Orders")
        await group.send("Orders")
        async with Admin(where) as admin:

            async def crashes():
                async with AsyncExitStack() as stack:
                    await hanging(stack, where, "mail")
                    await admin.health("mail")
                health = await admin.health("mail")
                return health if health.findings and not health.members else None

            health = await until(crashes, what="the finding")
            [found] = health.findings
            assert (health.state, found.kind, found.offset) == ("stuck", "crash_loop", 0)
            await finding(admin, "mail", "no_members")


async def test_doctor_says_what_it_cannot_judge(tmp_path) -> None:
    async with Brokers(tmp_path, name_servers=1, **ALONE) as group:
        where = await group.name_server()
        await group.create_topic("Orders")
        await group.send("Orders")
        async with Admin(where) as admin:
            await admin.create_group("mail")
            await admin.reset("mail", "Orders", "earliest")
        doctor = partial(mqadmin, "doctor", "-n", where, "-g")
        assert "no cause is known yet" in (await doctor("mail")).out
        assert "is its name right?" in (await doctor("mial")).err
        assert "not a valid group name" in (await doctor("*")).err


async def test_lag_times_are_right_directly_after_a_failover(tmp_path) -> None:
    async with Brokers(tmp_path, nodes=3, name_servers=1) as group, AsyncExitStack() as stack:
        where = await group.name_server()
        await group.create_topic("Orders")
        before_ms = wall_ms()
        await group.send("Orders")
        after_ms = wall_ms()
        popping = SimpleConsumer("jobs", "Orders", where, start="earliest")
        await stack.enter_async_context(popping)
        await until(popping.receive)
        old = await group.leader()
        await old.node.create_group(SubscriptionGroupConfig(group_name="mail"))
        await old.node.put_offsets({("mail", "Orders", 0): 0})

        leader = await group.hand_over(old)
        least_ms = wall_ms() - after_ms
        found = {
            (metric.name, labels["consumer_group"]): (labels, value)
            for metric in (await leader._metrics._collect()).metrics
            if metric.name.startswith("rocketmq_consumer_") and "latency" in metric.name
            for labels, value in metric.samples
        }

        lag, queueing = (f"rocketmq_consumer_{kind}_latency" for kind in ("lag", "queueing"))
        for unit in ("", "_milliseconds"):
            for name, reader in ((lag, "mail"), (lag, "jobs"), (queueing, "mail")):
                assert least_ms - 5 <= found[name + unit, reader][1] <= wall_ms() - before_ms + 5
            assert found[queueing + unit, "jobs"] == (
                {"topic": "Orders", "consumer_group": "jobs"}
                | {"is_retry": "false", "is_system": "false"},
                0,
            )


async def test_rejected_consumers_are_named_and_users_see_only_what_they_may(
    tmp_path, monkeypatch
) -> None:
    async with (
        Brokers(tmp_path, **QUICK, **ALONE, **WITH_USERS) as group,
        AsyncExitStack() as stack,
    ):
        where = await group.name_server()
        as_root = {"access_key": ROOT.access_key, "secret_key": ROOT.secret_key}
        as_shop = {"access_key": SHOP.access_key, "secret_key": SHOP.secret_key}
        root = await stack.enter_async_context(Admin(where, **as_root))
        shop = await stack.enter_async_context(Admin(where, **as_shop))
        await root.create_topic("Orders", queues=1)
        await root.create_user(SHOP.access_key, SHOP.secret_key)
        await root.set_rules("shop", [Rule("Group:mail*", ["Get"])])
        async with Producer("shop", where, **as_root) as producer:
            await producer.send("Orders", "1", keys="secret")
        await hanging(stack, where, "mail", **as_root)

        async def rejected():
            with suppress(ClientError):
                async with PullConsumer("mailer", "Orders", where, timeout=0.2, **as_shop):
                    pass
            return (await root.health("mailer")).findings

        [denied] = await until(rejected, what="the finding about rights")
        assert (denied.kind, "User:shop" in denied.evidence) == ("missing_rights", True)
        assert "User:shop" not in (await finding(shop, "mailer", "missing_rights")).evidence
        assert (await finding(root, "mail", "blocking_message")).keys == "secret"
        hidden = await finding(shop, "mail", "blocking_message")
        assert (hidden.message_id, hidden.keys, hidden.offset) == ("", "", 0)
        monkeypatch.setenv("LEDGERMQ_ACCESS_KEY", SHOP.access_key)
        monkeypatch.setenv("LEDGERMQ_SECRET_KEY", SHOP.secret_key)
        assert "too few rights" in (await mqadmin("doctor", "-n", where, "-g", "mail")).out
        await root.set_rules("shop", [Rule("Cluster:*", ["Get"])])
        done = await mqadmin("doctor", "-n", where)
        assert (done.code, "1. the consumer groups were not checked" in done.out) == (1, True)
        for forbidden in (shop.health_of_all, partial(shop.health, "other")):
            with pytest.raises(ClientError, match="no permission"):
                await forbidden()


async def test_tools_compare_the_members_at_a_broker_without_reports(tmp_path, monkeypatch) -> None:
    monkeypatch.delitem(HANDLERS, RequestCode.GET_GROUP_REPORTS)
    async with Brokers(tmp_path, **QUICK, **ALONE) as group:
        where = await group.name_server()
        await group.create_topic("Orders", 2)
        async with (
            Admin(where) as admin,
            Consumer("stock", {"Orders": "paid"}, where),
            Consumer("stock", {"Orders": "sent"}, where),
        ):
            await finding(admin, "stock", "different_subscriptions")
            assert (await admin.health("stock")).state == "unknown"
            assert (await admin.health("nobody")).state == "without_members"
            assert "subscribe differently" in (await mqadmin("doctor", "-n", where)).out


@pytest.mark.parametrize("groups", [100, 400])
async def test_a_step_of_a_survey_does_not_grow_with_the_groups(
    tmp_path, monkeypatch, groups
) -> None:
    async with Brokers(tmp_path, **ALONE) as group:
        leader = await group.leader()
        await group.create_topic("Orders", 8)
        names = [f"g{number}" for number in range(groups)]
        create = leader.node.create_group
        await asyncio.gather(*(create(SubscriptionGroupConfig(group_name=n)) for n in names))
        await leader.node.put_offsets({(n, "Orders", q): 0 for n in names for q in range(8)})
        await group.send("Orders")
        popped = leader.delivery.popped
        query, steps = popped.unfinished, [0]  # it is asked for every queue

        def counted(*place):
            if not steps[-1]:
                asyncio.get_running_loop().call_soon(steps.append, 0)
            steps[-1] += 1
            return query(*place)

        monkeypatch.setattr(popped, "unfinished", counted)
        monkeypatch.setattr(budget, "_ITERATION_MS", 0)
        reports = await leader.requests.groups.watch.reports()

        assert [report.lag for report in reports.values()] == [1] * groups
        assert sum(steps) >= 8 * groups
        assert max(steps) <= 50
