"""Each consumer group whose unread messages are removed is named, and no other one."""

import asyncio

import pytest

from ledgermq import Consumer
from ledgermq.broker.retention.losses import REPORTED_MS, Loss
from tests.integration.admin.conftest import mqadmin
from tests.integration.broker.group.test_topic_expiry import Hour
from tests.integration.broker.health.test_backlog import Site, site  # noqa: F401
from tests.integration.broker.health.test_watch import finding
from tests.support import until
from tests.support.brokers import ALONE
from tests.support.requests import group_request

from .removals import NOT_HELD, SETTINGS, ask, end_file, remove_files, set_disk

# ruff: noqa: F811 (the fixture)

UNHELD = SETTINGS | {"unread_reserved_days": 0}


async def start_at(site: Site, group: str, where: str) -> None:
    await site.admin.create_group(group)
    await site.admin.reset(group, "Orders", where)


async def metric(site: Site) -> dict[tuple[str, str], float]:
    figures = await (await site.brokers.leader())._metrics._collect()
    found = (m for m in figures.metrics if m.name == "ledgermq_consumer_removed_messages")
    samples = (sample for one in found for sample in one.samples)
    return {(labels["consumer_group"], labels["topic"]): value for labels, value in samples}


@pytest.mark.parametrize("site", [ALONE | UNHELD], indirect=True)
async def test_a_filling_disk_is_announced_and_its_loss_is_named(site: Site, caplog) -> None:
    await site.producer.send_many("Orders", ["x"] * 10)
    for group in "mail", "exempt", "muted":
        await start_at(site, group, "earliest")
    await start_at(site, "current", "latest")
    await ask(site.brokers, group_request("muted", "+health.muted=true"))
    await ask(site.brokers, group_request("exempt", NOT_HELD))
    assert len(await (await site.popping("jobs")).receive(4, invisible=600)) == 4
    await end_file(site.brokers)
    set_disk(await site.brokers.leader(), 0.8)
    await finding(site.admin, "mail", "filling_disk")
    assert "filling_disk" not in [f.kind for f in (await site.admin.health("exempt")).findings]

    await remove_files(site.brokers)
    assert "up to 10 unread" in (await finding(site.admin, "mail", "removed_messages")).evidence
    assert await metric(site) == {
        (g, "Orders"): n for g, n in {"mail": 10, "muted": 10, "jobs": 6}.items()
    }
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
    await remove_files(site.brokers)
    assert await metric(site) == {("all", "Orders"): 4, ("paid", "Orders"): 3}


@pytest.mark.thorough
@pytest.mark.parametrize("site", [{"nodes": 3} | UNHELD], indirect=True)
async def test_a_loss_outlasts_the_leader_and_later_ones_are_notes(site: Site, monkeypatch) -> None:
    await start_at(site, "mail", "earliest")
    await site.brokers.send("Orders")
    await remove_files(site.brokers)
    await site.brokers.crash((await site.brokers.leader()).config.dleger_self_id)
    assert await metric(site) == {("mail", "Orders"): 1}

    monkeypatch.setattr("ledgermq.broker.consumers.health.unread.removed_messages.REPORTED_MS", 0)
    table = site.brokers.name_servers[0].server.table
    address = (await site.brokers.leader()).config.address
    await until(lambda: table.route("Orders").broker_datas[0].leader == address)
    await finding(site.admin, "mail", "removed_while_idle")
    assert "\nThe group mail keeps losing" in (await mqadmin("doctor", "-n", site.where)).out


@pytest.mark.parametrize("site", [ALONE | SETTINGS], indirect=True)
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
