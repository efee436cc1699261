"""Real brokers on small disks that really run out. Mounting them needs root."""

# mypy: allow-untyped-defs, allow-untyped-calls, no-check-untyped-defs

import asyncio
import json
import os
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from itertools import count

import pytest
from celery import Celery
from kombu.exceptions import OperationalError

import ledgermq.celery  # noqa: F401
from ledgermq import Admin, ClientError, Consumer, Producer, SimpleConsumer
from ledgermq.base.tasks import cancel_all
from ledgermq.celery_transport.link import links
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.drill.celery_workers import APP, Workers
from tests.support import until
from tests.support.cluster import ROOT, Cluster, ask
from tests.support.disks import small_disk
from tests.support.masters import Masters

pytestmark = pytest.mark.chaos

FILE_BYTES = 512 << 10
CONF = {
    "mappedFileSizeCommitLog": FILE_BYTES,
    "mappedFileSizeConsumeQueue": 4000,
    "maxMessageSize": 100_000,
    "maxHashSlotNum": 1000,
    "maxIndexNum": 5000,
    "flushDiskType": "SYNC_FLUSH",
}
both = pytest.mark.parametrize("nodes", [3, 1], ids=["group", "master"])


@contextmanager
def brokers(folder, nodes, files=(20, 20, 20), **keys):
    conf = {key: str(value) for key, value in (CONF | keys).items()}
    is_group = nodes > 1
    cluster = (
        Cluster(folder, extra_conf=conf)
        if is_group
        else Masters(folder, ["broker-a"], extra_conf=conf)
    )
    with ExitStack() as stack:
        for node, size in zip(cluster.nodes, files, strict=False):
            stack.enter_context(small_disk(node.folder / "store", size * FILE_BYTES))
        yield stack.enter_context(cluster)


def used(cluster, without=None):
    found = (shutil.disk_usage(n.folder / "store") for n in cluster.nodes if n is not without)
    return max(usage.used / usage.total for usage in found)


def has_equal_logs(cluster):
    replies = (ask(n.address, request(RequestCode.GET_BROKER_RUNTIME_INFO)) for n in cluster.nodes)
    with suppress(ConnectionRefusedError):  # a node may still be starting
        return len({json.loads(r.body)["table"]["commitLogMaxOffset"] for r in replies}) == 1
    return False


def last_snapshot(node):
    names = (path.name for path in node.folder.glob("store/dledger-*/snapshot/*"))
    return max(map(int, filter(str.isdigit, names)), default=-1)


def take_last_bytes(node):
    with pytest.raises(OSError, match="No space"):
        (node.folder / "store/other").write_bytes(bytes(40 << 20))


async def create(cluster, *topics, kept=False):
    """Nobody reads Clicks, so its messages may go."""
    async with Admin(cluster.name_server) as admin:
        for topic in topics:
            attributes = {"keep.unread.for": topic.lower()} if kept else {}
            attributes |= {"hold.unread": "false"} if topic == "Clicks" else {}
            await admin.create_topic(topic, queues=4, attributes=attributes)


async def fill(cluster, topic, size, up_to=2.0, **options):
    """Send until the disk is so full, or refuses sends; return the acknowledged numbers."""
    sent, numbers = set(), count()

    async def send():
        with suppress(ClientError):
            while used(cluster) < up_to:
                n = next(numbers)
                await producer.send(topic, n.to_bytes(4) + os.urandom(size), **options)
                sent.add(n)

    async with Producer("shop", cluster.name_server) as producer:
        await asyncio.gather(*(send() for _ in range(8)))
    return sent


async def drain(cluster, topic, sent, kind=SimpleConsumer, halfway=None):
    missing = set(sent)

    async def handle(message):
        missing.discard(int.from_bytes(message.body[:4]))

    async def pop_singly():
        while True:
            with suppress(ClientError):
                for message in await consumer.receive(1, timeout=1, invisible=10):
                    await consumer.ack(message)
                    await handle(message)

    async with kind(topic.lower(), topic, cluster.name_server, start="earliest") as consumer:
        is_plain = kind is SimpleConsumer and not halfway
        work = [pop_singly() for _ in range(4)] if is_plain else [consumer.run(handle)]
        tasks = list(map(asyncio.create_task, work))
        try:
            while left := len(missing):
                what = f"one of {left} messages of {len(sent)}, at {used(cluster):.0%}"
                await until(lambda left=left: len(missing) < left, 70, what)
                if halfway and left < len(sent) // 2:
                    halfway = await asyncio.to_thread(halfway)
        finally:
            await cancel_all(*tasks)


async def takes_sends(cluster, topic="Probe"):
    async def send():
        with suppress(ClientError):
            return await producer.send(topic, bytes(3000))

    async with Producer("shop", cluster.name_server) as producer:
        await until(send, 45, f"a send, at {used(cluster):.0%}")


@both
@pytest.mark.parametrize("size", [20, 500, 20_000])
async def test_kept_messages_fill_the_disk_and_drain(tmp_path, nodes, size):
    with brokers(tmp_path, nodes) as cluster:
        await create(cluster, "Tasks", kept=True)
        sent = await fill(cluster, "Tasks", size)
        assert len(sent) * (size + 300) > 10 * FILE_BYTES
        await takes_sends(cluster)
        await drain(cluster, "Tasks", sent)
        await takes_sends(cluster, "Tasks")


@both
async def test_a_backlog_gets_the_room_of_a_neighbours_read_messages(tmp_path, nodes):
    """Each disk has a node of a busy broker group, and one of a quiet group."""
    conf = {key: str(value) for key, value in CONF.items()}
    conf["enableDLegerCommitLog"] = str(nodes > 1)
    busy = Cluster(tmp_path / "busy", brokers=nodes, extra_conf=conf)
    conf |= {"brokerName": "Quiet", "brokerClusterName": "Other", "namesrvAddr": busy.name_server}
    quiet = Cluster(tmp_path / "quiet", brokers=nodes, name_servers=0, extra_conf=conf)
    size = 60 * FILE_BYTES
    with ExitStack() as stack:
        for own, other in zip(busy.nodes, quiet.nodes, strict=True):
            stack.enter_context(small_disk(own.folder / "store", size))
            (own.folder / "store/other").mkdir()
            (other.folder / "store").symlink_to(own.folder / "store/other")
        stack.enter_context(busy)
        await create(busy, "Clicks")
        await fill(busy, "Clicks", 20_000, 0.84)
        stack.enter_context(quiet)
        async with Admin(busy.name_server) as admin:

            async def create_tasks():
                with suppress(ClientError):
                    return await admin.create_topic("Tasks", queues=4, cluster="Other") or True

            await until(create_tasks, 30)
        sent = []
        async with Producer("shop", busy.name_server) as producer:
            with pytest.raises(ClientError, match="unread messages of Tasks"):  # noqa: PT012
                for n in count():
                    await producer.send("Clicks", os.urandom(20_000))
                    await producer.send("Tasks", n.to_bytes(4) + os.urandom(20_000))
                    sent.append(n)
        assert 0.5 < len(sent) * 20_000 / size < 0.66
        await takes_sends(busy, "Clicks")
        await drain(busy, "Tasks", sent)
        await takes_sends(busy, "Tasks")


@both
@pytest.mark.parametrize("forcibly", [True, False])
@pytest.mark.parametrize(("kind", "size"), [(SimpleConsumer, 300), (Consumer, 8000)])
async def test_delayed_messages_fill_the_disk_and_drain(tmp_path, nodes, forcibly, kind, size):
    with brokers(tmp_path, nodes, [10] * 3, cleanFileForciblyEnable=forcibly) as cluster:
        await create(cluster, "Tasks")
        due = datetime.now(UTC) + timedelta(seconds=20)
        await drain(cluster, "Tasks", await fill(cluster, "Tasks", size, deliver_at=due), kind)


async def test_a_new_leader_leaves_room_for_the_waiting_messages(tmp_path):
    """The senders are ready before its first survey, and no file may go."""
    with brokers(tmp_path, 3, [10] * 3, cleanFileForciblyEnable=False) as cluster:
        await create(cluster, "Tasks")
        due = datetime.now(UTC) + timedelta(seconds=25)
        sent = await fill(cluster, "Tasks", 8000, deliver_at=due)
        leader = cluster.leader()
        more = asyncio.gather(*(fill(cluster, "Tasks", 8000, deliver_at=due) for _ in range(8)))
        await asyncio.sleep(0.5)
        await asyncio.to_thread(cluster.terminate, leader)
        assert sum(map(len, await more)) < len(sent) / 8
        await drain(cluster, "Tasks", sent, Consumer)


@both
@pytest.mark.parametrize("size", [20, 8000])
async def test_unread_messages_fill_the_disk_and_drain(tmp_path, nodes, size):
    """The notes of single pops are larger than the small messages."""
    with brokers(tmp_path, nodes) as cluster:
        await create(cluster, "Tasks", "Probe")
        async with SimpleConsumer("tasks", "Tasks", cluster.name_server, start="earliest"):
            pass
        sent = await fill(cluster, "Tasks", size)
        assert len(sent) * (size + 300) > 10 * FILE_BYTES
        await takes_sends(cluster)
        await drain(cluster, "Tasks", sent)
        await takes_sends(cluster, "Tasks")


@both
async def test_workers_drain_behind_the_backlog_of_absent_ones(tmp_path, nodes):
    with brokers(tmp_path, nodes) as cluster:
        await create(cluster, "Reports", "Tasks", kept=True)
        reports = await fill(cluster, "Reports", 2000, 0.45)
        await drain(cluster, "Tasks", await fill(cluster, "Tasks", 700))
        await takes_sends(cluster)
        await drain(cluster, "Reports", reports)


async def test_a_drain_survives_its_leader(tmp_path):
    with brokers(tmp_path, 3) as cluster:
        await create(cluster, "Tasks", kept=True)
        sent = await fill(cluster, "Tasks", 1000)
        await drain(cluster, "Tasks", sent, halfway=lambda: cluster.kill9(cluster.leader()))
        await takes_sends(cluster)


@both
@pytest.mark.parametrize("restarts", [False, True])
async def test_brokers_free_a_disk_whose_last_bytes_another_program_takes(
    tmp_path, nodes, restarts
):
    with brokers(tmp_path, nodes, [80] * 3, mappedFileSizeCommitLog=4 << 20) as cluster:
        await create(cluster, "Clicks", "Probe")
        await create(cluster, "Tasks", kept=True)
        async with Producer("shop", cluster.name_server) as producer:
            await producer.send("Tasks", bytes(4))
        await fill(cluster, "Clicks", 50_000, 0.75)
        await until(lambda: has_equal_logs(cluster), 30, "equal logs")  # else see the next test
        for node in cluster.nodes if restarts else ():
            cluster.kill9(node)
        for node in cluster.nodes:
            take_last_bytes(node)
            if restarts:
                cluster.spawn(node)
        await until(lambda: used(cluster) < 0.86, 45, "the removal")
        await takes_sends(cluster)
        assert used(cluster) > 0.7
        await drain(cluster, "Tasks", {0})


@pytest.mark.parametrize("mode", ["sync", "async"])
async def test_a_slave_follows_a_carrying_master_and_frees_its_full_disk(tmp_path, mode):
    conf = {key: str(value) for key, value in CONF.items()}
    conf["mappedFileSizeCommitLog"] = str(4 * FILE_BYTES)
    cluster = Masters(tmp_path, ["broker-a", "broker-a-s"], conf=f"2m-2s-{mode}", extra_conf=conf)
    master, slave = cluster.nodes

    async def send_clicks(disks):
        async with Producer("shop", cluster.name_server) as producer:
            for _ in range(int(disks * 64 * FILE_BYTES / 50_000)):
                await producer.send("Clicks", os.urandom(50_000))
                await asyncio.sleep(0.01)
        await until(lambda: has_equal_logs(cluster), 20, "equal logs")

    with ExitStack() as stack:
        for node in cluster.nodes:
            stack.enter_context(small_disk(node.folder / "store", 64 * FILE_BYTES))
        stack.enter_context(cluster)
        await create(cluster, "Clicks")
        await create(cluster, "Tasks", kept=True)
        sent = await fill(cluster, "Tasks", 50_000, 0.25)
        await send_clicks(1.5)
        logs = "".join(path.read_text() for path in slave.folder.glob("logs/**/*.log"))
        assert "the master is not followed" not in logs
        if mode == "async":
            take_last_bytes(slave)
            await send_clicks(1)
        cluster.kill9(master)
        await drain(cluster, "Tasks", sent, Consumer)


@pytest.mark.parametrize("has_snapshot", [True, False])
async def test_a_follower_lacks_the_room_for_the_record_of_a_removal(tmp_path, has_snapshot):
    with brokers(tmp_path, 3, [80] * 3, mappedFileSizeCommitLog=4 << 20) as cluster:
        await create(cluster, "Clicks", "Probe")
        await create(cluster, "Tasks", kept=True)
        sent = await fill(cluster, "Tasks", 50_000, 0.05)
        await fill(cluster, "Clicks", 50_000, 0.6)
        behind = next(node for node in cluster.nodes if node is not cluster.leader())
        await until(lambda: has_equal_logs(cluster), 30, "equal logs")
        if has_snapshot:
            await until(lambda: last_snapshot(behind) > 300, 45, "a snapshot")
        cluster.kill9(behind)
        await fill(cluster, "Clicks", 50_000, 0.75)
        for node in cluster.nodes:
            take_last_bytes(node)
        cluster.spawn(behind)
        await until(lambda: used(cluster, without=behind) < 0.86, 45, "the removal")
        await takes_sends(cluster)
        if not has_snapshot:  # see known-faults.md
            (behind.folder / "store/other").unlink()
        await until(lambda: has_equal_logs(cluster), 45, "equal logs")
        cluster.kill9(cluster.leader())
        await takes_sends(cluster)
        await drain(cluster, "Tasks", sent)


@pytest.mark.parametrize(
    ("nodes", "files", "files_per_s"),
    [(3, [20] * 3, 2), (1, [20], 2), (3, [200, 20, 20], 0.5)],
    ids=["group", "master", "small followers"],
)
async def test_a_fast_writer_is_not_refused_and_the_log_stays_long(
    tmp_path, nodes, files, files_per_s
):
    with brokers(tmp_path, nodes, files, preferredLeaderId="n0") as cluster:
        await create(cluster, "Clicks")
        await fill(cluster, "Clicks", 50_000, 0.8)
        seen, end_s = [], time.monotonic() + 40
        async with Producer("shop", cluster.name_server) as producer:
            if files[0] > files[-1]:
                await until(lambda: cluster.leader() is cluster.nodes[0], 60, "the large disk")
            while time.monotonic() < end_s:
                await producer.send("Clicks", os.urandom(FILE_BYTES // 10))
                await asyncio.sleep(0.1 / files_per_s)
                seen.append(used(cluster))
        assert min(seen) > 0.72
        logs = cluster.nodes[0].folder.glob("logs/**/*.log")
        assert "sends are refused" not in "".join(path.read_text() for path in logs)


@pytest.mark.parametrize(
    "command", [["demo"], ["chaos", "--only", "kill the leader"]], ids=["demo", "chaos"]
)
def test_no_drill_passes_on_a_disk_that_takes_no_message(tmp_path, command):
    with small_disk(folder := tmp_path / "d", 1000 << 20):
        (folder / "photos").write_bytes(bytes(910 << 20))
        done = subprocess.run(
            [sys.executable, "-m", "ledgermq", *command],
            cwd=tmp_path,
            env=os.environ | {"TMPDIR": str(folder), "PYTHONPATH": str(ROOT)},
            capture_output=True,
            text=True,
            check=False,
        )
    assert done.returncode == 1
    assert "No send was acknowledged before" in done.stderr
    assert "set diskSpaceEnoughFreeBytes" in done.stderr


@pytest.mark.parametrize("up_to", [0, 0.92], ids=["at its limit", "with another program's files"])
def test_a_celery_worker_starts_and_drains_its_backlog(tmp_path, monkeypatch, up_to):
    monkeypatch.setattr("ledgermq.celery_transport.link.SEND_S", 3)
    with brokers(tmp_path, 3) as cluster, ExitStack() as stack:
        workers = Workers(tmp_path, url := f"ledgermq://{cluster.name_server}")
        stack.callback(workers.close)
        stack.callback(links.close)
        app, sent = Celery(broker=url, set_as_current=False), 0
        with suppress(OperationalError):
            while True:
                padding = {"padding": os.urandom(10_000).hex()}
                app.send_task(f"{APP}.count", [sent], headers=padding, retry=False)
                sent += 1
        assert used(cluster) > 0.6
        ballast = bytes(int(max(up_to - used(cluster), 0) * 20 * FILE_BYTES))
        for node in cluster.nodes:
            (node.folder / "store/other").write_bytes(ballast)
        workers.start()
        workers.wait_for(sent)
        app.send_task(f"{APP}.count", [sent])
