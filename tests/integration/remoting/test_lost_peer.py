"""Connections whose other machine has vanished, or that a firewall drops."""

import asyncio
import socket
import subprocess
import sys
from typing import Any

import pytest

from ledgermq.base.errors import ConnectError
from ledgermq.base.net.listening import port_trouble
from ledgermq.remoting import client, frame
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.command import request, response
from ledgermq.remoting.registry import ProcessorRegistry
from ledgermq.remoting.server import RemotingServer
from tests.support import until
from tests.support.output import read_line


async def test_retries_an_unanswered_connection_attempt(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """When packets are dropped, the kernel retransmits the first one after increasing pauses."""
    monkeypatch.setattr(client, "CONNECT_TIMEOUT_MS", 50)
    loop = asyncio.get_running_loop()
    connect, attempts = loop.create_connection, []

    async def unanswered(*arguments: Any, **more: Any) -> Any:
        attempts.append(arguments)
        if len(attempts) == 1:
            await asyncio.sleep(3600)
        return await connect(*arguments, **more)

    monkeypatch.setattr(loop, "create_connection", unanswered)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        pool = RemotingClient()
        with pytest.raises(ConnectError, match="no connection within"):
            await pool.connect(address, 10_000)
        monkeypatch.setattr(client, "CONNECT_TIMEOUT_MS", 30_000)
        assert not (await pool.connect(address)).closed
        await pool.close()


async def test_slow_name_lookup_does_not_count_as_connect_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """For example, a dead first server in resolv.conf delays each lookup by 5 s."""
    monkeypatch.setattr(client, "CONNECT_TIMEOUT_MS", 50)
    loop = asyncio.get_running_loop()
    look_up = loop.getaddrinfo

    async def slowly(*arguments: Any, **more: Any) -> Any:
        await asyncio.sleep(0.2)
        monkeypatch.setattr(client, "CONNECT_TIMEOUT_MS", 30_000)  # too late for a running timer
        return await look_up("127.0.0.1", *arguments[1:], **more)

    monkeypatch.setattr(loop, "getaddrinfo", slowly)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        pool = RemotingClient()
        connection = await pool.connect(f"some-host:{listener.getsockname()[1]}", 10_000)
        assert not connection.closed
        await pool.close()


@pytest.mark.skipif(bool(port_trouble("::1", 0)), reason="this machine has no IPv6")
async def test_prefers_ipv4_and_falls_back_to_ipv6(monkeypatch: pytest.MonkeyPatch) -> None:
    """Java connects to IPv4 first, so that old clients can decode the born host of a message."""

    async def getaddrinfo(*_: Any, **__: Any) -> Any:
        families = {socket.AF_INET6: "::1", socket.AF_INET: "127.0.0.1"}
        return [(f, socket.SOCK_STREAM, 6, "", (ip, 0)) for f, ip in families.items()]

    server, pool = RemotingServer(ProcessorRegistry()), RemotingClient()
    [port] = await server.start([0])
    only_ipv6 = RemotingServer(ProcessorRegistry(), host="::1")
    [other] = await only_ipv6.start([0])
    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", getaddrinfo)
    assert (await pool.connect(f"both:{port}")).remote == f"127.0.0.1:{port}"
    assert not (await pool.connect(f"both:{other}")).closed
    for part in (pool, server, only_ipv6):
        await part.close()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has TCP_USER_TIMEOUT")
async def test_enables_keepalive_probes() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        pool = RemotingClient()
        connection = await pool.connect(f"127.0.0.1:{listener.getsockname()[1]}")
        assert connection._transport is not None
        opened = connection._transport.get_extra_info("socket")
        assert opened.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert opened.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 1
        await pool.close()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has TCP_USER_TIMEOUT")
async def test_closes_a_connection_without_acknowledgements(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Unread data stays unacknowledged here, as when packets are dropped."""
    monkeypatch.setattr(client, "UNACKNOWLEDGED_MS", 300)
    lost: list[str] = []
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        pool = RemotingClient(on_close=lambda name, _: lost.append(name))
        connection = await pool.connect(address)
        outcomes: list[object] = []
        connection.call(request(1, body=bytes(16_000_000)), 60_000, outcomes.append)
        await until(lambda: lost == [address], timeout_s=30)
        assert pool.peek(address) is None
        assert len(outcomes) == 1
        await pool.close()


SERVER = """
import asyncio
from ledgermq.remoting.registry import ProcessorRegistry
from ledgermq.remoting.server import RemotingServer

async def main():
    print(*await RemotingServer(ProcessorRegistry(), host="127.0.0.1").start([0]), flush=True)
    await asyncio.sleep(60)

asyncio.run(main())
"""


def test_a_killed_server_resets_its_connections() -> None:
    with subprocess.Popen([sys.executable, "-c", SERVER], stdout=subprocess.PIPE) as server:
        port = int(read_line(server))
        with socket.create_connection(("127.0.0.1", port), 10) as connection:
            command = request(1)
            connection.sendall(frame.encode(command))
            assert connection.recv(4096)  # the server has accepted it
            server.kill()
            with pytest.raises(ConnectionResetError):
                connection.recv(1)


async def test_a_closing_server_delivers_its_answers() -> None:
    """A reset would drop what the other side has not received yet."""
    registry, size = ProcessorRegistry(), 8_000_000
    registry.add(1, lambda _connection, _command: response(0, body=bytes(size)))
    server = RemotingServer(registry, host="127.0.0.1")
    [port] = await server.start([0])
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(frame.encode(request(1)))
    await until(lambda: any(c.backlog_bytes for c in server.connections))
    await server.close()
    assert len(await reader.read(-1)) > size
    writer.close()
