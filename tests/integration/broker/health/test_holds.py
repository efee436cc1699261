"""Unread messages and dead letters keep their log files; a disk that needs room refuses sends."""

import pytest

from ledgermq import ClientError, PullConsumer, SimpleConsumer
from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.broker.log import retention_rules
from ledgermq.broker.state.topics import new_one_queue_topic
from ledgermq.remoting.names import CHECK_MAX_TIME_TOPIC, TOOLS_GROUP
from tests.integration.admin.conftest import mqadmin
from tests.integration.broker.delivery.test_removals import set_disk
from tests.integration.broker.health.test_backlog import Site, site  # noqa: F401
from tests.integration.broker.health.test_removed_messages import SMALL, end_file, metric, start_at
from tests.integration.broker.health.test_watch import finding
from tests.support import until
from tests.support.brokers import ALONE, CLUSTER

# ruff: noqa: F811 (the fixture)

pytestmark = pytest.mark.parametrize("site", [ALONE | SMALL], indirect=True)


async def backlog(site: Site, *groups: str):
    """Leave ten unread messages in the first of several files; return the leader."""
    await site.producer.send_many("Orders", ["x"] * 10)
    for group in groups:
        await start_at(site, group, "earliest")
    for _ in range(2):
        await end_file(site)
    return await site.brokers.leader()


async def holders(app) -> dict[str, int]:
    unread = await app.requests.groups.watch.holds.find(0, 0)
    return {hold.group: hold.number for hold in unread.holds}


async def test_a_full_disk_refuses_the_held_topic_and_later_all_until_the_group_reads(
    site: Site,
) -> None:
    app = await backlog(site, "mail")
    set_disk(app, 0.8)
    assert (
        "10 unread messages of Orders" in (await finding(site.admin, "mail", "holds_disk")).evidence
    )
    [held] = (m for m in (await app._metrics._collect()).metrics if "held_bytes" in m.name)
    assert [labels for labels, _ in held.samples] == [{"consumer_group": "mail", "topic": "Orders"}]
    assert not app.engine.gauge.any_refusal

    set_disk(app, 0.86)
    await until(lambda: app.engine.gauge.any_refusal)
    for options in {}, {"delay": 60}:
        with pytest.raises(ClientError, match="consumer group mail holds"):
            await site.producer.send("Orders", "x", **options)
    await site.producer.send("Clicks", "x")
    assert app.node.room() is not None  # other topics keep the batched path
    assert "deleteSubGroup -c CLUSTER -g mail" in (await mqadmin("doctor", "-n", site.where)).out

    set_disk(app, 0.91)
    with pytest.raises(ClientError, match="consumer group mail holds"):
        await site.producer.send("Clicks", "x")
    consumer = await site.popping("mail")
    await consumer.ack(*(found := await consumer.receive(10)))
    assert len(found) == 10
    await until(lambda: app.engine.begin_pos)
    set_disk(app, 0.5)
    await until(lambda: not app.engine.gauge.any_refusal)
    await site.producer.send("Orders", "x")


async def test_only_groups_that_still_want_a_topic_hold_it(site: Site) -> None:
    names = "mail", "muted", "deleted", "moved", "export", "ledgermq-load", "benchmark_consumer"
    app = await backlog(site, *names)
    mute = "-g", "muted", "--attributes", "+health.muted=true"
    await mqadmin("updateSubGroup", "-n", site.where, "-c", CLUSTER, *mute)
    await app.node.delete_group("deleted", clean_offsets=False)
    async with SimpleConsumer("moved", "Clicks", site.where, start="latest"):
        pass
    async with PullConsumer("export", "Orders", site.where) as exporter:
        assert len(await exporter.poll(max=32, timeout=5)) == 10
        assert await holders(app) == {"mail": 10}
    await until(lambda: not app.clients.members("export"))
    async with SimpleConsumer("moved", "Orders", site.where):
        pass
    assert await holders(app) == {"mail": 10, "export": 10, "moved": 10}
    holds = app.requests.groups.watch.holds
    assert [await holds.queues(app.metadata.topics[t]) for t in ("Orders", "Clicks")] == [
        {0},
        set(),
    ]


async def test_a_group_that_has_yielded_holds_nothing_until_it_commits(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = await backlog(site, "mail")
    with monkeypatch.context() as later:
        later.setattr(retention_rules, "_HOUR_MS", 0)
        app.engine.remove_expired()
        await until(lambda: app.reader.min_offset("Orders", 0) == 10)
    assert await metric(site) == {("mail", "Orders"): 10}
    await site.producer.send_many("Orders", ["x"] * 3)
    assert await holders(app) == {}
    app.node.commit_offset("mail", "Orders", 0, 11)
    assert await holders(app) == {"mail": 2}


async def test_dead_letters_are_held_until_their_replay_and_refuse_nothing(
    site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    await site.brokers.create_topic(topic := "%DLQ%mail")
    for _ in range(3):
        await site.brokers.send(topic)
    app = await backlog(site)
    assert await holders(app) == {"mail": 3}
    app.node.commit_offset(TOOLS_GROUP, topic, 0, 1)
    assert await holders(app) == {"mail": 2}
    assert not (await app.requests.groups.watch.holds.find(0, app.engine.wall_ms())).holds
    set_disk(app, 0.86)
    await until(lambda: app.reader.min_offset(topic, 0) == 3)
    assert "removes 2 messages of %DLQ%mail" in caplog.text
    assert "refused" not in caplog.text


async def test_abandoned_transactions_outlast_the_retention_time(site: Site, monkeypatch) -> None:
    app, topic = await site.brokers.leader(), CHECK_MAX_TIME_TOPIC
    await app.node.create_topic(new_one_queue_topic(topic))
    await end_file(site)
    await app.delivery.pop_queues.append([OutgoingRecord(topic, 0, b"x", b"", 0, 0, 0, bytes(8))])
    await backlog(site)
    monkeypatch.setattr(retention_rules, "_HOUR_MS", 1)
    object.__setattr__(app.config, "unread_reserved_days", 36_500)
    app.engine.remove_expired()
    await until(lambda: app.engine.begin_pos)
    assert (await holders(app), app.reader.min_offset(topic, 0)) == ({topic: 1}, 0)
    object.__setattr__(app.config, "unread_reserved_days", 1)
    app.engine.remove_expired()
    await until(lambda: app.reader.min_offset(topic, 0) == 1)


async def test_pops_leave_the_last_room_to_the_deletion_of_their_group(site: Site) -> None:
    app = await backlog(site, "mail")
    consumer = await site.popping("mail")
    set_disk(app, 0.99999)
    await until(lambda: app.engine.gauge.refusals.holds)
    with pytest.raises(ClientError, match="consumer group mail holds"):
        await consumer.receive(1, timeout=1)
    await consumer.close()
    await site.admin.delete_group("mail")
    await until(lambda: app.engine.begin_pos)
