"""Each consumer group whose unread messages are removed is named, and no other one."""

import asyncio

import pytest

from ledgermq import Consumer
from ledgermq.broker.retention.unread.losses import REPORTED_MS, Loss
from tests.integration.admin.conftest import mqadmin
from tests.integration.broker.delivery.test_removals import set_disk
from tests.integration.broker.group.test_topic_expiry import Hour
from tests.integration.broker.health.test_backlog import Site, site  # noqa: F401
from tests.integration.broker.health.test_watch import finding
from tests.support import until
from tests.support.brokers import ALONE, CLUSTER
from tests.support.disks import disk_percents

# ruff: noqa: F811 (the fixture)

SMALL = {"mapped_file_size_commit_log": 64 << 10, "clean_resource_interval_ms": 20}
UNHELD = SMALL | {"unread_reserved_days": 0}


async def start_at(site: Site, group: str, where: str) -> None:
    await site.admin.create_group(group)
    await site.admin.reset(group, "Orders", where)


async def end_file(site: Site) -> None:
    await site.brokers.create_topic("Clicks")
    for _ in range(2):
        await site.brokers.send("Clicks", bytes(40_000))


async def remove_files(site: Site) -> None:
    """Fill all disks until the files with the messages of Orders are removed."""
    app = await site.brokers.leader()
    for follower in (each for each in site.brokers.apps.values() if each is not app):
        set_disk(follower, 0.86)
    await until(lambda: len(site.brokers.apps) == 1 or disk_percents(app.log)[1] >= 86)
    set_disk(app, 0.86)
    await until(lambda: app.reader.min_offset("Orders", 0) == app.reader.max_offset("Orders", 0))
    for each in site.brokers.apps.values():
        set_disk(each, 0.1)


async def metric(site: Site) -> dict[tuple[str, str], float]:
    figures = await (await site.brokers.leader())._metrics._collect()
    [found] = (m for m in figures.metrics if m.name == "ledgermq_consumer_removed_messages")
    return {(labels["consumer_group"], labels["topic"]): value for labels, value in found.samples}


@pytest.mark.parametrize("site", [ALONE | UNHELD], indirect=True)
async def test_a_filling_disk_is_announced_and_its_loss_is_named(site: Site, caplog) -> None:
    await site.admin.create_topic("Orders", attributes={"keep.unread.for": "kept"})
    await site.producer.send_many("Orders", ["x"] * 10)
    for group in "mail", "kept", "muted":
        await start_at(site, group, "earliest")
    await start_at(site, "current", "latest")
    mute = "-g", "muted", "--attributes", "+health.muted=true"
    await mqadmin("updateSubGroup", "-n", site.where, "-c", CLUSTER, *mute)
    assert len(await (await site.popping("jobs")).receive(4, invisible=600)) == 4
    await end_file(site)
    set_disk(await site.brokers.leader(), 0.8)
    await finding(site.admin, "mail", "filling_disk")
    assert "filling_disk" not in [f.kind for f in (await site.admin.health("kept")).findings]

    await remove_files(site)
    assert "up to 10 unread" in (await finding(site.admin, "mail", "removed_messages")).evidence
    assert await metric(site) == {("mail", "Orders"): 10, ("jobs", "Orders"): 6}
    assert "up to 10 messages of topic Orders that consumer group mail" in caplog.text
    done = await mqadmin("doctor", "-n", site.where, "-g", "mail")
    assert (done.code, "mail has lost unread messages of Orders" in done.out) == (1, True)

    async def has_ended() -> bool:
        return not (await site.admin.health("mail")).findings

    await site.admin.reset("mail", "Orders", "latest")
    await until(has_ended)


@pytest.mark.parametrize("site", [ALONE | UNHELD], indirect=True)
async def test_pulled_messages_count_until_their_commit_but_not_other_tags(site: Site) -> None:
    pulled = []

    async def hang(message) -> None:
        pulled.append(message)
        await asyncio.Event().wait()

    for group, tags in ("all", "*"), ("paid", "paid"), ("sent", "sent"):
        await start_at(site, group, "earliest")
        consumer = Consumer(group, {"Orders": tags}, site.where, drain_timeout=0.01)
        await site.stack.enter_async_context(consumer)
        site.stack.callback(asyncio.create_task(consumer.run(hang)).cancel)
    for tag in "new", "paid", "paid":
        await site.producer.send("Orders", tag=tag, body="x")
    await until(lambda: len(pulled) == 5)
    await site.producer.send("Orders", tag="paid", body="while the pull of sent is held")
    await end_file(site)
    await remove_files(site)
    assert await metric(site) == {("all", "Orders"): 4, ("paid", "Orders"): 3}


@pytest.mark.thorough
@pytest.mark.parametrize("site", [{"nodes": 3} | UNHELD], indirect=True)
async def test_a_loss_outlasts_the_leader_and_later_ones_are_notes(site: Site, monkeypatch) -> None:
    await start_at(site, "mail", "earliest")
    await site.brokers.send("Orders")
    await end_file(site)
    await remove_files(site)
    await site.brokers.crash((await site.brokers.leader()).config.dleger_self_id)
    assert await metric(site) == {("mail", "Orders"): 1}

    monkeypatch.setattr("ledgermq.broker.consumers.health.removed_messages.REPORTED_MS", 0)
    table = site.brokers.name_servers[0].server.table
    address = (await site.brokers.leader()).config.address
    await until(lambda: table.route("Orders").broker_datas[0].leader == address)
    await finding(site.admin, "mail", "removed_while_idle")
    assert "\nThe group mail keeps losing" in (await mqadmin("doctor", "-n", site.where)).out


@pytest.mark.parametrize("site", [ALONE | SMALL], indirect=True)
async def test_the_end_of_a_topics_retention_time_is_a_loss_too(site: Site, monkeypatch) -> None:
    hour = Hour(monkeypatch)
    await site.admin.create_topic("Orders", attributes={"reserve.time": "1"})
    await start_at(site, "mail", "earliest")
    await site.producer.send_many("Orders", ["x"] * 3)
    await hour.passes()
    await finding(site.admin, "mail", "removed_messages")
    await hour.whole_round()
    assert await metric(site) == {("mail", "Orders"): 3}


def test_only_a_group_that_has_read_since_gets_a_new_finding() -> None:
    first, later_ms = Loss().with_more(5, 1, REPORTED_MS), 2 * REPORTED_MS
    assert first.with_more(2, 1, later_ms - 1) == (7, later_ms - 1, REPORTED_MS, 1)
    assert first.with_more(2, 1, later_ms) == (2, later_ms, REPORTED_MS, 1)
    assert first.with_more(2, 9, later_ms) == (2, later_ms, later_ms, 9)
