"""Connections to dying peers, occupied ports, host names, and limits for unidentified peers."""

import asyncio
import contextlib
import errno
import gc
import logging
import socket
import struct
from collections.abc import Callable
from typing import Any

import pytest

from ledgermq.dledger.rpc import codec
from ledgermq.dledger.rpc import link as link_module
from ledgermq.dledger.rpc import link_server as server_module
from ledgermq.dledger.rpc.codec import Hello, Kind
from ledgermq.dledger.rpc.link import OutgoingLink
from ledgermq.dledger.rpc.link_server import LinkServer
from tests.support import until

DROPS = link_module._DROPS_OF_A_PROXY
HELLO = Hello("G", "n0", "n1", 0, "boot0", "store0", 65536, "127.0.0.1:1", "n0;n1")


class DyingPeer:
    """Replies to the first connection and closes all others; the port closes on request."""

    def __init__(self, *, greets: int) -> None:
        self.greets = greets
        self.accepted = 0
        self.writers: list[asyncio.StreamWriter] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.accepted += 1
        self.writers.append(writer)
        await reader.read(1)
        if self.accepted <= self.greets:
            writer.write(codec.encode_hello(Kind.WELCOME, HELLO))
        else:
            writer.close()

    def drop(self) -> None:
        for writer in self.writers:
            writer.close()

    async def close(self) -> None:
        self.drop()
        for writer in self.writers:
            with contextlib.suppress(OSError):
                await writer.wait_closed()


@pytest.mark.parametrize("redials", [0, 1, 3])
async def test_refusal_after_dropped_connections_reports_death(redials: int) -> None:
    """The refusal is the hint, after any number of accepted and closed connections."""
    peer = DyingPeer(greets=1)
    server = await asyncio.start_server(peer.serve, "127.0.0.1", 0)
    died: list[bool] = []
    link = OutgoingLink(
        server.sockets[0].getsockname()[:2],
        HELLO,
        on_up=lambda _: None,
        on_down=lambda: None,
        on_died=lambda: died.append(True),
    )
    link.start()
    await until(lambda: link.up, what="the link")
    # As in a running group: the link has stood for a while, so the redial comes at once.
    await asyncio.sleep(0.3)
    if not redials:
        server.close()
    peer.drop()
    await until(lambda: peer.accepted >= 1 + redials, what="the redials")
    assert not died or not redials
    server.close()
    await until(lambda: died, what="the hint")
    await link.close()
    assert died == [True]
    await peer.close()
    await server.wait_closed()


@pytest.mark.parametrize("heard", [0, 3], ids=["silent", "still heard for a while"])
async def test_a_proxy_in_front_of_a_dead_peer_only_drops(heard: int) -> None:
    """The hint is that the proxy closes each connection and the peer has none to this node."""
    peer, died = DyingPeer(greets=1), []
    server = await asyncio.start_server(peer.serve, "127.0.0.1", 0)
    link = OutgoingLink(
        server.sockets[0].getsockname()[:2],
        HELLO,
        on_up=lambda _: None,
        on_down=lambda: None,
        on_died=lambda: died.append(peer.accepted),
        is_heard=lambda: peer.accepted <= 1 + DROPS + heard - 1,
    )
    link.start()
    await until(lambda: link.up, what="the link")
    await asyncio.sleep(0.3)
    peer.drop()
    await until(lambda: peer.accepted > 1 + DROPS + heard + 2, what="the redials")
    await link.close()
    assert died == [1 + DROPS + heard]
    server.close()
    await peer.close()


async def test_other_addresses_do_not_hide_the_drops_of_a_proxy() -> None:
    """Behind a proxy on another host, the peer's own host refuses connections to that port."""
    peer, died, nothing = DyingPeer(greets=1), [], lambda *_: None
    server = await asyncio.start_server(peer.serve, "127.0.0.1", 0)
    address = server.sockets[0].getsockname()[:2]
    link = OutgoingLink(
        address, HELLO, on_up=nothing, on_down=nothing, on_died=lambda: died.append(peer.accepted)
    )
    link.start()
    await until(lambda: link.up, what="the link")
    link.may_be_at("::1")
    peer.drop()
    await until(lambda: died, what="the hint")
    await link.close()
    assert died == [1 + DROPS]
    server.close()
    await peer.close()


def test_a_frame_for_an_ended_connection_is_dropped() -> None:
    """Brokers run on uvloop, which raises where asyncio ignores the write."""

    async def run() -> None:
        peer = DyingPeer(greets=1)
        server = await asyncio.start_server(peer.serve, "127.0.0.1", 0)
        address, nothing = server.sockets[0].getsockname()[:2], lambda *_: None
        link = OutgoingLink(address, HELLO, on_up=nothing, on_down=nothing, on_died=nothing)
        link.start()
        await until(lambda: link.up, what="the link")
        write = link.writer()
        assert write is not None
        peer.drop()
        await until(lambda: not link.up, what="the end of the connection")
        await asyncio.sleep(0)
        write(b"late")
        await link.close()
        server.close()
        await peer.close()

    pytest.importorskip("uvloop").run(run())


async def test_start_waits_for_port_used_by_outgoing_connection() -> None:
    """The system may use the Raft ports for outgoing connections."""
    with socket.create_server(("127.0.0.1", 0)) as other:
        held = socket.create_connection(other.getsockname(), source_address=("127.0.0.1", 0))
        held.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        links = LinkServer(
            check=lambda *_: None, answer=lambda h, _: h, on_frame=lambda _p, _f: None
        )
        asyncio.get_running_loop().call_later(0.3, held.close)
        await links.start("127.0.0.1", held.getsockname()[1])
        await links.close()


async def test_start_fails_at_once_if_another_process_listens() -> None:
    """Waiting would not help."""
    with socket.create_server(("127.0.0.1", 0)) as other:
        links = LinkServer(
            check=lambda *_: None, answer=lambda h, _: h, on_frame=lambda _p, _f: None
        )
        with pytest.raises(OSError, match="in use"):
            await links.start("127.0.0.1", other.getsockname()[1])


# --- names with several addresses -------------------------------------------------------------


def outgoing(address: tuple[str, int], died: Callable[[], None] = lambda: None) -> OutgoingLink:
    return OutgoingLink(address, HELLO, on_up=lambda _: None, on_down=lambda: None, on_died=died)


def resolve_to(
    monkeypatch: pytest.MonkeyPatch, *addresses: str, refuse: dict[str, int] | None = None
) -> None:
    """Resolve "both" to these addresses; connecting to those in `refuse` fails with this errno."""
    loop = asyncio.get_running_loop()
    connect = loop.create_connection

    async def getaddrinfo(host: str, port: int, **_: Any) -> list[Any]:
        assert host == "both"
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (a, port)) for a in addresses]

    async def create_connection(factory: Any, host: str, port: int, **more: Any) -> Any:
        number = (refuse or {}).get(host)
        if number is not None:
            raise OSError(number, "no")
        return await connect(factory, host, port, **more)

    monkeypatch.setattr(loop, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(loop, "create_connection", create_connection)


async def lost_after_a_while(
    monkeypatch: pytest.MonkeyPatch, refuse: dict[str, int]
) -> tuple[OutgoingLink, list[bool]]:
    """A link to "both" whose peer has just stopped."""
    peer = DyingPeer(greets=1)
    server = await asyncio.start_server(peer.serve, "127.0.0.1", 0)
    resolve_to(monkeypatch, "::1", "127.0.0.1", refuse=refuse)
    died: list[bool] = []
    port = server.sockets[0].getsockname()[1]
    link = outgoing(("both", port), lambda: died.append(True))
    link.start()
    await until(lambda: link.up, what="the link, by the second address")
    server.close()
    peer.drop()
    await peer.close()
    await server.wait_closed()
    await until(lambda: not link.up, what="the loss")
    return link, died


@pytest.mark.parametrize("number", [errno.ECONNREFUSED, errno.EADDRNOTAVAIL])
async def test_refusal_by_all_addresses_reports_death(
    monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    """ "localhost" has ::1 and 127.0.0.1, and asyncio reports both failures in one OSError."""
    link, died = await lost_after_a_while(monkeypatch, {"::1": number})
    await until(lambda: died, what="the hint")
    await link.close()
    assert died == [True]


async def test_unreachable_address_does_not_report_death(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """One address refuses, the other one does not respond, perhaps because of a network failure."""
    link, died = await lost_after_a_while(monkeypatch, {"::1": errno.ETIMEDOUT})
    tried = 0
    dial = link_module._dial

    async def counted(*arguments: Any) -> None:
        nonlocal tried
        tried += 1
        await dial(*arguments)

    monkeypatch.setattr(link_module, "_dial", counted)
    await until(lambda: tried >= 3, what="three more attempts")
    await link.close()
    assert not died


async def test_silent_address_does_not_block_the_next_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """For example a filtered IPv6 address. The name's resolution takes longer than an attempt."""
    monkeypatch.setattr(server_module, "HANDSHAKE_S", 0.3)
    peer = DyingPeer(greets=1)
    server = await asyncio.start_server(peer.serve, "127.0.0.1", 0)
    resolve_to(monkeypatch, "::1", "127.0.0.1")
    loop = asyncio.get_running_loop()
    connect, look_up = loop.create_connection, loop.getaddrinfo

    async def silent_by_ipv6(factory: Any, host: str, port: int, **more: Any) -> Any:
        if host == "::1":
            await asyncio.sleep(3600)
        return await connect(factory, host, port, **more)

    async def slow(*arguments: Any, **more: Any) -> Any:
        await asyncio.sleep(0.4)
        return await look_up(*arguments, **more)

    monkeypatch.setattr(loop, "create_connection", silent_by_ipv6)
    monkeypatch.setattr(loop, "getaddrinfo", slow)
    link = outgoing(("both", server.sockets[0].getsockname()[1]))
    link.start()
    await until(lambda: link.up, what="the link, by the second address")
    await link.close()
    server.close()
    await peer.close()


async def test_unknown_host_name_is_logged(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def unknown(*_: Any, **__: Any) -> Any:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", unknown)
    link = outgoing(("n1.example", 1))
    link.start()
    await until(lambda: "Name or service not known" in caplog.text, what="the reason")
    await link.close()


# --- limits for misbehaving peers -------------------------------------------------------------


async def test_peer_that_does_not_read_is_disconnected(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """It can acknowledge everything on its other connection, so the window never fills."""
    monkeypatch.setattr(link_module, "_MAX_DATA_BACKLOG", 1 << 20)
    peer = DyingPeer(greets=1)
    server = await asyncio.start_server(peer.serve, "127.0.0.1", 0, limit=1024)
    link = outgoing(server.sockets[0].getsockname()[:2])
    link.start()
    await until(lambda: link.up, what="the link")
    wire, most = link._wire, 0
    assert wire is not None
    for _ in range(100_000):
        if not link.send(bytes(1 << 20), droppable=False):
            break
        most = max(most, wire.backlog_bytes())
        await asyncio.sleep(0)
    assert most <= 3 << 20
    assert "acknowledges data that it does not read" in caplog.text
    await link.close()
    server.close()
    await peer.close()
    await server.wait_closed()


def listening(**changes: Any) -> LinkServer:
    known: dict[str, Any] = {
        "check": lambda *_: None,
        "answer": lambda h, _: h,
        "on_frame": lambda _p, _f: None,
    }
    return LinkServer(**(known | changes))


async def test_number_of_unidentified_connections_is_limited(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The oldest one is closed. A member sends HELLO immediately, so it can always connect."""
    monkeypatch.setattr(server_module, "_MAX_UNIDENTIFIED", 5)
    monkeypatch.setattr(server_module, "HANDSHAKE_S", 60.0)
    links = listening()
    await links.start("127.0.0.1", 0)
    port = links._servers[0].sockets[0].getsockname()[1]
    silent = [await asyncio.open_connection("127.0.0.1", port) for _ in range(12)]
    await until(lambda: len(links._wires) == 5, what="all but five to be dropped")
    link = outgoing(("127.0.0.1", port))
    link.start()
    await until(lambda: link.up, what="a member's link")
    assert len(links._unidentified) <= 5
    await link.close()
    await links.close()
    for _, writer in silent:
        writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()


async def test_text_of_unidentified_peer_is_one_short_log_line(
    caplog: pytest.LogCaptureFixture,
) -> None:
    forged = "no\n2026-01-01 CRITICAL all is lost " + "x" * 10_000

    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1)
        writer.write(codec.encode(Kind.REFUSE, (forged,)))
        writer.close()

    server = await asyncio.start_server(refuse, "127.0.0.1", 0)
    link = outgoing(server.sockets[0].getsockname()[:2])
    link.start()
    await until(lambda: caplog.records, what="the complaint")
    await link.close()
    server.close()
    await server.wait_closed()
    (message,) = {r.getMessage() for r in caplog.records if r.levelno >= logging.ERROR}
    assert "it refuses this node" in message
    assert "\n" not in message
    assert len(message) < 600


# asyncio forgets to close the socket.
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("turns", range(5))
async def test_peer_may_connect_during_close(turns: int) -> None:
    """The event loop has accepted the connection and never opens it, so its end is not reported."""
    links = listening()
    await links.start("127.0.0.1", 0)
    address = links._servers[0].sockets[0].getsockname()
    with socket.create_connection(address):
        await until(lambda: len(links._wires) == 1)
        with socket.create_connection(address):
            for _ in range(turns):
                await asyncio.sleep(0)
            async with asyncio.timeout(5):
                await links.close()
    gc.collect()
