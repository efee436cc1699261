"""The ways in which a leader holds the group address."""

import asyncio
import shutil
import socket
import sys

import pytest

from ledgermq.base.errors import CallerError
from ledgermq.broker.address import holder, shared_socket
from ledgermq.broker.address.holder import CommandHolder
from ledgermq.remoting.client import RemotingClient
from tests.support import until
from tests.support.brokers import GROUP, HOST, Brokers
from tests.unit.broker.config.config_files import load

from .group import node_at, with_shared_socket

# --- the shared socket --------------------------------------------------------------------------


async def test_the_leader_accepts_whichever_nodes_were_restarted(tmp_path, monkeypatch):
    monkeypatch.setattr(shared_socket, "_UNCLAIMED_S", 60)
    async with with_shared_socket(tmp_path / ("long" * 30)) as group:
        host, port = group.config("n0").group_place
        for _ in range(3):
            name = (await group.leader()).config.dleger_self_id
            assert await node_at(f"{host}:{port - 2}") == name
            await group.crash(name)
            # Made during the election: the connection waits and is not refused.
            assert await node_at(f"{host}:{port}") == (await group.leader()).config.dleger_self_id
            await group.start(name)
            await group.followers()
    socket.create_server((host, port)).close()


async def test_a_survivor_without_a_majority_accepts(tmp_path, monkeypatch):
    monkeypatch.setattr(shared_socket, "_UNCLAIMED_S", 0.1)
    async with with_shared_socket(tmp_path) as group:
        leader, (follower, last) = await group.leader(), await group.followers()
        for app in (follower, leader):
            await group.crash(app.config.dleger_self_id)
        assert await node_at(last.config.group_address) == last.config.dleger_self_id


@pytest.mark.parametrize("folder", ["kept", "removed", "unusable"])
@pytest.mark.thorough
async def test_a_taken_port_stops_the_start_but_a_stalled_node_does_not(
    tmp_path, monkeypatch, folder
):
    monkeypatch.setattr(shared_socket, "_OFFER_S", 0.1)
    monkeypatch.setattr(shared_socket, "_RECEIVE_S", 0.05)
    async with with_shared_socket(tmp_path, started=0) as group:
        config = group.config("n0")
        with socket.create_server(config.group_place), socket.socket(socket.AF_UNIX) as stalled:
            with pytest.raises(CallerError, match=r"groupAddress.*cannot listen.*lsof.*all nodes"):
                await group.start("n0")
            path = config.group_address_socket_dir / f"group-{config.group_place[1]}-n1.sock"
            path.parent.mkdir()
            with shared_socket._short_name(path) as name:
                stalled.bind(name)
            stalled.listen()
            app = await group.start("n0")
            assert "does not pass them on" in app.services.status()["groupAddressProblem"]
            if folder != "kept":
                shutil.rmtree(path.parent)
            if folder == "unusable":
                path.parent.touch()
        await until(lambda: "pass them" not in app.services.status().get("groupAddressProblem", ""))
        assert ("groupAddressProblem" in app.services.status()) == (folder == "unusable")
        assert await node_at(config.group_address) == "n0"


@pytest.mark.slow
async def test_external_sockets_may_come_late_and_be_replaced(tmp_path, monkeypatch):
    monkeypatch.setattr(shared_socket, "_UNCLAIMED_S", 60)
    async with with_shared_socket(tmp_path, group_address_socket_external=True) as group:
        config = group.config("n0")
        host, port = config.group_place
        words = "ledgermq.broker.address.mqaddress", "socket", str(port), tmp_path / "sockets"

        def problems():
            return [a.services.status().get("groupAddressProblem", "") for a in group.apps.values()]

        for _ in range(2):
            await until(lambda: all("mqaddress socket" in text for text in problems()))
            process = await asyncio.create_subprocess_exec(sys.executable, "-m", *words)
            try:
                await until(lambda: not any(problems()))
                await group.followers()
                name = (await group.leader()).config.dleger_self_id
                assert await node_at(f"{host}:{port - 2}") == name
                await group.crash(name)
                assert await node_at(config.group_address) in group.apps
                await group.start(name)
            finally:
                process.kill()
                await process.wait()


# --- the command --------------------------------------------------------------------------------


@pytest.fixture
def runs(tmp_path, monkeypatch):
    """The file to which a test's command appends its arguments."""
    monkeypatch.setattr(holder, "_RELEASE_S", 0.05)
    monkeypatch.setattr(holder, "_RETRY_S", 0.05)
    (tmp_path / "runs").touch()
    return tmp_path / "runs"


def noting(runs, then=":"):
    return f"""sh -c 'echo $1 >>"$0"; {then}' '{runs}'"""


async def test_up_and_down_do_not_overtake_each_other(runs):
    command = CommandHolder(noting(runs, 'sleep 0.05; echo done >>"$0"'), list, bool)
    await command.start()
    await until(runs.read_text)
    command.lead(True)
    await until(lambda: "up" in runs.read_text())
    command.lead(False)
    await command.close()
    assert runs.read_text().split() == ["down", "done", "up", "done", "down", "done"]


async def test_a_failed_command_is_reported_and_retried(runs):
    command = CommandHolder(
        noting(runs, 'test -e "$0.ok" || { echo no  rights; exit 3; }'), list, bool
    )
    command.lead(True)
    await command.start()
    await until(lambda: command.problem.endswith("up ended with exit code 3: no rights"))
    runs.with_suffix(".ok").touch()
    await until(lambda: not command.problem)
    await command.close()


@pytest.mark.parametrize(
    ("text", "problem"),
    [("sh -c 'sleep 60'", "did not finish within"), ("/no/such", "cannot be started: No such")],
)
async def test_a_command_that_hangs_or_is_missing_blocks_no_stop(text, problem, monkeypatch):
    create, processes = asyncio.create_subprocess_exec, []

    async def record(*args, **kwargs):
        processes.append(await create(*args, **kwargs))
        return processes[-1]

    monkeypatch.setattr(asyncio, "create_subprocess_exec", record)
    monkeypatch.setattr(holder, "_KILL_S", 60)
    monkeypatch.setattr(holder, "_TIMEOUT_S", 0.1)
    command = CommandHolder(text, list, bool)
    await command.start()
    await command.close()
    assert problem in command.problem
    assert all(process.returncode is not None for process in processes)


async def test_a_former_leader_resets_the_connections_of_the_floating_ip(tmp_path, runs):
    more = {"group_address": f"{HOST}:9", "group_address_command": noting(runs)}
    async with Brokers(tmp_path, nodes=3, **more) as group:
        old, (new, _) = await group.leader(), await group.followers()
        await until(lambda: runs.read_text().count("down") >= 3 and "up" in runs.read_text())
        client = RemotingClient()
        connection = await client.connect(old.config.address)
        runs.write_text("")
        await until(lambda: old.log.transfer(new.config.dleger_self_id) or new.node.ready)
        await until(lambda: connection.closed and {*runs.read_text().split()} == {"up", "down"})
        await client.close()


async def test_routes_have_the_leader_itself_while_it_cannot_take_the_address(tmp_path, runs):
    command = noting(runs, 'test $1 = down -o -e "$0.ok"')
    more = {"group_address": f"{HOST}:9", "group_address_command": command}
    async with Brokers(tmp_path, nodes=3, name_servers=1, **more) as group:
        leader, _ = await group.leader(), await group.followers()
        await group.name_server()
        table = group.name_servers[0].server.table
        await until(lambda: len(table.member_group(GROUP).broker_addrs) == 3)
        await until(lambda: not table.group_addresses(GROUP), what="the nodes' own addresses")
        assert table.member_group(GROUP).broker_addrs[0] == leader.config.address
        assert table.send_addresses(GROUP) == [], "write aliases would move keys"
        await until(leader.registrar.servers_without_group_address)
        assert "groupAddressUnusedBy" not in leader.services.status()
        runs.with_suffix(".ok").touch()
        await until(lambda: table.group_addresses(GROUP), what="the group address in the routes")


# --- the configuration --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("groupAddress=10.0.0.9", "broker.conf:1: groupAddress holds '10.0.0.9', not host:port"),
        ("groupAddress=0.0.0.0:30911", "which clients cannot dial"),
        ("groupAddress=a:3;b:3", "which clients cannot dial"),
        ("groupAddress=10.0.0.7:10911", "this node's own address"),
        ("groupAddressCommand=move", "groupAddressCommand needs groupAddress"),
        ("groupAddress=a:3\ngroupAddressCommand=move 'ip", "no closing quotation"),
        ("groupAddress=a:3\ngroupAddressCommand=x\ngroupAddressSocketDir=/x", "two ways"),
        ("groupAddress=a:3\ngroupAddressSocketExternal=true", "needs groupAddressSocketDir"),
        ("groupAddress=a:10913\ngroupAddressSocketDir=/x", "need the same port"),
    ],
)
def test_wrong_settings_stop_the_start(tmp_path, text, error):
    with pytest.raises(CallerError, match=error):
        load(tmp_path, text)
