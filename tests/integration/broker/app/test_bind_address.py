"""bindAddress: the broker listens for clients on this address only."""

import socket
from pathlib import Path

import pytest

from ledgermq.base.errors import CallerError
from ledgermq.base.net.listening import port_trouble
from ledgermq.broker import __main__ as main
from ledgermq.broker.app import BrokerApp
from ledgermq.remoting.message.ids import parse_offset_msg_id
from tests.support.brokers import HOST, Brokers
from tests.support.requests import send_request
from tests.support.standalone import StandaloneBroker, standalone_config

# On Linux all of 127.0.0.0/8 belongs to this machine.
OTHER = "127.0.0.2"
# An address for documentation (TEST-NET-3), which no machine has.
FOREIGN = "203.0.113.7"


def can_listen(host: str, port: int) -> bool:
    try:
        socket.create_server((host, port)).close()
    except OSError:
        return False
    return True


def assert_listens_on_host_only(port: int) -> None:
    for number in (port, port - 2):
        assert not can_listen(HOST, number)
        assert can_listen(OTHER, number)


async def test_group_node_listens_on_the_bind_address_only(tmp_path: Path) -> None:
    async with Brokers(tmp_path, bind_address=HOST) as group:
        await group.create_topic("T")
        app = await group.leader()
        assert_listens_on_host_only(app.config.listen_port)
        assert (await group.ask(app, send_request("T"))).code == 0


async def test_standalone_broker_listens_on_the_bind_address_only(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path, bind_address=HOST) as broker:
        assert_listens_on_host_only(broker.app.config.listen_port)
        await broker.restart(bind_address="0.0.0.0")
        assert not can_listen(OTHER, broker.app.config.listen_port)


@pytest.mark.skipif(bool(port_trouble("::1", 0)), reason="this machine has no IPv6")
async def test_group_with_ipv6_peers_elects_a_leader(tmp_path: Path) -> None:
    group = Brokers(tmp_path, nodes=3, broker_ip1="::1")
    group.peers = {name: ("::1", port) for name, (_, port) in group.peers.items()}
    async with group:
        await group.create_topic("T")
        leader = await group.leader()
        assert leader.config.address.startswith("[::1]:")
        for app in (leader, *await group.followers()):
            answer = await group.ask(app, send_request("T"))
            assert parse_offset_msg_id(answer.ext["msgId"]).ip == "::1"


async def test_start_fails_without_the_bind_address(tmp_path: Path) -> None:
    """The machine can lose the address after `check_machine`."""
    app = BrokerApp(standalone_config(tmp_path, bind_address=FOREIGN))
    with pytest.raises(CallerError, match=rf"cannot listen on {FOREIGN}:.*ip addr") as caught:
        await app.start()
    assert "lsof" not in str(caught.value)


def test_command_reports_the_line_of_a_foreign_bind_address(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ROCKETMQ_LOG_HOME", str(tmp_path / "logs"))
    monkeypatch.setattr(main, "BrokerApp", None)  # a started broker would not end
    conf = tmp_path / "broker.conf"
    conf.write_text(f"storePathRootDir={tmp_path}/store\nbindAddress={FOREIGN}\n")
    with pytest.raises(SystemExit, match=r"^1$"):
        main.main(["-c", str(conf)])
    [line] = capsys.readouterr().err.splitlines()
    assert f"{conf}:2: bindAddress is {FOREIGN}, no address of this machine" in line
    with pytest.raises(SystemExit, match=r"^1$"):
        main.main(["--check", "-c", str(conf)])
    problems = [x for x in capsys.readouterr().out.splitlines() if x.startswith("problem: ")]
    assert len(problems) == 1, "no second problem about the ports"
