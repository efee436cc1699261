"""TLS at a server's port: who is served, who is refused and what they are told, changed files."""

import asyncio
import gc
import logging
import os
import socket
import ssl
import struct
import subprocess
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from ledgermq.base.errors import CallerError, LedgerMQError
from ledgermq.base.net.dial import dial
from ledgermq.base.net.tls import contexts as tls_module
from ledgermq.base.net.tls import gate as tls_gate
from ledgermq.base.net.tls import settings as tls_settings
from ledgermq.base.net.tls.contexts import client_tls, server_tls
from ledgermq.base.net.tls.settings import TlsSettings
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.command import request, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.registry import ProcessorRegistry
from ledgermq.remoting.server import RemotingServer
from tests.support import until
from tests.support.certificates import Authority

HELLO = 1
TIMEOUT_MS = 20_000
Keys = dict[str, str]


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


@asynccontextmanager
async def serving(keys: Keys) -> AsyncIterator[str]:
    """Serve one request; yield the address."""
    registry = ProcessorRegistry()
    registry.add(HELLO, lambda _, command: response(0, body=command.body))
    server = RemotingServer(registry, host="127.0.0.1", tls=server_tls(TlsSettings(keys)))
    [port] = await server.start([0])
    yield f"127.0.0.1:{port}"
    await server.close()


async def ask(address: str, keys: Keys, body: bytes = b"hello") -> str:
    """Return "served", the remark of a refusal, or the error."""
    client = RemotingClient(tls=client_tls(TlsSettings(keys)))
    try:
        reply = await client.request(address, request(HELLO, body=body), TIMEOUT_MS)
    except LedgerMQError as e:
        return str(e)
    finally:
        await client.close()
    return "served" if reply.body == body else reply.remark


PLAIN: Keys = {}
ENCRYPTED = {"tls.enable": "true"}
TEST_MODE = {"tls.server.mode": "enforcing"}


def trusting(authority: Authority, **more: str) -> Keys:
    return ENCRYPTED | {"tls.client.trustCertPath": str(authority.path)} | more


def named(authority: Authority, name: str) -> Keys:
    path = authority.issue(name)
    return trusting(authority) | {
        "tls.client.certPath": str(path),
        "tls.client.keyPath": str(path.with_suffix(".key")),
    }


def strict(authority: Authority) -> Keys:
    return authority.keys() | {"tls.server.need.client.auth": "require"}


def expired(authority: Authority) -> Keys:
    return authority.keys(not_after=datetime.now(UTC) - timedelta(days=1))


@pytest.mark.parametrize(
    ("server", "client", "told"),
    [
        pytest.param(lambda _: {}, lambda _: PLAIN, "served", id="no TLS anywhere"),
        pytest.param(Authority.keys, trusting, "served", id="TLS"),
        pytest.param(lambda a: a.keys("permissive"), trusting, "served", id="permissive: TLS"),
        pytest.param(lambda a: a.keys("permissive"), lambda _: PLAIN, "served", id="or plain"),
        pytest.param(strict, lambda a: named(a, "c"), "served", id="both have a certificate"),
        pytest.param(
            lambda _: {"tls.server.mode": "enforcing"},
            lambda _: ENCRYPTED,
            "served",
            id="test mode",
        ),
        pytest.param(
            lambda _: {},
            lambda a: a.keys("permissive"),
            "served",
            id="a permissive node at a server without TLS",
        ),
        pytest.param(
            Authority.keys,
            lambda _: PLAIN,
            "only TLS connections are served here (tls.server.mode=enforcing). Turn TLS on",
            id="plain client",
        ),
        pytest.param(
            strict,
            trusting,
            "a certificate of the client is required here (tls.server.need.client.auth). Set",
            id="client without a certificate",
        ),
        pytest.param(
            strict,
            lambda a: named(Authority(a.folder, "other"), "c") | trusting(a),
            "lost: ",
            id="certificate of a stranger",
        ),
        pytest.param(
            lambda _: {}, trusting, "See its log, and whether it serves TLS", id="server has no TLS"
        ),
        pytest.param(
            Authority.keys,
            lambda a: trusting(Authority(a.folder, "other")),
            "the certificate of the other side is not valid: unable to get local issuer",
            id="server of a stranger",
        ),
        pytest.param(expired, trusting, "certificate has expired", id="expired"),
        pytest.param(
            lambda a: a.keys(hosts=("elsewhere",)),
            lambda a: trusting(a, **{"tls.client.checkHostname": "true"}),
            "IP address mismatch",
            id="certificate of another host",
        ),
    ],
)
async def test_who_is_served_and_what_the_others_are_told(
    authority: Authority,
    server: Callable[[Authority], Keys],
    client: Callable[[Authority], Keys],
    told: str,
) -> None:
    async with serving(server(authority)) as address:
        assert told in await ask(address, client(authority))


async def test_a_permissive_node_does_not_wait_for_tls_of_a_silent_server(
    authority: Authority,
) -> None:
    """A Java master answers a slave, and is silent while somebody begins a handshake."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if await reader.read(8) == bytes(8):
            writer.write(b"records")
        else:
            with suppress(ConnectionError):
                await reader.read()
        writer.close()

    tls, received = client_tls(TlsSettings(authority.keys("permissive"))), asyncio.StreamReader()
    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        transport, _ = await dial(
            lambda: asyncio.StreamReaderProtocol(received),
            "127.0.0.1", port, host="127.0.0.1", tls=tls,
        )  # fmt: skip
        transport.write(bytes(8))
        assert await received.read() == b"records"
        transport.close()


async def test_close_releases_the_socket_of_a_silent_server(authority: Authority) -> None:
    async with serving(authority.keys("enforcing")) as address:
        client = RemotingClient(tls=client_tls(TlsSettings(trusting(authority))))
        connection = await client.connect(address, TIMEOUT_MS)
        opened = connection._transport.get_extra_info("socket")
        # The server's end of the TLS connection never arrives.
        asyncio.get_running_loop()._remove_reader(opened.fileno())
        await client.close(flush_ms=10)
        assert opened.fileno() == -1


async def test_large_requests_and_answers_pass(authority: Authority) -> None:
    async with serving(authority.keys()) as address:
        assert await ask(address, trusting(authority), os.urandom(9 << 20)) == "served"


def missing(authority: Authority, _: Keys) -> None:
    (authority.folder / "node.pem").unlink()


def other_key(authority: Authority, keys: Keys) -> None:
    keys["tls.server.keyPath"] = str(authority.issue("x").with_suffix(".key"))


def no_certificate(authority: Authority, _: Keys) -> None:
    authority.spoil()


def no_key(_: Authority, keys: Keys) -> None:
    keys["tls.server.keyPath"] = keys["tls.server.certPath"]


def wrong_password(authority: Authority, keys: Keys) -> None:
    authority.write_key(password="right")
    server_tls(TlsSettings(keys | {"tls.server.keyPassword": "right"}))
    keys["tls.server.keyPassword"] = "wrong"


def old_cipher(authority: Authority, keys: Keys) -> None:
    """As RocketMQ's guide writes the key; the password is right."""
    keys["tls.server.keyPassword"] = "123456"
    write = f"openssl pkcs8 -topk8 -v1 PBE-SHA1-RC4-128 -in {keys['tls.server.keyPath']}"
    written = authority.folder / "old.key"
    legacy = f"-out {written} -passout pass:123456 -provider legacy -provider default"
    subprocess.run([*write.split(), *legacy.split()], check=True)
    keys["tls.server.keyPath"] = str(written)


def damaged(path: str) -> None:
    lines = Path(path).read_text().splitlines(keepends=True)
    del lines[2]
    Path(path).write_text("".join(lines))


def no_authority(_: Authority, keys: Keys) -> None:
    keys["tls.server.need.client.auth"] = "require"
    del keys["tls.server.trustCertPath"]


@pytest.mark.parametrize(
    ("spoil", "told"),
    [
        (missing, "tls.server.certPath: {}/node.pem cannot be read: No such file or directory"),
        (other_key, "{}/x.key is not the key of the certificate in {}/node.pem"),
        (no_certificate, "{}/node.pem holds no certificate in PEM format"),
        (no_key, "{}/node.pem holds no private key in PEM format"),
        (wrong_password, "tls.server.keyPassword does not open {}/node.key"),
        (old_cipher, "another one: openssl pkey -provider legacy -provider default -in {}/old.key"),
        (lambda _, keys: damaged(keys["tls.server.certPath"]), "{}/node.pem is damaged"),
        (lambda _, keys: damaged(keys["tls.server.keyPath"]), "{}/node.key is damaged"),
        (no_authority, "Set tls.server.trustCertPath to the file of the authority"),
    ],
)
def test_wrong_files_are_named(
    authority: Authority, spoil: Callable[[Authority, Keys], None], told: str
) -> None:
    keys = authority.keys()
    spoil(authority, keys)
    with pytest.raises(CallerError) as error:
        server_tls(TlsSettings(keys))
    assert told.replace("{}", str(authority.folder)) in str(error.value)


async def test_new_certificates_need_no_restart(
    authority: Authority, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    monkeypatch.setattr(tls_module, "_LOOK_INTERVAL_MS", 0)
    keys, newer = authority.keys(), Authority(authority.folder, "newer")
    async with serving(keys) as address:
        assert await ask(address, trusting(authority)) == "served"
        for text in ("-----BEGIN CERT", f"{ssl.PEM_HEADER}\nabcde\n{ssl.PEM_FOOTER}\n"):
            (authority.folder / "node.pem").write_text(text)
            assert await ask(address, trusting(authority)) == "served", "by the one of before"
        assert "holds no certificate" in caplog.text
        assert "stay in use" in caplog.text
        newer.issue()
        assert await ask(address, trusting(newer)) == "served"
        assert "new certificates are in use" in caplog.text
        assert "not valid" in await ask(address, trusting(authority))


@pytest.mark.thorough
async def test_a_valid_certificate_stays_until_the_new_one_is_valid(
    authority: Authority, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(tls_module, "_LOOK_INTERVAL_MS", 0)
    keys, newer = authority.keys(), Authority(authority.folder, "newer")
    async with serving(keys) as address:
        expired(newer)
        assert await ask(address, trusting(authority)) == "served"
        assert "has expired" in caplog.text
        newer.issue(not_before=datetime.now(UTC) + timedelta(seconds=2))
        assert await ask(address, trusting(authority)) == "served"

        async def is_taken() -> bool:
            return await ask(address, trusting(newer)) == "served"

        await until(is_taken)


async def test_a_missing_unused_file_does_not_hide_a_new_certificate(
    authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls_module, "_LOOK_INTERVAL_MS", 0)
    keys = authority.keys() | {"tls.server.trustCertPath": str(authority.folder / "missing.pem")}
    newer = Authority(authority.folder, "newer")
    async with serving(keys) as address:
        assert await ask(address, trusting(authority)) == "served"
        newer.issue()
        assert await ask(address, trusting(newer)) == "served"


async def test_silent_connections_are_closed(
    authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls_gate, "_PATIENCE_S", 0.2)
    async with serving(authority.keys("permissive")) as address:
        host, port = address.split(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        async with asyncio.timeout(30):
            assert await reader.read() == b""
        writer.close()
        monkeypatch.undo()
        assert await ask(address, PLAIN) == "served"


async def test_a_client_that_resets_its_first_request_does_no_harm(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    async with serving(authority.keys("permissive")) as address:
        client = socket.create_connection(("127.0.0.1", int(address.rpartition(":")[2])))
        await asyncio.sleep(0)
        client.send(b"\0")
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        client.close()
        assert await ask(address, trusting(authority)) == "served"
        gc.collect()
    assert not caplog.text


@pytest.mark.parametrize("sent", [b"", b"\x16\x03"], ids=["nothing", "half a handshake"])
async def test_the_oldest_silent_connection_makes_room(
    authority: Authority, monkeypatch: pytest.MonkeyPatch, sent: bytes
) -> None:
    monkeypatch.setattr(tls_gate, "max_connections", lambda: 0)
    async with serving(authority.keys("permissive")) as address:
        place = ("127.0.0.1", int(address.rpartition(":")[2]))
        silent = [socket.create_connection(place) for _ in range(17)]
        for opened in silent:
            opened.send(sent)
        silent[0].setblocking(False)

        def is_closed() -> bool:
            try:
                return silent[0].recv(1) == b""
            except BlockingIOError:
                return False
            except ConnectionResetError:
                return True

        await until(is_closed, what="the end of the first connection")
        assert await ask(address, trusting(authority)) == "served"
        for opened in silent:
            opened.close()


async def test_a_handshake_at_a_port_without_tls_is_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with serving({}) as address:
        await ask(address, ENCRYPTED)
    assert (
        "it starts a TLS handshake, and this port serves none. See tls.server.mode" in caplog.text
    )


def test_settings_come_from_configuration_environment_and_file(tmp_path: Path) -> None:
    file = tmp_path / "tls.properties"
    file.write_text("tls.server.mode=enforcing\ntls.server.certPath=/c\ntls.client.certPath=/d\n")
    env = {tls_settings.FILE_VARIABLE: str(file), "tls.server.certPath": "/b"}
    found = tls_settings.read({"tls.server.mode": ("Permissive", "b:1")}, env)
    assert found["tls.server.mode"] == "permissive"
    assert found["tls.server.certPath"] == "/b"
    assert found["tls.client.certPath"] == "/d"
    assert found.place("tls.client.certPath") == f"{file}:3: tls.client.certPath"


@pytest.mark.parametrize(
    ("values", "mode"),
    [
        ({}, "disabled"),
        ({"tls.client.trustCertPath": "/c"}, "disabled"),
        ({"tls.enable": "false"}, "disabled"),
        ({"tls.server.certPath": "/c"}, "permissive"),
        ({"tls.enable": "true"}, "permissive"),
        ({"tls.test.mode.enable": "true"}, "permissive"),
        ({"tls.server.certPath": "/c", "tls.server.mode": "disabled"}, "disabled"),
    ],
)
def test_who_configures_tls_gets_it_in_the_mode_of_rocketmq(values: Keys, mode: str) -> None:
    assert TlsSettings(values)["tls.server.mode"] == mode


@pytest.mark.parametrize(
    ("values", "told"),
    [
        ({"tls.server.mode": "on"}, "b:1: tls.server.mode is 'on', not one of disabled, perm"),
        ({"tls.server.keyPath": '"/k"'}, 'b:1: tls.server.keyPath is "/k", and quotes are part'),
        ({"tls.config.file": "/no/file"}, "b:1: tls.config.file is /no/file, which cannot be read"),
    ],
)
def test_wrong_settings_are_named(values: Keys, told: str) -> None:
    with pytest.raises(CallerError) as error:
        tls_settings.read({key: (text, "b:1") for key, text in values.items()}, {})
    assert told in str(error.value)


def test_a_server_does_not_ignore_unknown_keys_of_tls(tmp_path: Path) -> None:
    """Clients do: one file may be for several versions."""
    file = tmp_path / "tls.properties"
    file.write_text("other=1\ntls.server.need.clientauth=require\n")
    found = tls_settings.read({}, {tls_settings.FILE_VARIABLE: str(file)})
    assert client_tls(found) is None
    with pytest.raises(CallerError, match=r":2: tls.server.need.clientauth is no key of TLS"):
        server_tls(found)
    with pytest.raises(CallerError, match=r"environment tls.protocols: tls.protocols is no key"):
        server_tls(tls_settings.read({}, {"tls.protocols": "TLSv1.3"}))


def test_a_server_does_not_ignore_settings_that_it_may_not_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls_settings, "DEFAULT_FILE", str(tmp_path / "tls.properties"))
    monkeypatch.setitem(
        tls_settings.KEYS,
        "tls.config.file",
        replace(tls_settings.KEYS["tls.config.file"], value=tls_settings.DEFAULT_FILE),
    )
    assert server_tls(tls_settings.read({}, {})) is None
    Path(tls_settings.DEFAULT_FILE).mkdir()  # a permission would not stop root
    with pytest.raises(CallerError, match=r"tls\.properties, which cannot be read"):
        server_tls(tls_settings.read({}, {}))


async def test_the_end_of_a_certificate_is_logged_in_time(
    authority: Authority, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(tls_module, "_LOOK_INTERVAL_MS", 0)
    async with serving(authority.keys(not_after=datetime.now(UTC) + timedelta(days=9))) as address:
        for _ in range(2):
            assert await ask(address, trusting(authority)) == "served"
    assert caplog.text.count("node.pem expires on ") == 1


async def test_a_server_that_closes_at_the_end_of_a_handshake_ends_that_connection(
    authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    def close_meanwhile(connection: Connection) -> None:
        opened(connection)
        assert server._gate is not None
        server._gate.close()  # it cancels the handshake's task, so asyncio closes again
        connection.stop()

    ended: list[Connection] = []
    tls = server_tls(TlsSettings(authority.keys()))
    server = RemotingServer(ProcessorRegistry(), host="127.0.0.1", tls=tls, on_close=ended.append)
    opened = server._opened
    monkeypatch.setattr(server, "_opened", close_meanwhile)
    [port] = await server.start([0])
    try:
        assert await ask(f"127.0.0.1:{port}", trusting(authority)) != "served"
        await until(lambda: ended, 10, "the end of the connection")
    finally:
        await server.close()


def test_passwords_are_not_shown() -> None:
    shown = TlsSettings({"tls.server.keyPassword": "hidden"}).shown()
    assert shown["tls.server.keyPassword"][0] == "***"


def test_the_oldest_protocol_is_tls_1_2(authority: Authority) -> None:
    tls = server_tls(TlsSettings(authority.keys()))
    assert tls is not None
    assert tls.context().minimum_version is ssl.TLSVersion.TLSv1_2
