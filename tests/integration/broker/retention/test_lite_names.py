"""Which names of a lite topic hold their messages."""

from pathlib import Path
from zlib import crc32

import pytest

from ledgermq import Admin
from ledgermq.broker.consumers import name_holds
from ledgermq.broker.delivery.pop.keys import leases
from ledgermq.broker.retention.room.holds import Scope
from ledgermq.broker.state.hidden_rows import AWAITED_MS_ID, SUBSCRIBERS_HASH_ID
from tests.integration.client.test_lite_topics import Chat, opened, takes
from tests.support import until

from .removals import SETTINGS, remove_files

REPORT = "their names have no subscriber"


@pytest.fixture(autouse=True)
def _short_steps(monkeypatch) -> None:
    monkeypatch.setattr(leases, "_SLICE", 1)
    monkeypatch.setattr(name_holds, "_SLICE", 1)
    monkeypatch.setattr(name_holds, "_ROUND_S", 0.02)


async def first_held(chat: Chat) -> int | None:
    return (await (await chat.group.leader())._find_unread(Scope())).firsts.get(("T", 0))


async def hold_all(chat: Chat) -> None:
    async with Admin(chat.where) as admin:
        await admin.create_topic("T", attributes={"hold.unread": "true"})


async def sort(chat: Chat, bodies: str) -> None:
    """Send messages, and let another subscriber move the cursor past them."""
    await chat.send(f"{bodies} z1")
    async with chat.consumer("z") as prompt:
        await takes(prompt, "z1")


@pytest.mark.parametrize("crowded", [1, 0], ids=["rows", "parked rows"])
async def test_a_late_subscriber_holds_behind_abandoned_names(
    tmp_path: Path, monkeypatch, caplog, crowded: int
) -> None:
    """Messages that the leader has not sorted by name yet are always held.

    It sorts them when a subscriber receives, or when a queue has over 4,096 of them.
    """
    monkeypatch.setattr(leases, "CROWDED", crowded)
    async with opened(tmp_path, **SETTINGS, nodes=1) as chat:
        await sort(chat, "b1 c1 d1 a1 a2")
        assert await first_held(chat) is None
        async with chat.consumer("a") as late:
            assert await first_held(chat) == 3
            await remove_files(chat.group)
            await takes(late, "a1 a2")
        [report] = [line for line in caplog.messages if REPORT in line]
        assert "up to 3 unread messages of T" in report
        assert "consumer group CG" in report


async def test_a_subscriber_holds_older_messages_before_its_first_receive(tmp_path: Path) -> None:
    async with opened(tmp_path, **SETTINGS, nodes=1) as chat:
        await chat.send("a1 a2")
        async with chat.consumer("a") as late:
            await remove_files(chat.group)
            await takes(late, "a1 a2")


@pytest.mark.parametrize("crowded", [1, 0, None], ids=["rows", "parked rows", "no group"])
async def test_the_attribute_holds_names_without_a_subscriber(
    tmp_path: Path, monkeypatch, caplog, crowded: int | None
) -> None:
    monkeypatch.setattr(leases, "CROWDED", crowded != 0)
    async with opened(tmp_path, **SETTINGS, nodes=1) as chat:
        await hold_all(chat)
        await (chat.send("a1 b1") if crowded is None else sort(chat, "a1 b1"))
        await remove_files(chat.group)
        async with chat.consumer("a", "b") as late:
            await takes(late, "a1 b1")
        assert "retention removes" not in caplog.text


async def test_the_removal_of_a_topic_without_a_group_is_reported(tmp_path: Path, caplog) -> None:
    async with opened(tmp_path, **SETTINGS, nodes=1) as chat:
        await chat.send("a1 b1")
        await remove_files(chat.group)
        [report] = [line for line in caplog.messages if REPORT in line]
        assert "up to 2 unread messages of T" in report


@pytest.mark.thorough
@pytest.mark.parametrize("ending", ["the subscriber returns", "the time ends"])
async def test_a_new_leader_holds_what_subscribers_have_awaited(tmp_path: Path, ending) -> None:
    """After a failover, all names hold from the oldest message that a subscriber has awaited.

    That lasts until the subscribers have returned, or for 2 minutes. The leader stores that place
    about once a second.
    """
    async with opened(tmp_path, **SETTINGS, nodes=3) as chat, chat.consumer("a") as late:
        await sort(chat, "b1")
        await sort(chat, "a1 c1")
        leader = await chat.group.leader()
        [own] = leader.requests.groups.lite.subscribers.of("CG", "az")
        rows = {AWAITED_MS_ID: await leader.reader.store_time_at("T", 0, 2)}
        rows[SUBSCRIBERS_HASH_ID] = crc32(own.client_id.encode()) + 1
        await until(lambda: rows.items() <= leader.metadata.offsets["CG"]["T"].items())
        await chat.fail_over()
        lite = (await chat.group.leader()).requests.groups.lite
        assert (lite.subscribers.all, await first_held(chat)) == ({}, 2)
        if ending == "the time ends":
            lite.holds._returning_ms = 0
        else:
            await remove_files(chat.group)
            await takes(late, "a1")
            await until(lambda: "CG" in lite.holds._returned)
        assert await first_held(chat) is None
