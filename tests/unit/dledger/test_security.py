"""What nodes demand of each other: who may connect, and what the others are told."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ledgermq.base.errors import CallerError, FrameError
from ledgermq.base.net.tls.settings import TlsSettings
from ledgermq.base.net.tls.shared_secret import SharedSecret, read_secrets
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.config.log_names import BROKER_NAMES
from ledgermq.broker.config.peer_security import peer_security
from ledgermq.dledger.ids import NodeId
from ledgermq.dledger.rpc import codec
from ledgermq.dledger.rpc import link_server as server_module
from ledgermq.dledger.rpc import security as security_module
from ledgermq.dledger.rpc.codec import Frame, Hello, Kind
from ledgermq.dledger.rpc.link import OutgoingLink
from ledgermq.dledger.rpc.link_server import LinkServer
from ledgermq.dledger.rpc.security import NO_DEMANDS, PeerSecurity, names_host
from ledgermq.dledger.rpc.wire import Wire
from ledgermq.remoting.acl.access import Access
from tests.support import until
from tests.support.certificates import HOSTS, Authority

HELLO = Hello("G", "n0", "n1", 0, "boot0", "store0", 65536, "127.0.0.1:1", "n0;n1")
Make = Callable[[Authority], PeerSecurity]


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


def secret(*words: str, **more: Any) -> Make:
    """A node with these secrets."""

    def make(authority: Authority) -> PeerSecurity:
        path = authority.folder / "-".join(words)
        path.write_text("".join(f"{word * 32}\n" for word in words))
        return PeerSecurity(
            secret=SharedSecret(partial(read_secrets, path)), names=BROKER_NAMES, **more
        )

    return make


def certificate(
    name: str = "node", *hosts: str, tls: str = "enforcing", auth: str = "enforcing"
) -> Make:
    """A node with a certificate, `tls.server.mode` and `peerAuthMode`."""

    def make(authority: Authority) -> PeerSecurity:
        settings = TlsSettings(authority.keys(tls, name, hosts=hosts or HOSTS))
        return peer_security(
            BrokerConfig(tls=settings, peer_needs_certificate=True, peer_auth_mode=auth), Access()
        )

    return make


def nothing(_: Authority) -> PeerSecurity:
    return NO_DEMANDS


@asynccontextmanager
async def linked(connecting: PeerSecurity, accepting: PeerSecurity) -> AsyncIterator[OutgoingLink]:
    """A link from one node to another, which begins to connect."""

    def check(hello: Hello, wire: Wire) -> None:
        if accepting.needs_certificate and not names_host(wire.encrypted, "127.0.0.1"):
            accepting.object_to(hello.sender, "it has no certificate for its host")

    server = LinkServer(
        check=check,
        answer=lambda hello, _: replace(hello, boot_id="boot1"),
        on_frame=lambda _peer, _frame: None,
        security=accepting,
    )
    await server.start("127.0.0.1", 0)
    link = OutgoingLink(
        server._servers[0].sockets[0].getsockname()[:2],
        HELLO,
        on_up=lambda _: None,
        on_down=lambda: None,
        on_died=lambda: None,
        security=connecting,
    )
    link.start()
    try:
        yield link
    finally:
        await link.close()
        await server.close()


PERMISSIVE: dict[str, Any] = {"is_enforced": False}


@pytest.mark.parametrize(
    ("connecting", "accepting"),
    [
        pytest.param(secret("a"), secret("a"), id="the same secret"),
        pytest.param(secret("a", "b"), secret("b"), id="while the secret is changed"),
        pytest.param(secret("a", **PERMISSIVE), nothing, id="the other one is not changed yet"),
        pytest.param(nothing, secret("a", **PERMISSIVE), id="this one is not changed yet"),
        pytest.param(secret("a", **PERMISSIVE), secret("a"), id="the last step"),
        pytest.param(certificate("n0"), certificate("n1"), id="certificates"),
        pytest.param(
            certificate("n0", "10.0.0.7", auth="permissive"),
            certificate("n1", "10.0.0.8", auth="permissive"),
            id="certificates of other hosts, while they are being replaced",
        ),
    ],
)
async def test_nodes_of_the_group_connect(
    authority: Authority, connecting: Make, accepting: Make
) -> None:
    async with linked(connecting(authority), accepting(authority)) as link:
        await until(lambda: link.up, what="the link")


@pytest.mark.parametrize(
    ("connecting", "accepting", "told"),
    [
        pytest.param(
            nothing, secret("a"), "it refuses this node: n0: it does not know the group's secret"
        ),
        pytest.param(secret("b"), secret("a"), "it refuses this node: n0: it has another secret"),
        pytest.param(secret("a"), nothing, "n1: it does not know the group's secret. Set peerSecr"),
        pytest.param(
            secret("b"),
            secret("a", **PERMISSIVE),
            "n1: it has another secret. Make peerSecretFile equal",
        ),
        pytest.param(nothing, certificate(), "it refuses this node: only TLS connections are serv"),
        pytest.param(
            certificate("n0", "10.0.0.7"), certificate("n1"), "it has no certificate for its host"
        ),
        pytest.param(certificate("n0"), certificate("n1", "10.0.0.7"), "IP address mismatch"),
        pytest.param(certificate("n0", tls="permissive"), nothing, "whether it serves TLS"),
    ],
)
async def test_strangers_are_refused_and_told_why(
    authority: Authority,
    caplog: pytest.LogCaptureFixture,
    connecting: Make,
    accepting: Make,
    told: str,
) -> None:
    async with linked(connecting(authority), accepting(authority)) as link:
        await until(lambda: told in caplog.text, what="the reason")
        assert not link.up


async def test_a_dead_node_behind_a_proxy_is_noticed_by_tls(authority: Authority) -> None:
    """The proxy accepts each connection and closes it."""
    died: list[bool] = []
    async with linked(certificate("n0")(authority), certificate("n1")(authority)) as link:
        await until(lambda: link.up, what="the link")
        link._on_died = lambda: died.append(True)
        proxy = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
        link._address = link._other_address = proxy.sockets[0].getsockname()[:2]
        link.reached_at = link._address
        link.hang_up()
        await until(lambda: died, what="the death")
        proxy.close()


async def test_a_failed_tls_handshake_leaves_nothing_behind(
    authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_module, "HANDSHAKE_S", 0.2)
    server = LinkServer(
        check=lambda *_: None,
        answer=lambda hello, _: hello,
        on_frame=lambda *_: None,
        security=certificate()(authority),
    )
    await server.start("127.0.0.1", 0)
    place = server._servers[0].sockets[0].getsockname()[:2]
    reader, writer = await asyncio.open_connection(*place)
    writer.write(b"\x16\x03 and nothing of TLS")
    await reader.read()
    writer.close()
    await until(lambda: not server._wires and not server._unidentified, what="an empty list")
    await server.close()


async def test_a_recorded_proof_is_worth_nothing(authority: Authority) -> None:
    """Whoever repeats the frames of a member gets another challenge, and is refused."""
    security = secret("a")(authority)
    heard: list[tuple[NodeId, Frame]] = []
    server = LinkServer(
        check=lambda *_: None,
        answer=lambda hello, _: hello,
        on_frame=lambda *heard_now: heard.append(heard_now),
        security=security,
    )
    await server.start("127.0.0.1", 0)
    place = server._servers[0].sockets[0].getsockname()[:2]
    assert security.secret is not None
    greeting = security_module.Greeting.of(security.secret, HELLO)
    recorded = b""
    for expected in (Kind.WELCOME, Kind.REFUSE):
        reader, writer = await asyncio.open_connection(*place)
        writer.write(codec.encode_hello(Kind.HELLO, greeting.hello))
        challenge = await read_frame(reader)
        recorded = recorded or greeting.answer(challenge)[0]
        writer.write(recorded)
        assert (await read_frame(reader)).kind is expected
        writer.close()
    assert not heard
    await server.close()


@pytest.mark.parametrize(
    ("name", "host", "is_same"),
    [
        ("mq1.example.com", "MQ1.example.com", True),
        ("*.example.com", "mq1.example.com", True),
        ("*.example.com", "a.mq1.example.com", False),
        ("*.example.com", "example.com", False),
        ("0:0:0:0:0:0:0:1", "::1", True),
        ("10.0.0.1", "10.0.0.2", False),
        ("*", "mq1", False),
    ],
)
def test_certificates_name_hosts_as_for_clients(name: str, host: str, is_same: bool) -> None:
    encrypted: Any = SimpleNamespace(getpeercert=lambda: {"subjectAltName": (("DNS", name),)})
    assert names_host(encrypted, host) is is_same


def test_only_a_nonce_is_proven(authority: Authority) -> None:
    known = secret("a")(authority).secret
    assert known is not None
    greeting = security_module.Greeting.of(known, HELLO)
    for text in ("", "a" * 32 + " and more", "é" * 32):
        with pytest.raises(FrameError, match="nonce of another length"):
            greeting.answer(Frame(Kind.CHALLENGE, [text, []], b""))


async def read_frame(reader: asyncio.StreamReader) -> Frame:
    size = int.from_bytes(await reader.readexactly(4))
    return codec.decode(await reader.readexactly(size))


@pytest.mark.parametrize(
    ("text", "told"),
    [
        (None, "cannot be read: No such file or directory. Write one: openssl rand -hex 32 > "),
        ("", "needs a secret of at least 32 characters"),
        ("short", "needs a secret of at least 32 characters"),
    ],
)
def test_unusable_secrets_are_named(tmp_path: Path, text: str | None, told: str) -> None:
    path = tmp_path / "secret"
    if text is not None:
        path.write_text(text)
    with pytest.raises(CallerError, match=told) as error:
        SharedSecret(partial(read_secrets, path))
    assert str(path) in str(error.value)


def test_a_secret_that_has_disappeared_stays_in_use(tmp_path: Path) -> None:
    path = tmp_path / "secret"
    path.write_text("x" * 32)
    known = SharedSecret(partial(read_secrets, path))
    proofs = known.prove(b"text")
    path.unlink()
    assert known.is_proven(proofs, b"text")
    assert not known.is_proven(proofs, b"another text")
    assert not known.is_proven([7, "é"], b"text")
