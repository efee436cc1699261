"""The stores that each release wrote open whole; `release_sample.py` has filled them."""

import tarfile
import time
from pathlib import Path

import pytest

from ledgermq import Admin, SimpleConsumer
from ledgermq.broker.app import BrokerApp
from ledgermq.remoting.bodies.layout import Cut
from tests.golden.release_sample import ENDS, LOG_FILE_BYTES, ORDERS, WAIT_S, has, path_of
from tests.support import until
from tests.support.brokers import GROUP, HOST, Brokers, pull_all
from tests.support.releases import RELEASES
from tests.support.users import SHOP, SHOP_RULES


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("commit", RELEASES)
async def test_store_opens_whole(commit: str, end: str, tmp_path: Path, monkeypatch) -> None:
    with tarfile.open(path_of(commit)) as packed:
        packed.extractall(tmp_path)
        written_s = max(member.mtime for member in packed)
    # On any day, the node starts when the timers and pops are due and no message has expired.
    time_ns, shift_ns = time.time_ns, int(written_s + 2 * WAIT_S - time.time()) * 10**9
    monkeypatch.setattr(time, "time_ns", lambda: time_ns() + shift_ns)
    (tmp_path / end).rename(tmp_path / "n0")
    sizes = {"max_hash_slot_num": 64, "max_index_num": 256}
    async with Brokers(
        tmp_path, name_servers=1, mapped_file_size_commit_log=LOG_FILE_BYTES, **sizes
    ) as group:
        app = await group.leader()
        await check_messages(group, app)
        for feature, check in CHECKS.items():
            if has(commit, feature):
                await check(group, app)


async def check_messages(group: Brokers, app: BrokerApp) -> None:
    for queue_id in (0, 1):
        bodies = [message.body for message in await pull_all(group, "Orders", queue_id)]
        assert bodies == [b"order %d" % n for n in range(queue_id, ORDERS, 2)]
    assert app.metadata.offset("billing", "Orders", 1) == 5
    assert app.metadata.groups["billing"].retry_max_times == 3
    assert "Old" not in app.metadata.topics
    assert await group.send("Orders") == ORDERS // 2


async def check_members(group: Brokers, app: BrokerApp) -> None:
    logged = app.metadata.members
    assert logged.index > logged.term > 0
    [(name, member)] = logged.members.items()
    assert (name, member.host, member.votes) == ("n0", HOST, True)
    assert member.port > 1024
    assert member.store_id


async def check_pops(group: Brokers, app: BrokerApp) -> None:
    """Mails 0 and 2 were acknowledged, 1 was invisible, and 3 was never popped."""
    received = {}
    async with SimpleConsumer("mail", "Mails", await group.name_server()) as consumer:

        async def has_both() -> bool:
            messages = await consumer.receive(timeout=0.2)
            received.update({message.body: message.reconsume_times for message in messages})
            return len(received) >= 2

        await until(has_both, what="two mails")
    assert received == {b"mail 1": 1, b"mail 3": 0}


async def check_keys(group: Brokers, app: BrokerApp) -> None:
    """Both groups had leased a1 and finished b1."""
    where = await group.name_server()
    assert app.metadata.groups["web"].is_exclusive
    for consumer in (
        SimpleConsumer("ledger", "Chat", where, ordered=True),
        SimpleConsumer("web", "Chat", where, keys=["a", "b", "c"], exclusive=True),
    ):
        received = []
        async with consumer:
            while messages := await consumer.receive(timeout=20 * (len(received) < 3)):
                received += messages
                await consumer.ack(*messages)
        received.sort(key=lambda message: message.key)
        assert [message.body for message in received] == [b"a1", b"a2", b"c1"]
        assert received[0].reconsume_times == 1


async def check_timers(group: Brokers, app: BrokerApp) -> None:
    async def timers() -> int:
        return [message.body for message in await pull_all(group, "Timers")].count(b"timer")

    await until(timers, what="the timer")
    assert await timers() == 1


async def check_users(group: Brokers, app: BrokerApp) -> None:
    users = app.metadata.users
    assert {name: (u.password, u.is_super, u.enabled) for name, u in users.items()} == {
        "shop": (SHOP.secret_key, False, True),
        "paused": ("password-2", False, False),
    }
    async with Admin(await group.name_server()) as admin:
        assert {*map(str, await admin.rules("shop"))} == {*map(str, SHOP_RULES)}


async def check_layouts(group: Brokers, app: BrokerApp) -> None:
    layout = app.metadata.topics["Orders"].layout
    assert (layout.number, layout.queues) == (1, {GROUP: 3})
    assert layout.cuts == [Cut(number=1, ends={GROUP: [ORDERS // 2, ORDERS // 2, 0]})]


async def check_attributes(group: Brokers, app: BrokerApp) -> None:
    assert app.metadata.topics["Jobs"].has_priorities
    assert app.metadata.topics["Logs"].attributes == {"reserve.time": "7"}
    assert list(app.metadata.expiry.topics) == ["Logs"]


CHECKS = {
    "members": check_members,
    "pops": check_pops,
    "timers": check_timers,
    "users": check_users,
    "layouts": check_layouts,
    "attributes": check_attributes,
    "keys": check_keys,
}
