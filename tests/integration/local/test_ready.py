"""`ledgermq ready`, asked about servers inside this process that a folder shows as processes."""

import asyncio
import json
import socket
import threading
from pathlib import Path

import pytest

from ledgermq.base.net.tls.contexts import ServerTls
from ledgermq.base.net.tls.settings import TlsSettings
from ledgermq.dledger.ids import Standing
from ledgermq.dledger.raft.core import RaftCore
from ledgermq.local import cli
from ledgermq.process import refused_start
from ledgermq.proxy.http2.server import GrpcServer
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import response
from ledgermq.remoting.registry import ProcessorRegistry
from ledgermq.remoting.server import RemotingServer
from ledgermq.tooling import ready
from tests.integration.broker.group.test_growth import add, start_with
from tests.support import until
from tests.support.brokers import Brokers, start_name_server
from tests.support.certificates import Authority
from tests.support.fake_proc import replace_proc, show


@pytest.fixture
def proc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A folder that replaces /proc."""
    return replace_proc(tmp_path / "proc", monkeypatch)


def show_process(
    proc: Path, pid: int, program: str, port: int, text: str = "", **keys: str
) -> None:
    """Add a server whose configuration file is named by a relative path."""
    words = ["python", f"/v/bin/{program}", "-c", "my own.conf"]
    folder = show(proc, pid, "/usr/bin/python3.11", words)
    lines = [f"{key} = {value}\n" for key, value in {"listenPort": port, **keys}.items()]
    (folder / "my own.conf").write_text(text or "".join(lines))


async def test_servers_of_a_machine(tmp_path: Path, proc: Path) -> None:
    async with Brokers(tmp_path, nodes=3, started=2, name_servers=1) as group:

        async def troubles(*, alive: bool = False) -> list[str]:
            found = await asyncio.to_thread(lambda: [*ready.states(alive=alive)])
            return [trouble for _, trouble in found]

        show_process(proc, 1, "mqnamesrv", group.name_servers[0].port)
        for pid, name in enumerate(group.peers, 2):
            show_process(proc, pid, "mqbroker", group.config(name).listen_port)
        await until(
            lambda: group.apps["n0"].engine.waiting_for.startswith("n2"), what="only n2 missing"
        )
        name_server, first, _, third = await troubles()
        assert (name_server, third) == ("", "does not answer")
        assert first.startswith("waits for n2 at ")
        assert await troubles(alive=True) == ["", "", "", "does not answer"]

        await group.start("n2")
        await group.followers()
        await until(lambda: all(app.log.core.votes for app in group.apps.values()))
        assert await troubles() == [""] * 4

        for app in await group.followers():
            await group.stop(app.config.dleger_self_id)
        await until(lambda: not any(app.node.ready for app in group.apps.values()))
        assert sorted(await troubles()) == [
            "",
            "does not answer",
            "does not answer",
            "has no leader",
        ]


@pytest.mark.usefixtures("proc")
def test_a_refused_start_names_the_way_past_the_start_limit_of_systemd(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ROCKETMQ_LOG_HOME", str(tmp_path))
    refused_start.save("mqbroker", "Add a line")
    trouble = dict(ready.states())["mqbroker"]
    assert "Add a line. Then start it again; with systemd, run systemctl reset-failed" in trouble


async def test_follower_that_does_not_reach_the_other(tmp_path: Path, proc: Path) -> None:
    async with Brokers(tmp_path, nodes=3, name_servers=1) as group:
        await group.create_topic("T")
        first, second = await group.followers()
        await until(lambda: all(app.log.core.votes for app in group.apps.values()))
        await first.log._peers._control[second.log.core.self_id].close()
        show_process(proc, 1, "mqbroker", first.config.listen_port)
        [(_, trouble)] = await asyncio.to_thread(lambda: [*ready.states()])
        assert trouble.startswith(f"does not reach {second.log.core.self_id} at ")


async def test_a_node_without_a_vote_is_only_alive(tmp_path: Path, proc: Path) -> None:
    async def trouble(*, alive: bool = False) -> str:
        [(_, found)] = await asyncio.to_thread(lambda: [*ready.states(alive=alive)])
        return found

    async with Brokers(tmp_path, nodes=2, name_servers=1, started=0) as group:
        await start_with(group, "n0", 1)
        await group.create_topic("T")
        new = await group.start("n1")
        show_process(proc, 1, "mqbroker", new.config.listen_port)
        # It gets the log, but no vote while the dLegerPeers of n0 is too short.
        assert (await add(group, "n1")).code == 1
        await group.followers()
        await until(lambda: new.log.core.standing is Standing.MEMBER)
        assert (await trouble()).startswith("has no vote yet")
        assert await trouble(alive=True) == ""

        await group.stop("n0")
        await group.start("n0")
        await group.send("T")
        assert (await add(group, "n1")).code == 0
        await group.followers()
        assert await trouble() == ""


async def test_a_waiting_name_server_is_only_alive(tmp_path: Path, proc: Path) -> None:
    server = await start_name_server(
        tmp_path / "names", need_wait_for_service=True, wait_seconds_for_service=3600
    )
    show_process(proc, 1, "mqnamesrv", server.port)
    [(_, trouble)] = await asyncio.to_thread(lambda: [*ready.states()])
    [(_, if_alive)] = await asyncio.to_thread(lambda: [*ready.states(alive=True)])
    await server.stop()
    assert (trouble, if_alive) == ("serves no routes yet (waitSecondsForService)", "")


@pytest.mark.parametrize("bound", [None, "0.0.0.0", "127.0.0.1", ""])
async def test_a_closed_name_server_is_ready_only_beside_brokers_for_this_machine(
    tmp_path: Path, proc: Path, bound: str | None
) -> None:
    registry = ProcessorRegistry()
    keys = response(ResponseCode.SUCCESS, body=f"a=1\nbindAddress={bound}\nc=2\n".encode())
    registry.add(RequestCode.GET_BROKER_CONFIG, lambda *_: keys)
    broker = RemotingServer(registry, host="127.0.0.1")
    [port] = await broker.start([0])
    server = await start_name_server(tmp_path / "names", bind_address="")
    show_process(proc, 1, "mqnamesrv", server.port)
    if bound is not None:
        show_process(proc, 2, "mqbroker", port)
    _, trouble = await asyncio.to_thread(lambda: next(ready.states()))
    _, if_alive = await asyncio.to_thread(lambda: next(ready.states(alive=True)))
    await server.stop()
    await broker.close()
    expected = "refuses other machines" if bound in (None, "0.0.0.0") else ""
    assert (trouble.partition(".")[0], if_alive) == (expected, "")


async def test_slow_nodes_are_ready_while_commits_can_rely_on_them(
    tmp_path: Path, proc: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.leader()
        await until(lambda: all(app.log.core.votes for app in group.apps.values()))
        for pid, name in enumerate(group.peers, 1):
            show_process(proc, pid, "mqbroker", group.config(name).listen_port)
        # The followers may connect to each other only after they have their votes.
        await until(lambda: asyncio.to_thread(lambda: not any(t for _, t in ready.states())))
        for slow in group.peers:
            monkeypatch.setattr(RaftCore, "laggards", {slow: "its fsyncs take 500 ms"})
            found = await asyncio.to_thread(lambda: [*ready.states()])
            assert [trouble for _, trouble in found] == [""] * 3


@pytest.mark.parametrize("leads", [True, False])
async def test_node_with_a_hung_fsync_is_not_ready(
    tmp_path: Path, proc: Path, monkeypatch: pytest.MonkeyPatch, leads: bool
) -> None:
    monkeypatch.setattr(ready, "SYNC_S", 0.2)
    async with Brokers(tmp_path, nodes=3, flush_disk_type="SYNC_FLUSH") as group:
        await group.create_topic("T")
        await until(lambda: all(app.log.core.votes for app in group.apps.values()))
        hung = await group.leader() if leads else (await group.followers())[0]
        show_process(proc, 1, "mqbroker", hung.config.listen_port)
        over = threading.Event()
        monkeypatch.setattr(hung.log.ledger.data, "sync", lambda: over.wait(30))
        await group.send("T")
        [(_, trouble)] = await asyncio.to_thread(lambda: [*ready.states()])
        over.set()
        assert trouble.startswith("has not synced")


async def test_a_broker_that_rejects_the_request_is_only_alive(proc: Path) -> None:
    registry = ProcessorRegistry()
    rejection = response(ResponseCode.NO_PERMISSION, "wrong password")
    registry.add(RequestCode.GET_BROKER_RUNTIME_INFO, lambda *_: rejection)
    server = RemotingServer(registry, host="127.0.0.1")
    [port] = await server.start([0])
    show_process(proc, 1, "mqbroker", port)
    [(_, trouble)] = await asyncio.to_thread(lambda: [*ready.states()])
    [(_, if_alive)] = await asyncio.to_thread(lambda: [*ready.states(alive=True)])
    await server.close()
    assert trouble.startswith("rejects the request for its state: wrong password. Its own files")
    assert if_alive == ""


async def test_servers_that_take_only_tls(tmp_path: Path, proc: Path) -> None:
    keys = Authority(tmp_path).keys() | {"tls.server.need.client.auth": "require"}
    server = await start_name_server(tmp_path / "names", tls=TlsSettings(keys))
    show_process(proc, 1, "mqnamesrv", server.port, **keys)
    show_process(proc, 2, "mqnamesrv", server.port, **keys | {"tls.server.keyPath": "/no/key"})
    good, bad = await asyncio.to_thread(lambda: [trouble for _, trouble in ready.states()])
    await server.stop()
    assert good == ""
    assert "/no/key cannot be read" in bad


async def test_endpoint_for_grpc_clients(tmp_path: Path, proc: Path) -> None:
    async def serve(_: object) -> None:
        """No call comes."""

    tls = {"tls.server.mode": "enforcing"}
    plain = GrpcServer(serve, host="127.0.0.1")
    only_tls = GrpcServer(serve, host="127.0.0.1", tls=ServerTls(TlsSettings(tls)))
    ports = [await server.start(0) for server in (plain, only_tls)]
    with socket.create_server(("127.0.0.1", 0)) as silent:
        for pid, port in enumerate((*ports, silent.getsockname()[1]), 1):
            text = json.dumps({"grpcServerPort": port, **(tls if port == ports[1] else {})})
            show_process(proc, pid, "mqproxy", 0, text=text)
        show_process(proc, 4, "mqproxy", 0, text="{")
        found = await asyncio.to_thread(lambda: [*ready.states()])
    for server in (plain, only_tls):
        await server.close()
    assert [trouble for _, trouble in found[:3]] == ["", "", "does not answer"]
    assert found[0][0] == f"mqproxy 127.0.0.1:{ports[0]}"
    assert "settings that cannot be used" in found[3][1]


def test_exit_code(
    proc: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def exit_code() -> int:
        with pytest.raises(SystemExit) as end:
            cli.main(["ready"])
        return int(end.value.code or 0)

    assert exit_code() == 5
    assert "No server of ledgermq runs" in capsys.readouterr().err
    monkeypatch.setattr(ready, "states", lambda **_: [("mqbroker h:1", "")])
    assert exit_code() == 0
    monkeypatch.setattr(
        ready, "states", lambda **_: [("mqbroker h:1", ""), ("mqbroker h:2", "waits")]
    )
    assert exit_code() == 1
    assert capsys.readouterr().out.endswith("mqbroker h:1 is ready\nmqbroker h:2 waits\n")
