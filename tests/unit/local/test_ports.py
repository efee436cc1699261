"""Finding ports in use and their processes."""

import os
import socket
from collections.abc import Iterator

import pytest

from ledgermq.local.errors import PortTakenError, TrialError
from ledgermq.local.machine import ports
from ledgermq.process.port_users import users_of
from tests.support.ports import reserve_port

HOST = "127.0.0.1"


@pytest.fixture
def listener() -> Iterator[socket.socket]:
    with socket.create_server((HOST, 0)) as server:
        yield server


def number(sock: socket.socket) -> int:
    port: int = sock.getsockname()[1]
    return port


def refusal(labels: dict[int, str]) -> list[str]:
    with pytest.raises(PortTakenError) as refused:
        ports.check_ports(HOST, labels)
    return str(refused.value).splitlines()


def test_names_pid_and_command_of_a_listener(listener: socket.socket) -> None:
    said = refusal({number(listener): "n1, Raft"})
    assert f"port {number(listener)} (n1, Raft) by pid {os.getpid()} (" in said[0]
    # Some test runners change the title of their process.
    assert "python" in said[0] or "pytest" in said[0]


def test_prints_one_line_per_process(listener: socket.socket) -> None:
    with socket.create_server((HOST, 0)) as other:
        said = refusal({number(listener): "a", number(other): "b"})
    assert len([line for line in said if line.startswith("Taken: ")]) == 1


def test_accepts_free_ports() -> None:
    port = reserve_port()
    socket.create_server((HOST, port)).close()
    ports.check_ports(HOST, {port: "namesrv"})


def test_two_callers_get_different_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    first = ports.reserve_block()
    second = ports.reserve_block()
    monkeypatch.setattr(ports.random, "sample", lambda *_: [first, second])
    with pytest.raises(TrialError, match="No hundred ports"):
        ports.reserve_block()


def test_finds_a_listener_on_all_addresses() -> None:
    with socket.create_server(("", 0)) as server:
        assert not ports.is_free(HOST, number(server))


def outgoing(listener: socket.socket) -> socket.socket:
    """A connection to `listener` from a port without any other connection, also no closed one."""
    return socket.create_connection(listener.getsockname(), source_address=(HOST, 0))


def test_retries_the_port_of_an_outgoing_connection(
    listener: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = outgoing(listener)
    port = number(client)
    pauses: list[float] = []

    def hang_up(seconds: float) -> None:
        pauses.append(seconds)
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
        client.close()

    monkeypatch.setattr(ports.time, "sleep", hang_up)
    assert ports.wait_for_outgoing(HOST, [port]) == []
    assert len(pauses) == 1


def test_does_not_wait_for_a_listener(
    listener: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ports.time, "sleep", lambda _: pytest.fail("waited"))
    assert ports.wait_for_outgoing(HOST, [number(listener)]) == [number(listener)]


def test_reports_an_outgoing_connection_that_remains(
    listener: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ports, "RETRY_S", 0.0)
    with outgoing(listener) as client:
        assert ports.wait_for_outgoing(HOST, [number(client)]) == [number(client)]
        assert f"pid {os.getpid()} (" in users_of(number(client))
