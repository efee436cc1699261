"""A consumer group holds each topic that it has used, until it commits or an operator ends that."""

import pytest

from ledgermq import AdminError, PullConsumer, SimpleConsumer
from ledgermq.broker.state.hidden_rows import READ_BEFORE_IDS, TOPIC_USE_ID, TopicUse
from ledgermq.client.admin.groups import groups_of
from ledgermq.remoting.names import POP_GROUP
from tests.integration.admin.conftest import mqadmin
from tests.integration.broker.health.test_backlog import Site, site  # noqa: F401
from tests.integration.broker.health.test_watch import finding
from tests.support import until
from tests.support.brokers import ALONE
from tests.support.pops import pop_request
from tests.support.requests import heartbeat_request, pull_request, send_request, topic_request

from .removals import SETTINGS, ask
from .test_holders import backlog, commit, holders, left_after_removal, restart

# ruff: noqa: F811 (the fixture)

alone = pytest.mark.parametrize("site", [ALONE | SETTINGS], indirect=True)


async def held(site: Site, expected: dict[str, int]) -> None:
    async def is_held() -> bool:
        return await holders(site) == expected

    await until(is_held, what=f"the holds {expected}")


async def subscribe(
    site: Site, group: str, consume_type: str, model: str = "CLUSTERING", topic: str = "Orders"
) -> None:
    command = heartbeat_request(f"{group}-1", group, topic, pops=False)
    command.body = command.body.replace(b"CONSUME_PASSIVELY", consume_type.encode())
    command.body = command.body.replace(b"CLUSTERING", model.encode())
    await ask(site.brokers, command)


async def pull(site: Site, group: str, offset: int, queue_id: int = 0) -> None:
    command = pull_request("Orders", offset, consumer_group=group, queue_id=queue_id)
    await ask(site.brokers, command, None)


# --- a use begins ---------------------------------------------------------------------------------


@alone
@pytest.mark.parametrize("start", [None, "earliest", "latest", 1])
async def test_a_poller_holds_what_it_has_polled_until_it_commits(site: Site, start) -> None:
    async with PullConsumer("export", "Orders", site.where, start=start) as exporter:
        assert not await exporter.poll(timeout=0)
        await backlog(site, "mail")
        await commit(site, "mail", 10)
        assert await exporter.poll(timeout=5)
        assert await left_after_removal(site) == 10
    await restart(site)
    assert await holders(site) == {"export": 10}
    await commit(site, "export", 4)
    assert await left_after_removal(site) == 6


@alone
@pytest.mark.parametrize("how", ["a subscription", "a pull"])
async def test_a_classic_poller_holds_what_others_had_not_read_at_its_start(site, how) -> None:
    await backlog(site, "mail")
    await commit(site, "mail", 7)
    await (
        pull(site, "spark", 0) if how == "a pull" else subscribe(site, "spark", "CONSUME_ACTIVELY")
    )
    await held(site, {"mail": 3, "spark": 3})
    await commit(site, "mail", 10)
    await restart(site)
    assert await holders(site) == {"spark": 3}


@pytest.mark.parametrize("site", [SETTINGS | {"nodes": 3}], indirect=True)
async def test_a_pull_at_a_follower_holds(site: Site) -> None:
    leader = await backlog(site, "mail")
    await commit(site, "mail", 7)
    await until(lambda: all(a.reader.message_count("Orders") for a in site.brokers.apps.values()))
    follower = next(app for app in site.brokers.apps.values() if app is not leader)
    command = pull_request("Orders", 0, consumer_group="spark")
    reply = await site.brokers.client.request(follower.config.address, command, 60_000)
    assert reply.code == 0, reply.remark
    await held(site, {"mail": 3, "spark": 3})


@pytest.mark.parametrize("site", [ALONE | {"offset_flush_interval_ms": 60_000}], indirect=True)
async def test_a_new_use_does_not_wait_for_the_offsets(site: Site) -> None:
    await subscribe(site, "spark", "CONSUME_ACTIVELY")
    metadata = (await site.brokers.leader()).metadata
    await until(lambda: metadata.offset("spark", "Orders", TOPIC_USE_ID), timeout_s=20)


@alone
async def test_a_subscription_holds_a_topic_that_is_created_later(site: Site) -> None:
    command = heartbeat_request("audit-1", "audit", "Later", pops=False)
    await ask(site.brokers, command)
    await site.brokers.create_topic("Later")
    await restart(site)
    await site.brokers.send("Later")
    assert await holders(site) == {"audit": 1, "Later": 1}


@alone
async def test_a_poller_holds_its_rare_tag_far_behind_its_commit(site: Site) -> None:
    await site.admin.mark_topic_read("Orders")
    async with PullConsumer("errors", {"Orders": "error"}, site.where, start="earliest") as poller:
        assert not await poller.poll(timeout=0)
        for _ in range(4):
            await site.producer.send_many("Orders", ["x"] * 500, tag="info")
        await site.producer.send("Orders", "x", tag="error")
        await site.producer.send("Orders", "x", tag="info")
        assert len(await poller.poll(timeout=20)) == 1
        assert [await holders(site), await holders(site)] == [{"errors": 2}] * 2


@alone
@pytest.mark.parametrize("group", ["left", "new"])
async def test_a_tool_that_reads_as_a_group_starts_no_hold(site: Site, group) -> None:
    await backlog(site, "mail", "left")
    await commit(site, "mail", 10)
    await site.admin.leave_topic("left", "Orders")
    printed = await mqadmin("consumeMessage", "-n", site.where, "-t", "Orders", "-g", group)
    assert len(printed.lines) == 10
    await site.brokers.send("Orders")
    assert await holders(site) == {"mail": 1}


@alone
async def test_a_broadcaster_holds_nothing_although_its_pull_came_first(site: Site) -> None:
    await backlog(site)
    await pull(site, "cache", 0)
    await held(site, {"cache": 10, "Orders": 10})
    await subscribe(site, "cache", "CONSUME_PASSIVELY", "BROADCASTING")
    await pull(site, "cache", 5)
    await restart(site)
    assert await holders(site) == {}


@alone
@pytest.mark.parametrize(("start", "count"), [(None, 10), ("latest", 0)])
async def test_a_run_without_a_poll_chooses_no_start(site: Site, start, count) -> None:
    app = await backlog(site)
    sent_ms = app.engine.wall_ms()
    await until(lambda: app.engine.wall_ms() > sent_ms)
    async with PullConsumer("audit", "Orders", site.where):
        pass
    await site.brokers.send("Orders")
    async with PullConsumer("audit", "Orders", site.where, start=start) as consumer:
        assert (await consumer.poll(timeout=20))[0].queue_offset == 10 - count


# --- a dropped topic ------------------------------------------------------------------------------


@alone
async def test_a_dropped_topic_is_held_and_shown_until_the_group_leaves_it(site: Site) -> None:
    await backlog(site, "mail")
    await commit(site, "mail", 4)
    await site.brokers.create_topic("Refunds")
    async with SimpleConsumer("mail", "Refunds", site.where):
        await site.all_show("mail", 6)
        note = await finding(site.admin, "mail", "dropped_topic")
        name = (await site.brokers.leader()).config.broker_name
        assert note.evidence == f"it has 6 unread messages there; broker group {name}"
        assert (await site.admin.health("mail")).state == "keeping_up"
        assert await left_after_removal(site) == 6
        command = note.repair.rpartition("mqadmin ")[2]
        assert f"mqadmin {command}" in (await mqadmin("doctor", "-n", site.where)).out
        assert "6 unfinished messages" in (await mqadmin(*command.split(), "-n", site.where)).err
        assert not (await site.admin.health("mail")).findings
        await site.all_show("mail", 0)
    await restart(site)
    await (await site.brokers.leader()).registrar.announce("Orders")
    assert await site.admin.lag("mail", "Orders") == []
    assert await groups_of(site.admin._session, "Orders") == []
    assert await left_after_removal(site) == 0


@alone
@pytest.mark.parametrize("how", ["subscribes", "pulls", "pops"])
async def test_a_group_that_returns_to_a_topic_holds_from_its_offset(site: Site, how) -> None:
    await backlog(site, "mail")
    await commit(site, "mail", 4)
    await site.admin.leave_topic("mail", "Orders")
    assert await holders(site) == {}
    if how == "pops":
        await ask(site.brokers, pop_request(consumerGroup="mail", topic="Orders"))
    else:
        await (pull(site, "mail", 8) if how == "pulls" else subscribe(site, "mail", "CONSUME_POP"))
    assert await holders(site) == {"mail": 6}


@alone
async def test_a_topic_is_not_left_by_mistake(site: Site) -> None:
    await backlog(site, "kept")
    await site.popping("mail")
    await ask(site.brokers, topic_request("Orders", 1, attributes="+keep.unread.for=kept"))
    causes = {"mail": "still subscribes", "kept": "keep.unread.for", "mial": "has never used"}
    for group, cause in causes.items():
        with pytest.raises(AdminError, match=cause):
            await site.admin.leave_topic(group, "Orders")
    assert await holders(site) == {"mail": 10, "kept": 10, "Orders": 10}


@alone
async def test_the_report_of_a_loss_names_the_command_that_ends_it(site: Site) -> None:
    await backlog(site, "mail")
    await commit(site, "mail", 10)
    await site.admin.reset("mail", "Orders", "earliest")
    assert await left_after_removal(site) == 0
    report = await finding(site.admin, "mail", "removed_messages")
    command = report.repair.rpartition("mqadmin ")[2]
    assert (await mqadmin(*command.split(), "-n", site.where)).code == 0
    assert not (await site.admin.health("mail")).findings


# --- stores of 0.10.0 -----------------------------------------------------------------------------


@alone
async def test_the_first_pull_of_a_former_poller_counts_as_read_once(site: Site) -> None:
    await ask(site.brokers, topic_request("Orders", 3))
    for queue_id in (0, 1, 2) * 10:
        await ask(site.brokers, send_request("Orders", queue_id=queue_id))
    await site.admin.create_group("export")
    await commit(site, "export", 1)
    app = await site.brokers.leader()
    await app.node.put_offsets({("export", "Orders", TOPIC_USE_ID): int(TopicUse.POLLS)})
    assert await holders(site) == {"export": 29}, "a stopped poller has held from its commit"
    await subscribe(site, "export", "CONSUME_ACTIVELY")
    await pull(site, "export", 8)
    await pull(site, "export", 5, queue_id=1)
    assert await holders(site) == {"export": 2 + 5}, "it has never read the third queue"
    await pull(site, "export", 10)
    await restart(site)
    await pull(site, "export", 10, queue_id=1)
    await ask(site.brokers, send_request("Orders", queue_id=2))
    assert await holders(site) == {"export": 2 + 5 + 1}


@alone
@pytest.mark.parametrize(
    ("consume_type", "is_former", "count"),
    [("CONSUME_ACTIVELY", True, 2), ("CONSUME_ACTIVELY", False, 9), ("CONSUME_PASSIVELY", True, 9)],
)
async def test_a_former_poller_without_a_subscription_has_no_mark(
    site: Site, consume_type, is_former, count
) -> None:
    app = await backlog(site)
    await site.admin.create_group("flink")
    if is_former:
        await app.node.put_offsets({("flink", "Orders", 0): 1})
    else:
        await commit(site, "flink", 1)
    await pull(site, "flink", 5)
    assert await holders(site) == {"flink": 9}, "before its heartbeat, it may be a worker"
    await subscribe(site, "flink", consume_type, topic="%RETRY%flink")
    await pull(site, "flink", 8)
    await pull(site, "flink", 10)
    assert await holders(site) == {"flink": count}


@alone
async def test_what_the_last_release_has_released_stays_released(site: Site) -> None:
    app = await backlog(site, "peek", "moved")
    rows = {
        ("peek", "Orders", TOPIC_USE_ID): int(TopicUse.POLLS),
        ("moved", "Orders", TOPIC_USE_ID): int(TopicUse.LEFT),
        (POP_GROUP, "Orders", READ_BEFORE_IDS[0]): 8,
    }
    await app.node.put_offsets(rows)
    assert await holders(site) == {"Orders": 2}
    await subscribe(site, "flink", "CONSUME_ACTIVELY")
    assert await holders(site) == {"Orders": 2, "flink": 2}
