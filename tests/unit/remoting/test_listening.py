"""Listening on addresses of both IP families, and waiting for ports."""

import asyncio
import contextlib
import errno
import os
import socket
import time
from pathlib import Path

import pytest

from ledgermq.base.errors import CallerError
from ledgermq.base.net import acceptor, listening
from ledgermq.process.event_loop import new_event_loop
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from ledgermq.remoting.registry import ProcessorRegistry
from ledgermq.remoting.server import RemotingServer
from tests.support import until
from tests.support.ports import reserve_port


def has_ipv6() -> bool:
    return not listening.port_trouble("::1", 0)


@pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6")
@pytest.mark.parametrize("host", listening.EVERY_ADDRESS)
async def test_listens_on_ipv4_and_ipv6(host: str) -> None:
    server, client = RemotingServer(ProcessorRegistry(), host=host), RemotingClient()
    [port] = await server.start([0])
    for address in ("127.0.0.1", "[::1]"):
        answer = await client.request(f"{address}:{port}", request(RequestCode.HEART_BEAT), 3000)
        assert answer.code == ResponseCode.REQUEST_CODE_NOT_SUPPORTED
    await client.close()
    await server.close()


@pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6")
async def test_port_in_use_by_ipv6_is_refused() -> None:
    port = reserve_port()  # one that the system selects for ::1 can be in use by IPv4
    with socket.create_server(("::1", port), family=socket.AF_INET6):
        assert listening.port_trouble("0.0.0.0", port) == os.strerror(errno.EADDRINUSE)
        with pytest.raises(CallerError, match="in use"):
            await RemotingServer(ProcessorRegistry()).start([port])
    assert listening.port_trouble("0.0.0.0", port) == "", "no socket was left open"


@pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6")
async def test_port_0_avoids_a_port_in_use_by_ipv6(monkeypatch):
    loop, taken = asyncio.get_running_loop(), reserve_port()
    create, selections = loop.create_server, iter([taken])

    async def create_server(factory, host, port, **more):
        return await create(factory, host, port or next(selections, 0), **more)

    monkeypatch.setattr(loop, "create_server", create_server)
    with socket.create_server(("::1", taken), family=socket.AF_INET6):
        servers = await listening.listen(asyncio.Protocol, "0.0.0.0", 0)
    ipv4, ipv6 = (server.sockets[0].getsockname()[1] for server in servers)
    await listening.stop_listening(servers)
    assert ipv4 == ipv6 != taken
    assert listening.port_trouble("0.0.0.0", taken) == "", "no socket was left open"


async def test_listens_on_a_machine_without_ipv6(monkeypatch: pytest.MonkeyPatch) -> None:
    loop = asyncio.get_running_loop()
    create = loop.create_server

    async def create_server(factory, host, port, **more):  # type: ignore[no-untyped-def]
        if ":" in host:
            raise OSError(errno.EADDRNOTAVAIL, "no IPv6")
        return await create(factory, host, port, **more)

    monkeypatch.setattr(loop, "create_server", create_server)
    [server] = await listening.listen(asyncio.Protocol, "0.0.0.0", 0)
    server.close()


@pytest.mark.skipif(not Path("/proc/net/tcp").exists(), reason="only Linux has /proc/net/tcp")
def test_waits_for_the_port_of_a_closed_connection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        client = socket.create_connection(server.getsockname(), source_address=("127.0.0.1", 0))
        place = client.getsockname()
        accepted, _ = server.accept()
        assert not listening.is_closing(place[1])
        client.close()
        accepted.recv(1)
        accepted.close()
    assert listening.port_trouble(*place) == os.strerror(errno.EADDRINUSE)
    assert listening.is_closing(place[1])

    def a_minute_later(_: float) -> None:
        monkeypatch.setattr(listening, "port_trouble", lambda _host, _port: "")

    monkeypatch.setattr(time, "sleep", a_minute_later)
    warnings: list[str] = []
    listening.wait_for_closing_ports([place], warnings.extend)
    assert len(warnings) == 1
    assert f"port {place[1]} was the local port of a closed connection" in warnings[0]


def test_does_not_wait_for_the_port_of_a_listener() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        listening.wait_for_closing_ports([server.getsockname()], lambda _: pytest.fail("waited"))


@pytest.mark.parametrize("turns", range(5))
async def test_close_ends_connections_that_are_being_accepted(turns):
    server = RemotingServer(ProcessorRegistry(), host="127.0.0.1")
    [port] = await server.start([0])
    with socket.create_connection(("127.0.0.1", port)) as peer:
        for _ in range(turns):
            await asyncio.sleep(0)
        await server.close()
        peer.setblocking(False)
        with contextlib.suppress(ConnectionResetError):
            received = asyncio.get_running_loop().sock_recv(peer, 1)
            assert await asyncio.wait_for(received, 10) == b""


@pytest.mark.parametrize("turns", range(5))
async def test_connection_accepted_just_before_the_servers_close_reaches_its_protocol(
    turns: int,
) -> None:
    opened: list[asyncio.BaseTransport] = []

    class Accepted(asyncio.Protocol):
        connection_made = staticmethod(opened.append)

    servers = await listening.listen(Accepted, "127.0.0.1", 0)
    with socket.create_connection(servers[0].sockets[0].getsockname(), timeout=5) as client:
        for _ in range(turns):
            await asyncio.sleep(0)
        await listening.stop_listening(servers)
        for transport in opened:
            transport.close()
        await asyncio.sleep(0)
        with contextlib.suppress(ConnectionResetError):
            assert client.recv(1) == b"", "closed by its protocol"


def test_accepts_a_wave_of_connections_within_a_few_loop_iterations(monkeypatch):
    monkeypatch.delenv("LEDGERMQ_PURE", raising=False)  # the servers' loop: uvloop
    opened = []

    class Accepted(asyncio.Protocol):
        connection_made = staticmethod(opened.append)

    async def wave():
        listeners = await listening.listen(Accepted, "127.0.0.1", 0)
        place = listeners[0].sockets[0].getsockname()
        with pytest.raises(OSError, match="in use"):
            await listening.listen(Accepted, *place)
        with contextlib.ExitStack() as clients:
            for _ in range(60):
                clients.enter_context(socket.create_connection(place))
            for _ in range(10):
                await asyncio.sleep(0)
            sockets = [transport.get_extra_info("socket") for transport in opened]
            no_delay = [s.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY) for s in sockets]
            await listening.stop_listening(listeners)
            for transport in opened:
                transport.close()
            await asyncio.sleep(0)
        return no_delay

    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        assert list(map(bool, runner.run(wave()))) == [True] * 60


async def test_stopped_listener_leaves_connections_to_another_one_on_the_same_socket():
    servers = [RemotingServer(ProcessorRegistry()) for _ in range(2)]
    shared = socket.create_server(("127.0.0.1", 0))
    first, second = servers[0].listener_for(shared.dup()), servers[1].listener_for(shared.dup())
    with shared, contextlib.ExitStack() as clients:
        for listener, expected in ((first, [1, 0]), (second, [1, 1]), (first, [2, 1])):
            clients.enter_context(socket.create_connection(shared.getsockname()))
            for _ in range(5):
                await asyncio.sleep(0)
            listener.start()
            await until(lambda n=expected: [len(s.connections) for s in servers] == n)
            listener.stop()
        for server in servers:
            await server.close()


async def test_accepts_again_after_running_out_of_files(monkeypatch, caplog):
    monkeypatch.setattr(acceptor, "_PAUSE_S", 0.01)
    server, bound = RemotingServer(ProcessorRegistry()), socket.create_server(("127.0.0.1", 0))
    server.listener_for(bound).start()

    def accept(_socket):
        raise OSError(errno.EMFILE, "Too many open files")

    with socket.create_connection(bound.getsockname()):
        with monkeypatch.context() as patch:
            patch.setattr(socket.socket, "accept", accept)
            await until(lambda: "Too many open files" in caplog.text)
        await until(lambda: server.connections)
        await server.close()


def test_a_port_is_taken_where_all_addresses_can_be_bound_beside_one(monkeypatch) -> None:
    create, port = socket.create_server, reserve_port()

    def as_on_macos(address, **options) -> socket.socket:
        is_wildcard = address[0] in listening.EVERY_ADDRESS
        return socket.socket() if is_wildcard else create(address, **options)

    monkeypatch.setattr(socket, "create_server", as_on_macos)
    with create(("127.0.0.1", port)):
        assert listening.port_trouble("0.0.0.0", port) == os.strerror(errno.EADDRINUSE)
    assert listening.port_trouble("0.0.0.0", port) == ""
