"""PROXY headers at a broker's port; the tests of mqproxy cover their syntax."""

import asyncio
from contextlib import closing, suppress

import pytest

from ledgermq.broker.config.load import read_config
from ledgermq.remoting import frame
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from ledgermq.remoting.message import decode_records
from tests.support.brokers import HOST, Brokers
from tests.support.requests import pull_request, send_request

HEADER = b"PROXY TCP4 192.0.2.7 192.0.2.1 4000 30911\r\n"


async def ask(app, header, command):
    """Return the response to a request behind a header; None if the broker disconnects."""
    reader, writer = await asyncio.open_connection(HOST, app.config.listen_port)
    decoder = frame.CommandDecoder()
    with closing(writer), suppress(ConnectionResetError):
        writer.write(header + frame.encode(command))
        while data := await reader.read(1 << 16):
            for reply in decoder.feed(data):
                return reply
    return None


async def test_messages_and_own_machine_check_have_the_clients_address(tmp_path):
    async with Brokers(tmp_path, proxy_protocol_trusted_addresses=HOST) as group:
        app = await group.leader()
        for header in (HEADER, b"PROXY TCP6 2001:db8::7 ::1 4000 30911\r\n", b""):
            assert (await ask(app, header, send_request("T"))).code == ResponseCode.SUCCESS
        messages = decode_records((await ask(app, HEADER, pull_request("T", 0))).body)
        hosts = [m.born_host.rpartition(":")[0].strip("[]") for m in messages]
        assert hosts == ["192.0.2.7", "2001:db8::7", HOST]

        change = request(RequestCode.UPDATE_BROKER_CONFIG, body=b"brokerPermission=6")
        reply = await ask(app, HEADER, change)
        assert reply.code == ResponseCode.NO_PERMISSION
        assert "came from 192.0.2.7:4000" in reply.remark


@pytest.mark.parametrize(
    ("trusted", "header", "is_logged"),
    [("none", HEADER, True), ("192.0.2.*", HEADER, True), (HOST, b"PROXY UNKNOWN\r\n", False)],
)
async def test_header_without_a_verified_client_is_not_served(
    tmp_path, caplog, trusted, header, is_logged
):
    async with Brokers(tmp_path, proxy_protocol_trusted_addresses=trusted) as group:
        app = await group.leader()
        assert await ask(app, header, send_request("T")) is None
        assert ("proxyProtocolTrustedAddresses" in caplog.text) == is_logged
        assert (await ask(app, b"", send_request("T"))).code == ResponseCode.SUCCESS


def test_rejects_a_hostname_as_balancer(tmp_path):
    (tmp_path / "broker.conf").write_text("proxyProtocolTrustedAddresses=lb\n")
    [problem] = read_config(tmp_path / "broker.conf", {}, {}).problems
    assert "is not a list such as 10.0.0.5;10.0.1.*" in problem
