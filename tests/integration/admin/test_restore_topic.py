"""restoreTopic with two real broker groups and a folder as their archive."""

import asyncio
import os
import shutil
import subprocess
import sys
import zlib
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from ledgermq import Admin, Producer, PullConsumer, SimpleConsumer, TransactionProducer
from ledgermq.admin.commands import topic_restore
from ledgermq.admin.move import draining
from ledgermq.admin.restore import copies, target
from ledgermq.base.clock import wall_ms
from ledgermq.base.net.tls.settings import TlsSettings
from ledgermq.broker.archive.restore_points import time_text
from ledgermq.broker.group import keeper
from ledgermq.broker.group.archiving import uploader
from ledgermq.broker.state.hidden_rows import LOCK_IDS, SUBSCRIBED_ID
from ledgermq.broker.store_tools import backup
from ledgermq.client.errors import AdminError
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.message import SysFlag
from ledgermq.remoting.names import RESTORE_GROUP
from tests.support import until
from tests.support.archives import ARCHIVED, uploaded
from tests.support.brokers import Brokers, pull_all
from tests.support.certificates import Authority
from tests.support.requests import send_request
from tests.support.users import ROOT, WITH_USERS

from .conftest import CLUSTER, GROUP, SECOND
from .test_scale_commands import KEYS, Shop

thorough = pytest.mark.thorough


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(draining, "OLD_ROUTES_MS", 0)
    monkeypatch.setattr(draining, "ROUND_S", 0.05)
    monkeypatch.setattr(target, "IN_FLIGHT_S", 0.05)
    monkeypatch.setattr(keeper, "_FIRST_SNAPSHOT_S", 0.0)
    monkeypatch.setattr(uploader, "MAX_TAILS", 3)


@pytest.fixture
async def shop(name_server_app, name_server, tmp_path):
    (tmp_path / "archive").mkdir()
    more = ARCHIVED | {"tiered_store_file_path": tmp_path / "archive"}
    table = name_server_app.server.table
    async with AsyncExitStack() as stack:
        groups = {}
        for name in (GROUP, SECOND):
            names = {"broker_name": name, "dleger_group": name, "namesrv_addr": (name_server,)}
            groups[name] = await stack.enter_async_context(
                Brokers(tmp_path / name, **names, **more)
            )
        await until(lambda: table.route(GROUP) and table.route(SECOND), what="both groups")
        admin = await stack.enter_async_context(Admin(name_server))
        producer = await stack.enter_async_context(Producer("shop", name_server))
        found = Shop(groups, name_server, table, admin, producer)
        await found.create("T")
        yield found


async def stored(shop, topic="T", queues=2):
    """Return what each queue with messages has, without what a restore may change."""
    found = {}
    for name, group in shop.groups.items():
        for queue_id in range(queues if group.apps else 0):
            if messages := await pull_all(group, topic, queue_id):
                found[name, queue_id] = [(m.body, m.flag, m.properties) for m in messages]
    return found


async def fill(shop, count, topic="T"):
    for number in range(count):
        await shop.groups[GROUP].send(topic, b"%2000d" % number, queue_id=number % 2)


async def now():
    """Return a time after all that is stored, and before all that will be."""
    began_ms = wall_ms()
    await until(lambda: wall_ms() > began_ms + 2)
    return time_text(began_ms + 1)


async def test_a_deleted_topic_comes_back_with_its_offsets(shop):
    for number in range(6):
        await shop.producer.send("T", f"{number}", key=f"k{number}", tag="t", properties={"a": "b"})
    await shop.admin.reset("stock", "T", "latest")
    hidden = {(g, "T", n): 7 for g in ("stock", "idle") for n in (SUBSCRIBED_ID, LOCK_IDS[0])}
    await (await shop.groups[GROUP].leader()).node.put_offsets(hidden)
    await fill(shop, 40)
    before, lag = await stored(shop), await shop.admin.lag("stock")
    await shop.admin.delete_topic("T")
    result = await shop.run("restoreTopic -t T --offsets")
    assert result.lines[-2] == "T is restored, with 46 messages."
    assert "restoring: 100 %" in result.err
    assert "idle" not in await shop.admin.groups()
    assert await stored(shop) == before
    assert [q.committed for q in await shop.admin.lag("stock")] == [q.committed for q in lag]
    assert await shop.queues() == {GROUP: 2}


async def test_offsets_come_back_while_their_group_reads_another_topic(shop):
    await shop.create("Other")
    await fill(shop, 4)
    await shop.admin.reset("stock", "T", "latest")
    await shop.admin.delete_topic("T")
    leader = await shop.groups[GROUP].leader()
    async with PullConsumer("stock", "Other", nameserver=shop.name_server):
        await until(lambda: leader.clients.subscription("stock", "Other"))
        await shop.run("restoreTopic -t T --offsets")
    assert [leader.node.query_offset("stock", "T", queue_id) for queue_id in (0, 1)] == [2, 2]


@thorough
async def test_a_topic_that_was_created_again_is_refused_and_goes_elsewhere(shop):
    await fill(shop, 4)
    before = await stored(shop)
    for _ in range(2):  # the second deletion is of an empty topic
        await shop.admin.delete_topic("T")
        await shop.create("T")
    await shop.groups[GROUP].send("T", b"new")
    refusal = (await shop.run("restoreTopic -t T", code=1)).err
    assert "holds other messages" in refusal
    assert "If an earlier restore has finished" in refusal
    assert await shop.queues() == {GROUP: 2}
    await shop.run("restoreTopic -t T --as Old")
    assert await stored(shop, "Old") == before
    assert (await shop.run("restoreTopic -t T --as Old --json")).json["sent"] == 0


@thorough
async def test_until_restores_the_messages_before_a_time(shop):
    await fill(shop, 50)
    before, time = await stored(shop), await now()
    await fill(shop, 3)
    await shop.admin.create_topic("Old", queues=4, attributes={"reserve.time": "1"})
    await shop.run(f"restoreTopic -t T --until {time} --as Old")
    assert await stored(shop, "Old") == before
    assert await shop.queues("Old") == {GROUP: 2, SECOND: 0}
    assert "holds other" in (await shop.run(f"restoreTopic -t T --until {time}", code=1)).err
    assert "not in the past" in (await shop.run("restoreTopic -t T --until 2999-01-01", code=1)).err
    assert "has no deletion" in (await shop.run("restoreTopic -t T", code=1)).err
    assert "has no topic X" in (await shop.run(f"restoreTopic -t X --until {time}", code=1)).err


@thorough
@pytest.mark.parametrize("retires", [False, True])
async def test_keys_stay_in_order_across_cuts(shop, retires):
    await shop.send(0, 1, 2)
    await shop.run(f"spreadTopic -t T -c {CLUSTER}")
    await shop.send(3, 4)
    await shop.run(f"spreadTopic -t T -b {SECOND} -w 3")
    await shop.send(5, 6)
    await shop.admin.delete_topic("T")
    if retires:
        await shop.run(f"retireGroup -b {GROUP}")
        await shop.groups[GROUP].stop()
    await shop.run("restoreTopic -t T")
    await until(lambda: (r := shop.table.route("T")) and all(q.perm for q in r.queue_datas))
    await shop.send(7)
    assert await shop.consume("stock", 8) == [list(range(8))] * KEYS
    assert len((await shop.metadata(SECOND)).topics["T"].layout.cuts) == 2 + retires


@thorough
async def test_every_interruption_is_resumed_without_duplicates(shop, monkeypatch):
    await shop.send(0, 1)
    await shop.run(f"spreadTopic -t T -c {CLUSTER}")
    await shop.send(2)
    before = await stored(shop)
    await shop.admin.delete_topic("T")
    steps = iter(range(1000))

    def interrupting(method):
        async def step(*arguments):
            found = await method(*arguments)
            raise AdminError(f"interrupted after {next(steps)}: {found}", "")

        return step

    put_settings = target.Target.put_settings

    async def put_changed_settings(self, broker, settings, layout):
        known = await self.settings(broker)
        is_new = known is None or known.perm != settings.perm
        await (interrupting(put_settings) if is_new else put_settings)(
            self, broker, settings, layout
        )

    monkeypatch.setattr(target.Target, "_send", interrupting(target.Target._send))
    monkeypatch.setattr(target.Target, "put_settings", put_changed_settings)
    monkeypatch.setattr(copies, "_MAX_BATCH_BYTES", 1000)
    for _ in range(40):
        if not (await shop.run("restoreTopic -t T", code=None)).code:
            break
    assert next(steps) > 6
    assert await stored(shop) == before
    assert len((await shop.metadata(SECOND)).topics["T"].layout.cuts) == 1


@thorough
@pytest.mark.parametrize("kept", [0, 1, 100])
async def test_a_send_with_an_unknown_outcome_is_stored_once(shop, monkeypatch, kept):
    await fill(shop, 10)
    before, send, crashes = await stored(shop), target.Target._send, iter([True])

    async def crashing(self, queue, batch):
        if not next(crashes, False):
            return await send(self, queue, batch)
        if kept:
            await send(self, queue, batch[:kept])
        return None

    await shop.admin.delete_topic("T")
    monkeypatch.setattr(target.Target, "_send", crashing)
    await shop.run("restoreTopic -t T")
    assert await stored(shop) == before


async def send_meanwhile(shop, loop, queue, **fields):
    """Send from the command's thread; return the response code."""
    group = shop.groups[GROUP]
    other = group.ask(group.apps["n0"], send_request("T", queue_id=queue.queue_id, **fields))
    return (await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(other, loop))).code


@thorough
async def test_a_producer_with_an_old_route_is_refused_meanwhile(shop, monkeypatch):
    await fill(shop, 10)
    before = await stored(shop)
    await shop.admin.delete_topic("T")
    send, loop, codes = target.Target._send, asyncio.get_running_loop(), set()

    async def after_another(self, queue, batch):
        codes.add(await send_meanwhile(shop, loop, queue))
        return await send(self, queue, batch)

    monkeypatch.setattr(target.Target, "_send", after_another)
    await shop.run("restoreTopic -t T")
    assert codes == {ResponseCode.NO_PERMISSION}
    assert await stored(shop) == before


@thorough
async def test_a_message_that_arrives_meanwhile_is_noticed(shop, monkeypatch):
    await fill(shop, 10)
    await shop.admin.delete_topic("T")
    send, loop = target.Target._send, asyncio.get_running_loop()

    async def after_another(self, queue, batch):
        await send_meanwhile(shop, loop, queue, producer_group=RESTORE_GROUP)
        return await send(self, queue, batch)

    with monkeypatch.context() as patch:
        patch.setattr(target.Target, "_send", after_another)
        assert "holds other" in (await shop.run("restoreTopic -t T", code=1)).err
    assert "holds other" in (await shop.run("restoreTopic -t T", code=1)).err
    await shop.admin.delete_topic("T")  # this deletion is not the one to undo
    assert (await shop.run("restoreTopic -t T --json")).json["messages"] == 10


@thorough
async def test_special_messages_are_delivered_at_once(shop):
    group = shop.groups[GROUP]
    await shop.create("T", "-r 1 -w 1")
    await until(lambda: shop.table.route("T").queue_datas[0].write_queue_nums == 1)
    await shop.producer.send("T", "delayed", delay=0.05)
    await until(lambda: pull_all(group, "T"), what="the delivery")
    producer = TransactionProducer("tx", shop.name_server, check=lambda _: None)
    async with producer, producer.begin("T", "committed"):
        pass
    await until(lambda: group.apps["n0"].engine.reader.max_offset("T", 0) == 2, what="the commit")
    for body, flag in ((zlib.compress(b"packed"), SysFlag.COMPRESSED), (bytes(16 << 10), 0)):
        assert (
            await group.ask(await group.leader(), send_request("T", body, sys_flag=flag))
        ).code == 0
    await shop.admin.delete_topic("T")
    await shop.run("restoreTopic -t T")
    messages = await pull_all(group, "T")
    assert [m.body for m in messages] == [b"delayed", b"committed", b"packed", bytes(16 << 10)]
    assert {name for m in messages for name in m.properties}.isdisjoint(
        {"TRAN_MSG", "REAL_TOPIC", "TIMER_DELAY_MS", "TIMER_DELIVER_MS"}
    )
    assert messages[2].born_timestamp_ms == 1_700_000_000_000


@thorough
async def test_priorities_keep_their_levels(shop):
    await shop.admin.create_topic("P", priorities=3)
    for priority in (0, 2, 1, 2, 0, 1):
        await shop.producer.send("P", f"{priority}", priority=priority)
    before, settings = await stored(shop, "P", 3), await shop.admin.settings("P")
    await shop.admin.delete_topic("P")
    await shop.run("restoreTopic -t P")
    assert (await stored(shop, "P", 3), await shop.admin.settings("P")) == (before, settings)


@thorough
async def test_a_popped_message_without_an_ack_is_delivered_again(shop):
    for body in (b"done", b"popped", b"unread"):
        await shop.groups[GROUP].send("T", body)
    async with SimpleConsumer("pops", "T", shop.name_server, start="earliest") as consumer:
        await consumer.ack(*await consumer.receive(1))
        assert [m.body for m in await consumer.receive(1)] == [b"popped"]
        await shop.admin.delete_topic("T")
    await shop.run("restoreTopic -t T --offsets")
    assert (await shop.metadata(GROUP)).offset("pops", "T", 0) == 1


@thorough
@pytest.mark.parametrize(
    ("kind", "fault", "text"),
    [("data", "lose", "/data/"), ("data", "damage", "is damaged"), ("dir", "lose", "lacks")],
)
async def test_a_lost_or_damaged_object_is_refused(shop, tmp_path, kind, fault, text):
    await fill(shop, 100)
    before = await stored(shop)
    await shop.admin.delete_topic("T")
    await uploaded(shop.groups[GROUP])
    folder = next(tmp_path.glob(f"archive/*/{GROUP}/*/{kind}"))
    path = max(sorted(folder.iterdir())[1:-1], key=lambda one: one.stat().st_size)
    content = path.read_bytes()
    if fault == "lose":
        path.unlink()
    else:
        path.write_bytes(content.replace(b"    ", b"xxxx"))
    assert text in (await shop.run("restoreTopic -t T", code=1)).err
    path.write_bytes(content)
    await shop.run("restoreTopic -t T")
    assert await stored(shop) == before


@thorough
async def test_a_restored_group_has_two_generations(shop, tmp_path):
    group = shop.groups[GROUP]
    await fill(shop, 50)
    config = (await group.leader()).config
    await uploaded(group)
    await group.stop()
    backup.back_up(config, tmp_path / "backup", lambda _: None)
    shutil.rmtree(config.store_path_root_dir)
    backup.restore(config, tmp_path / "backup", lambda _: None)
    await group.start()
    generation = (await uploaded(group)).generation
    await fill(shop, 5)
    before = await stored(shop)
    await shop.admin.delete_topic("T")
    assert "has 2 generations" in (await shop.run("restoreTopic -t T", code=1)).err
    await shop.run(f"restoreTopic -t T --generation {generation}")
    assert await stored(shop) == before


@thorough
async def test_a_group_that_is_down_is_not_left_out_silently(shop):
    await shop.run(f"spreadTopic -t T -c {CLUSTER}")
    await shop.send(0, 1)
    before = await stored(shop)
    await shop.admin.delete_topic("T")
    await uploaded(shop.groups[SECOND])
    await shop.groups[SECOND].stop()
    assert f"{SECOND} had T" in (await shop.run("restoreTopic -t T", code=1)).err
    await shop.run(f"restoreTopic -t T -b {GROUP}")
    assert await stored(shop) == {key: found for key, found in before.items() if key[0] == GROUP}


@thorough
async def test_expired_objects_and_those_before_since_are_left_out(shop, tmp_path, monkeypatch):
    group = shop.groups[GROUP]
    await fill(shop, 100)
    monkeypatch.setattr(uploader, "SNAPSHOT_MS", 0)
    await group.stop()  # saves a snapshot after the object that is lost
    await group.start()
    await until(lambda: len([*tmp_path.glob(f"archive/*/{GROUP}/*/snapshot/*")]) > 1)
    before, time = await stored(shop), await now()
    await shop.admin.delete_topic("T")
    await uploaded(shop.groups[GROUP])
    objects = sorted(tmp_path.glob(f"archive/*/{GROUP}/*/data/*"))
    next(path for path in objects if b"%2000d" % 0 in path.read_bytes()).unlink()
    refusal = (await shop.run("restoreTopic -t T", code=1)).err
    since = refusal.split("--since ")[1].split()[0]
    assert "are left out" in (await shop.run(f"restoreTopic -t T --since {since} --as A")).err
    monkeypatch.setattr(topic_restore, "_HOUR_MS", 0)
    assert "are left out" in (await shop.run(f"restoreTopic -t T --until {time} --as B")).err
    for name in "AB":
        for queue, messages in (await stored(shop, name)).items():
            assert 0 < len(messages) < len(before[queue])
            assert messages == before[queue][-len(messages) :]


@thorough
async def test_it_works_with_users_and_tls(tmp_path):
    (tmp_path / "archive").mkdir()
    keys = Authority(tmp_path).keys("enforcing")
    (tmp_path / "tls").write_text("".join(f"{key}={value}\n" for key, value in keys.items()))
    more = ARCHIVED | WITH_USERS | {"tiered_store_file_path": tmp_path / "archive"}
    async with Brokers(tmp_path, name_servers=1, tls=TlsSettings(keys), **more) as group:
        env = {"NAMESRV_ADDR": await group.name_server(), "LEDGERMQ_TLS_FILE": f"{tmp_path}/tls"}
        leader = await group.leader()
        await until(lambda: ROOT.access_key in leader.metadata.users, what="the first user")
        root = env | {
            "LEDGERMQ_ACCESS_KEY": ROOT.access_key,
            "LEDGERMQ_SECRET_KEY": ROOT.secret_key,
        }

        async def run(line, variables=root, code=0):
            words = [Path(sys.executable).with_name("mqadmin"), *line.split()]
            options = {"env": os.environ | variables, "capture_output": True, "text": True}
            result = await asyncio.to_thread(subprocess.run, words, input="", **options)
            assert result.returncode == code, result.stderr
            return result.stdout

        await run(f"updateTopic -c {CLUSTER} -t T")
        await until(lambda: group.name_servers[0].server.table.route("T"))
        await run("sendMessage -t T -p order")
        await run(f"deleteTopic -c {CLUSTER} -t T")
        await run("restoreTopic -t T", env, code=1)
        assert "with 1 messages" in await run("restoreTopic -t T --offsets")
        assert "1 of them were there already" in await run("restoreTopic -t T")


@thorough
@pytest.mark.parametrize("is_finished", [False, True])
async def test_the_backlog_of_a_retiring_group_is_restored(shop, is_finished):
    await shop.send(0)
    retiring = asyncio.create_task(shop.run(f"retireGroup -b {GROUP}"))
    topics = (await shop.metadata(GROUP)).topics
    await until(lambda: f"%RETIRED%{GROUP}" in topics, what="the mark")
    await shop.send(1)
    if is_finished:
        await shop.consume("stock", 2)
        await retiring
    await shop.admin.delete_topic("T")
    await retiring
    await shop.run("restoreTopic -t T")
    wanted = [1] if is_finished else [0, 1]
    assert await shop.consume("late", len(wanted)) == [wanted] * KEYS
