"""What mqadmin says on stderr before it changes two real broker groups."""

import pytest

from ledgermq import Admin, Producer
from ledgermq.base.clock import wall_ms
from ledgermq.broker.requests.consumers import reset_offsets
from ledgermq.client.admin import previews
from ledgermq.client.admin.groups import reset_up_to
from ledgermq.client.admin.session import Session
from ledgermq.dashboard.watch import Watch
from tests.support import until
from tests.support.brokers import crash

from .conftest import CLUSTER, GROUP, SECOND, mqadmin

LOSES = "the consumer group {} loses at most {} unfinished messages of {}"
REPEATS = "the consumer group done gets at most {} messages of T again"
DOWN = f"the broker group {SECOND} cannot be reached, so it does not get the change"


@pytest.fixture
async def effects(groups, name_server):
    """Returns a function that runs a command, and returns its lines on stderr.

    Each broker group has three messages of T. The group `done` has read all, and `late` none.
    """
    async with Admin(name_server) as admin, Producer("shop", name_server) as producer:
        await admin.create_topic("T", queues=1)
        for number in range(6):
            await producer.send("T", str(number))
        await admin.reset("late", "T", "earliest")
        await admin.reset("done", "T", "latest")
    leader = (await groups[GROUP].leader()).config.address

    async def run(line):
        result = await mqadmin(*line.format(leader=leader).split(), "-n", name_server)
        assert result.code == 0, result.err
        lines = (line.removeprefix("mqadmin: ") for line in result.err.splitlines())
        return [line for line in lines if not line.startswith(("the time is", "changed topic"))]

    return run


async def test_resets_count_lost_and_repeated_messages(effects):
    assert await effects("skipAccumulatedMessage -g late -t T -f false") == []
    assert await effects("skipAccumulatedMessage -g unknown -t T") == []
    assert await effects("resetOffsetByTime -g done -t T -b {leader} -q 0 -o 1") == [
        REPEATS.format(2)
    ]
    assert await effects("resetOffsetByTime -g done -t T -s 0") == [REPEATS.format(4)]
    assert await effects("skipAccumulatedMessage -g late -t T") == [LOSES.format("late", 6, "T")]
    assert await effects(f"resetOffsetByTime -g done -t T -s {10**17}") == [
        LOSES.format("done", 6, "T")
    ]


async def test_a_clone_counts_only_the_offsets_that_it_replaces(effects):
    assert await effects("cloneGroupOffset -s unknown -d done -t T") == []
    assert await effects("cloneGroupOffset -s done -d new -t T") == []
    assert await effects("cloneGroupOffset -s late -d done -t T") == [REPEATS.format(6)]
    assert await effects("cloneGroupOffset -s new -d late -t T") == [LOSES.format("late", 6, "T")]


async def test_deletions_count_at_the_brokers_that_they_reach(effects):
    await effects("cloneGroupOffset -s late -d copy -t T")
    lines = await effects("deleteSubGroup -b {leader} -g copy -r true")
    assert lines == [LOSES.format("copy", 3, "T")]
    assert await effects(f"deleteSubGroup -c {CLUSTER} -g copy -r true") == lines
    assert await effects(f"deleteTopic -c {CLUSTER} -t T") == [
        "this deletes 6 stored messages of T",
        LOSES.format("late", 6, "T"),
    ]


async def test_a_group_that_keeps_its_offsets_loses_its_dead_letters(effects, name_server):
    async with Admin(name_server) as admin:
        await admin.create_topic("%DLQ%late", queues=1)
    await effects("sendMessage -t %DLQ%late -p x")

    assert await effects(f"deleteSubGroup -c {CLUSTER} -g late") == [
        "this deletes 1 stored message of %DLQ%late"
    ]


async def test_a_shorter_retention_counts_the_unread_messages_that_expire(effects, monkeypatch):
    monkeypatch.setattr(previews, "wall_ms", lambda: wall_ms() + 90 * 60_000)
    update = f"updateTopic -c {CLUSTER} -t T -a +reserve.time="

    assert await effects(f"{update}2") == []
    assert await effects(f"{update}1") == [
        "this removes 6 stored messages of T, read or not",
        LOSES.format("late", 6, "T"),
    ]


@pytest.mark.parametrize("knows_limits", [True, False])
async def test_a_skip_ends_at_the_counted_offsets(effects, name_server, monkeypatch, knows_limits):
    if not knows_limits:  # like 0.10.0
        monkeypatch.setattr(reset_offsets, "_skip_limits", lambda *_: [])
    async with (
        Session([name_server]) as session,
        Admin(name_server) as admin,
        Producer("shop", name_server) as producer,
    ):
        counted = await previews.reset_targets(session, "late", "T", None)
        for number in range(4):
            await producer.send("T", str(number))
        assert await reset_up_to(session, "late", "T", None, counted) == 2
        assert [queue.lag for queue in await admin.lag("late", "T")] == [2, 2]
        await admin.reset("late", "T", "latest")
        await reset_up_to(session, "late", "T", None, counted)
        assert [queue.lag for queue in await admin.lag("late", "T")] == [0, 0], "it never goes back"


async def test_changes_name_a_dead_broker_group(effects, groups, name_server_app):
    await crash(await groups[SECOND].leader())
    await until(lambda: name_server_app.server.table.route("T").lmq_absent)

    assert await effects("skipAccumulatedMessage -g late -t T") == [
        DOWN,
        LOSES.format("late", 3, "T"),
    ]
    for line in (
        "cloneGroupOffset -s late -d done -t T",
        "leaveTopic -g late -t T",
        "markTopicRead -t T",
        f"deleteSubGroup -c {CLUSTER} -g done",
        f"updateTopic -c {CLUSTER} -t T -a +reserve.time=9",
        f"updateTopicPerm -c {CLUSTER} -t T -p 4",
    ):
        assert DOWN in await effects(line), line


async def test_dashboards_miss_a_dead_group_until_it_is_given_up(effects, groups, name_server):
    async with Session([name_server]) as session, Admin(name_server) as admin:
        early, late = Watch(session, admin), Watch(session, admin)
        try:
            await early.start()
            await crash(await groups[SECOND].leader())
            await until(lambda: early.info.lmq_absent)
            await late.start()
            await until(lambda: early.missing() == late.missing() == [SECOND])
            await effects(f"retireGroup -b {SECOND} --lost --yes")
            await until(lambda: early.missing() == late.missing() == [])
        finally:
            await early.close()
            await late.close()
