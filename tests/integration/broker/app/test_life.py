"""Start and stop of a broker: no resource is leaked, no send is lost."""

import asyncio
import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from ledgermq.base.errors import CallerError, LedgerMQError, StorageError
from ledgermq.broker import __main__ as main
from ledgermq.broker.app import BrokerApp
from ledgermq.broker.group.dispatch import Dispatcher
from ledgermq.dledger.store.last_run import LastRunFile
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import ResponseCode
from tests.support import until
from tests.support.brokers import Brokers, pull_all
from tests.support.output import read_line
from tests.support.ports import reserve_port
from tests.support.requests import send_request
from tests.unit.dledger.logs import overwrite


def take(port: int) -> socket.socket:
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("0.0.0.0", port))
    holder.listen()
    return holder


@pytest.mark.parametrize("which", ["listen", "vip", "raft"])
async def test_start_on_a_port_in_use_fails_and_releases_all(tmp_path: Path, which: str) -> None:
    async with Brokers(tmp_path, name_servers=1) as group:
        await group.create_topic("T")
        assert await group.send("T") == 0
        await group.stop()
        config = group.config("n0")
        port = {
            "listen": config.listen_port,
            "vip": config.listen_port - 2,
            "raft": config.raft_address[1],
        }[which]
        tasks = asyncio.all_tasks()
        with take(port):
            app = BrokerApp(config)
            with pytest.raises(CallerError, match=rf"port {port}|:{port}") as caught:
                await app.start()
            assert f"lsof -i:{port}" in str(caught.value)
            await until(lambda: asyncio.all_tasks() <= tasks, what="the end of every task")
            assert not (tmp_path / "n0/abort").exists()
            for other in {config.listen_port, config.listen_port - 2} - {port}:
                take(other).close()
        await group.start()  # the store is unlocked and undamaged
        await group.leader()
        assert await group.send("T") == 1


async def test_refuses_a_store_in_use_and_one_of_another_node(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        await group.leader()
        with pytest.raises(CallerError, match="in use by another process"):
            BrokerApp(group.config("n0"))
        await group.stop()
        (tmp_path / "n0/dledger-n7").mkdir()
        with pytest.raises(CallerError, match=r"store of node 'n7', this node is 'n0'"):
            BrokerApp(group.config("n0"))
        (tmp_path / "n0/dledger-n7").rmdir()
        await group.start()
        await group.leader()


def test_command_reports_an_unusable_folder(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "file").write_text("")
    conf = tmp_path / "broker.conf"
    conf.write_text(
        "brokerName = G\nenableDLegerCommitLog = true\ndLegerGroup = G\ndLegerSelfId = n0\n"
        f"dLegerPeers = n0-127.0.0.1:1\nstorePathRootDir = {tmp_path}/file/store\n"
    )
    monkeypatch.setenv("ROCKETMQ_LOG_HOME", str(tmp_path / "logs"))
    with pytest.raises(SystemExit, match=r"^1$"):
        main.main(["-c", str(conf)])
    found = capsys.readouterr().err
    assert "Traceback" not in found
    assert re.search(rf"{tmp_path}/file.*Not a directory", found)


SILENT_RESOLVER = """
import os, socket, sys, time
from ledgermq.broker.__main__ import main
look_up = socket.getaddrinfo
def silent(host, *rest, **options):
    if host == "other.example":
        os.write(1, b"looks up\\n")  # one call: several threads look up at the same time
        time.sleep(300)
    return look_up(host, *rest, **options)
socket.getaddrinfo = silent
main(sys.argv[1:])
"""


def test_process_ends_although_the_resolver_is_silent(tmp_path: Path) -> None:
    (tmp_path / "broker.conf").write_text(
        "bindAddress=127.0.0.1\nenableDLegerCommitLog=true\ndLegerGroup=G\ndLegerSelfId=n0\n"
        f"dLegerPeers=n0-127.0.0.1:{reserve_port()};n1-other.example:1\n"
        f"listenPort={reserve_port(-2)}\nstorePathRootDir={tmp_path}/store\n"
    )
    argv = [sys.executable, "-c", SILENT_RESOLVER, "-c", str(tmp_path / "broker.conf")]
    env = os.environ | {"ROCKETMQ_LOG_HOME": str(tmp_path)}
    with subprocess.Popen(argv, env=env, stdout=subprocess.PIPE, text=True) as broker:
        try:
            read_line(broker, "^looks up$")
            broker.terminate()
            assert broker.wait(60) == 0
        finally:
            broker.kill()


async def test_abort_file_exists_while_the_node_runs_and_after_a_crash(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        await group.leader()
        assert (tmp_path / "n0/abort").exists()
        await group.stop()
        assert not (tmp_path / "n0/abort").exists()
        await group.start()
        await group.crash()
        assert (tmp_path / "n0/abort").exists()


async def test_failed_start_after_a_power_loss_does_not_lose_index_keys(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The power loss damages the end of the index, and only the first start detects it."""
    async with Brokers(tmp_path, max_hash_slot_num=64, max_index_num=64) as group:
        await group.leader()
        await group.create_topic("T")
        for key in ("K", "other", "last"):
            named = send_request("T", properties=f"KEYS\x01{key}\x02")
            assert (await group.ask(await group.leader(), named)).code == 0
        assert await found_by_key(group, "last")
        await group.stop()
        life = LastRunFile(tmp_path / "n0/dledger-n0")
        life.save("the start before", sync_flush=True, running=True)
        life.close()
        (index,) = (tmp_path / "n0/index").iterdir()
        overwrite(index, 40, bytes(64 * 4))  # the slots

        async def fail(*_: object) -> None:
            raise StorageError("interrupted")

        with monkeypatch.context() as broken:
            broken.setattr(Dispatcher, "start", fail)
            with pytest.raises(StorageError, match="interrupted"):
                await group.start()
            await group.crash()
        await group.start()
        await group.leader()
        assert await found_by_key(group, "K")


async def found_by_key(group: Brokers, key: str) -> tuple[int, ...]:
    """Physical offsets."""
    index = group.apps["n0"].engine.index
    assert index is not None
    return tuple((await index.query("T", key, 9, 0, 1 << 60)).offsets)


async def test_stop_leaves_no_task_and_no_connection(tmp_path: Path) -> None:
    tasks = asyncio.all_tasks()
    async with Brokers(tmp_path, nodes=3, name_servers=1) as group:
        await group.create_topic("T")
        await group.followers()
        for name in list(group.apps):
            await group.stop(name)
        await group.client.close()
    await until(lambda: asyncio.all_tasks() <= tasks, what="the end of every task")


@pytest.mark.parametrize("who", ["leader", "follower", "alone"])
@pytest.mark.parametrize("language", ["JAVA", "PYTHON"])
async def test_stop_during_sends_loses_none(tmp_path: Path, who: str, language: str) -> None:
    """Every stored send is acknowledged; the others get GO_AWAY, or lose their connection."""
    nodes = 1 if who == "alone" else 3
    async with Brokers(tmp_path, nodes=nodes, name_servers=1) as group:
        await group.create_topic("T")
        leader = await group.leader()
        app = leader if who != "follower" else (await group.followers())[0]
        client = RemotingClient()
        sent: dict[bytes, int] = {}

        async def produce(me: int) -> None:
            for i in range(100_000):
                body = b"%d-%d" % (me, i)
                try:
                    command = send_request("T", body)
                    command.language = language
                    reply = await client.request(app.config.address, command, 5000)
                except LedgerMQError:
                    return  # the node stops; a client uses another one
                if language == "PYTHON" and reply.code == ResponseCode.GO_AWAY:
                    return
                assert reply.code == 0
                sent[body] = int(reply.ext["queueOffset"])

        producers = [asyncio.create_task(produce(i)) for i in range(8)]
        await until(lambda: len(sent) > 40)
        await group.stop(app.config.dleger_self_id)
        await asyncio.gather(*producers)
        await client.close()
        if nodes == 1:
            await group.start()
        found = {m.body: m.queue_offset for m in await pull_all(group, "T")}
        assert found == sent
        assert await group.send("T") == len(found)


async def test_stop_hands_leadership_over_and_waits_for_the_routes(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3, name_servers=1) as group:
        await group.create_topic("T")
        leader = await group.leader()
        await group.followers()
        routes = group.name_servers[0].server.table

        def shown() -> str:
            brokers = routes.cluster_info().broker_addr_table
            return brokers["RaftNode00"].broker_addrs.get(0, "")

        await until(lambda: shown() == leader.config.address)
        term = leader.log.core.term
        await group.stop(leader.config.dleger_self_id)
        new = await group.leader()
        assert new.log.core.term == term + 1  # handed over, not elected after a timeout
        assert shown() == new.config.address


async def test_failed_node_takes_no_sends_and_stops(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        await group.create_topic("T")
        app = await group.leader()
        app.replica._stop(StorageError("the disk is gone"))
        app.replica._stop(StorageError("again"))
        assert str(app.failed.result()) == "the disk is gone"
        sending = asyncio.create_task(group.ask(app, send_request("T")))
        assert not app.node.ready
        await group.stop()
        assert (await sending).code == ResponseCode.GO_AWAY
        assert (tmp_path / "n0/abort").exists()
        take(app.config.listen_port).close()


async def test_stop_closes_all_parts_although_one_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Brokers(tmp_path) as group:
        app = await group.leader()

        close = app.dispatcher.close

        async def fail() -> None:
            await close()
            raise StorageError("no more writes")

        monkeypatch.setattr(app.dispatcher, "close", fail)
        with pytest.raises(StorageError, match="no more writes"):
            await group.stop()
        assert app.log._closed
        take(app.config.listen_port).close()
        await group.start()
        await group.leader()


async def test_repeated_job_continues_after_an_error(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        app = await group.leader()
        runs = 0

        def job() -> None:
            nonlocal runs
            runs += 1
            raise RuntimeError("once")

        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda *_: None)
        app._repeat((0.001, job))
        await until(lambda: runs > 2)
        app._timers.pop((0.001, job)).cancel()
        loop.set_exception_handler(None)
