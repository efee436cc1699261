"""`mqadmin consumerProgress --holders` on real brokers."""

import json
import shlex

import pytest

from ledgermq import Admin, Producer, Rule
from ledgermq.broker.consumers.health.unread import survey
from ledgermq.broker.requests.admin import health
from ledgermq.client.admin.holders import Gap, holders
from ledgermq.client.admin.session import Session
from tests.integration.broker.health.test_backlog import Site, site  # noqa: F401
from tests.support import until
from tests.support.brokers import Brokers, crash
from tests.support.users import ROOT, SHOP, WITH_USERS

from .conftest import GROUP, SECOND, mqadmin
from .test_ways_out import BODY, app, on_a_small_disk, start, store  # noqa: F401

# ruff: noqa: F811 (the fixtures)

ROWS = [
    ("unread_topic", None, "Clicks", 20),
    ("group", "late", "T", 10),
    ("dead_letters", None, "%DLQ%late", 4),
    ("group", "near", "T", 2),
]


async def fill(where: str, **keys: str) -> None:
    async with Admin(where, **keys) as admin, Producer("shop", where, **keys) as producer:
        for topic in ("T", "Clicks", "%DLQ%late"):
            await admin.create_topic(topic, queues=1)
        await admin.reset("late", "T", "earliest")
        for topic, count in (("Clicks", 20), ("%DLQ%late", 4), ("T", 8)):
            for _ in range(count):
                await producer.send(topic, bytes(1000))
        await admin.reset("near", "T", "latest")
        for _ in range(2):
            await producer.send("T", bytes(1000))


async def table(where: str, *options: str, env=None):
    result = await mqadmin(
        "consumerProgress", "--holders", "--json", "-n", where, *options, env=env
    )
    return json.loads(result.out or "[]"), result


def named(rows) -> list[tuple]:
    return [(row["holder"], row["group"], row["topic"], row["messages"]) for row in rows]


async def test_two_broker_groups_are_added_up_and_each_command_releases(groups, name_server):
    await fill(name_server)
    rows, _ = await table(name_server)
    assert named(rows) == ROWS
    for row in rows:
        assert 1000 < row["heldBytes"] / row["messages"] < 1500
        assert row["bytesToRefusal"] > 1 << 20
    assert named((await table(name_server, "-g", "near"))[0]) == ROWS[3:]
    assert named((await table(name_server, "-t", "T"))[0]) == ROWS[1::2]
    for row in rows:
        result = await mqadmin(*shlex.split(row["release"])[1:], "-n", name_server)
        assert result.code == 0, result.err
    assert (await table(name_server))[0] == []


@pytest.mark.thorough
async def test_a_table_says_which_broker_groups_it_lacks(groups, name_server, monkeypatch):
    await fill(name_server)
    with monkeypatch.context() as patch:  # 0.10.0 ignores the field
        of = health.GroupReportsRequest.of
        ignoring = lambda command: health.replace(of(command), lists_holders=None)  # noqa: E731
        patch.setattr(health.GroupReportsRequest, "of", ignoring)
        rows, result = await table(name_server)
        assert (rows, result.code) == ([], 1)
        assert f"{GROUP} cannot list its holders, because it is ledgermq 0.10.0" in result.err
    async with Session([name_server]) as session:
        with monkeypatch.context() as patch:
            patch.setattr(survey, "_LIST_S", -1)
            patch.setattr(survey, "survey_waiting", lambda *_: survey.asyncio.Future())
            assert (await holders(session)).gaps == dict.fromkeys(groups, Gap.MEASURING)
        await crash(await groups[SECOND].leader())

        async def is_absent() -> bool:
            return bool((await session.cluster_info()).lmq_absent)

        await until(is_absent)
    rows, result = await table(name_server)
    assert (rows[0]["messages"], result.code) == (10, 1)
    assert f"the broker group {SECOND} cannot be reached" in result.err


@pytest.mark.thorough
async def test_a_user_sees_only_the_holders_that_its_rules_allow(tmp_path):
    root = {"access_key": ROOT.access_key, "secret_key": ROOT.secret_key}
    env = {"LEDGERMQ_ACCESS_KEY": SHOP.access_key, "LEDGERMQ_SECRET_KEY": SHOP.secret_key}
    async with Brokers(tmp_path, name_servers=1, **WITH_USERS) as brokers:
        where = await brokers.name_server()
        await fill(where, **root)
        async with Admin(where, **root) as admin:
            await admin.create_user(SHOP.access_key, SHOP.secret_key)
            await admin.set_rules(SHOP.access_key, [Rule("Group:near", ["Get"])])
            assert (await table(where, env=env))[1].code == 1
            assert named((await table(where, "-g", "near", env=env))[0]) == ROWS[3:]
            rules = [Rule("Group:*", ["Get"]), Rule("Topic:%DLQ%*", ["Get"])]
            await admin.set_rules(SHOP.access_key, rules)
            rows, result = await table(where, env=env)
            assert named(rows) == ROWS[1:]
            assert "that this user may not see: 1" in result.err
            await admin.set_rules(SHOP.access_key, [Rule("Topic:*", ["Get"])])
            assert named((await table(where, env=env))[0]) == ROWS


@on_a_small_disk
async def test_the_refusal_comes_after_the_listed_bytes(site: Site, app) -> None:
    await start(site, "Orders", "mail")
    await store(app, "Orders", 4)
    [first], _ = await table(site.where, "-g", "mail")
    each = first["heldBytes"] / 4
    await store(app, "Orders", int(first["bytesToRefusal"] / each) - 1)
    [row], _ = await table(site.where, "-g", "mail")
    assert 0 < row["bytesToRefusal"] <= 3 * len(BODY)
    await store(app, "Orders", 3)
    await until(lambda: "Orders" in app.engine.gauge.closed)
    assert "refused" in (await mqadmin("consumerProgress", "--holders", "-n", site.where)).out
