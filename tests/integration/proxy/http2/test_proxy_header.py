"""The PROXY protocol: which headers are read, and whose word counts for a client's address."""

import asyncio
import ssl
from contextlib import asynccontextmanager, suppress
from ipaddress import ip_address

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgermq.base.net.tls.contexts import server_tls
from ledgermq.base.net.tls.settings import TlsSettings
from ledgermq.proxy.http2.server import GrpcServer
from ledgermq.remoting.proxy_header import parse_header, read_balancers
from tests.unit.proxy.http2.client import HELLO, Wire
from tests.unit.proxy.http2.service import Service

from .test_server import to

SIGNATURE = b"\r\n\r\n\0\r\nQUIT\n"
V1 = b"PROXY TCP4 192.0.2.7 192.0.2.1 4000 8081\r\n"
UNKNOWN = b"PROXY UNKNOWN\r\n"


def v2(source="192.0.2.7", *, command=0x21, extensions=b""):
    host = ip_address(source)
    rest = host.packed + bytes(len(host.packed)) + (4000).to_bytes(2) + bytes(2) + extensions
    family = 0x11 if host.version == 4 else 0x21
    return SIGNATURE + bytes([command, family]) + len(rest).to_bytes(2) + rest


@pytest.mark.parametrize(
    ("header", "source"),
    [
        (V1, ("192.0.2.7", 4000)),
        (b"PROXY TCP6 2001:db8::7 ::1 4000 8081\r\n", ("2001:db8::7", 4000)),
        (UNKNOWN, None),
        (v2(extensions=b"\x04\0\1x"), ("192.0.2.7", 4000)),
        (v2("2001:db8::7"), ("2001:db8::7", 4000)),
        (v2(command=0x20), None),
        (SIGNATURE + b"\x21\0\0\0", None),
    ],
)
def test_parses_a_header_once_it_is_complete(header, source):
    assert parse_header(header + HELLO) == (len(header), source)
    assert {parse_header(header[:size]) for size in range(len(header))} == {None}


@pytest.mark.parametrize(
    ("header", "reason"),
    [
        (b"PROXY " + b"x" * 101, "does not end"),
        (V1.replace(b"TCP4", b"UDP4"), "is not PROXY TCP4"),
        (V1.replace(b"4000", b"70000"), "is not PROXY TCP4"),
        (b"PROXY TCP6 ::1%x ::1 1 2\r\n", "is not PROXY TCP4"),
        (V1.replace(b"192.0.2.7", b"::1"), "octets"),
        (v2(command=0x31), "unknown"),
        (v2(extensions=bytes(5000)), "the limit is 4096"),
        (SIGNATURE + b"\x21\x11\0\1x", "too short"),
    ],
)
def test_rejects_a_malformed_header(header, reason):
    with pytest.raises(ValueError, match=reason):
        parse_header(header)


@given(st.sampled_from([V1, v2()]), st.integers(0, 40), st.binary(max_size=40))
def test_any_bytes_give_a_header_or_a_value_error(header, kept, rest):
    data = header[:kept] + rest
    with suppress(ValueError):
        parsed = parse_header(data)
        assert parsed is None or parsed.size <= len(data)


@asynccontextmanager
async def connected(header, *, trusted="none", tls=False):
    """A connection to a new server that has begun with `header`, one byte at a time."""
    settings = TlsSettings()
    settings.add({"tls.server.mode": ("permissive" if tls else "disabled", "test")})
    server = GrpcServer(
        Service().serve, host="127.0.0.1", balancers=read_balancers(trusted),
        tls=server_tls(settings, protocols=("h2",)),
    )  # fmt: skip
    reader, writer = await asyncio.open_connection("127.0.0.1", await server.start(0))
    wire = Wire(reader, writer)
    try:
        for byte in header:
            writer.write(bytes([byte]))
            await asyncio.sleep(0)
        if tls:
            context = ssl.create_default_context()
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            await writer.start_tls(context)
        yield wire
    finally:
        await wire.close()
        await server.close(wait_s=0)


async def remote_of(wire):
    wire.say(HELLO, to("Remote"))
    [remote], _, _ = await wire.answer(1)
    return remote.decode()


@pytest.mark.parametrize("tls", [False, True])
@pytest.mark.parametrize("header", [V1, v2()])
async def test_a_trusted_balancer_names_the_client(header, tls):
    async with connected(header, trusted="10.0.0.5;127.0.0.*", tls=tls) as wire:
        assert await remote_of(wire) == "192.0.2.7:4000"


@pytest.mark.parametrize(
    ("header", "trusted"), [(V1, "none"), (v2(), "192.0.2.7"), (UNKNOWN, "127.0.0.1")]
)
async def test_an_unverified_client_matches_no_whitelist(header, trusted):
    """Neither by the address that it names, nor by that of the relay."""
    async with connected(header, trusted=trusted) as wire:
        host = (await remote_of(wire)).rpartition(":")[0]
    assert host.endswith(" via 127.0.0.1")
    assert host not in read_balancers("192.0.2.7;127.0.0.1")


async def test_a_second_header_is_not_read():
    """A client behind a trusted balancer cannot replace the balancer's header."""
    async with connected(V1 + v2("192.0.2.8"), trusted="127.0.0.1") as wire:
        assert "GOAWAY PROTOCOL_ERROR" in await wire.hear("")


async def test_a_malformed_header_closes_the_connection(caplog):
    async with connected(b"PROXY what\r\n") as wire:
        with suppress(ConnectionResetError):
            assert await wire.hear("") == []
    assert "127.0.0.1 sends an invalid PROXY header" in caplog.text
