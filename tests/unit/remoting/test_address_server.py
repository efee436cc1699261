"""The limits of a request to an address server."""

import asyncio
import threading
from contextlib import asynccontextmanager, suppress

import pytest

from ledgermq.base import threads
from ledgermq.base.net import address_server
from ledgermq.base.net.addresses import address_server_url, split_name_servers
from ledgermq.broker.config.load import read_config
from ledgermq.client.connection.transport import Transport
from ledgermq.client.routing.nameservers import NameServers
from tests.support import until

OK = b"HTTP/1.1 200 OK\r\n"


@asynccontextmanager
async def serving(reply, endless=b""):
    """Yield the URL of a server, and the heads of the requests whose connections have ended."""
    ended = []

    async def serve(reader, writer):
        head = await reader.readuntil(b"\r\n\r\n")
        with suppress(OSError):
            writer.write(reply)
            while endless and not writer.is_closing():
                writer.write(endless)
                await writer.drain()
                await asyncio.sleep(0.005)
        writer.close()
        ended.append(head)

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/list", ended


@pytest.mark.parametrize(
    "start",
    [
        b"HTTP/1.1 200",
        OK + b"Server:",
        OK + b"\r\na:1",
        OK + b"Transfer-Encoding: chunked\r\n\r\n1",
        b"HTTP/1.1 302 Found\r\nLocation: /other\r\n\r\n",
    ],
    ids=["status", "header", "body", "chunk", "redirect"],
)
async def test_timeout_ends_a_reply_that_trickles(start):
    async with serving(start, endless=b" ") as (url, ended):
        with pytest.raises(OSError, match="no response within 200 ms"):
            await address_server.fetch(url, 0.2)
        await until(lambda: ended, what="the end of the download")


@pytest.mark.parametrize(
    ("reply", "problem"),
    [
        (OK + b"\r\n" + b"a:1;" * 20_000, "longer than 65536 bytes"),
        (OK + b"Content-Length: 999999999999\r\n\r\n" + b"a:1;" * 20_000, "longer than"),
        (OK + b"\r\n" + b";".join(b"a:%d" % n for n in range(1, 102)), "101 addresses"),
        (OK + b"\r\n" + b"x" * 60_000, "60000 characters"),
        (b"x" * 60_000 + b"\r\n", "invalid HTTP reply"),
        (b"HTTP/1.1 500 " + b"x" * 60_000 + b"\r\n\r\n", "HTTP Error 500"),
        (b"HTTP/1.1 302 Found\r\nLocation: ftp://127.0.0.1:1/\r\n\r\n", "unknown url type"),
    ],
    ids=["bytes", "announced bytes", "addresses", "word", "status", "reason", "ftp"],
)
async def test_rejects_a_reply_with_a_short_error(reply, problem):
    async with serving(reply) as (url, _):
        with pytest.raises(OSError, match=problem) as caught:
            await address_server.fetch(url, 10)
    assert len(str(caught.value)) < 500


@pytest.mark.parametrize("rest", [b"\n# comment", b"\r\nc:3\r\n", b"\r\xff"])
async def test_reads_only_the_first_line(rest, caplog):
    address_server._once.reset()
    async with serving(OK + b"\r\n\n a:1;b:2" + rest) as (url, _):
        for _ in range(2):
            assert await address_server.fetch(url, 10) == ["a:1", "b:2"]
    assert caplog.text.count("only the first line") == 1


async def test_sends_the_password_only_to_the_named_server():
    async with serving(OK + b"\r\na:1") as (other, at_other):
        redirect = f"HTTP/1.1 302 Found\r\nLocation: {other}\r\n\r\n".encode()
        async with serving(redirect) as (url, at_first):
            assert await address_server.fetch(url.replace("//", "//u:p%40@"), 10) == ["a:1"]
    assert b"Authorization: Basic dTpwQA==\r\n" in at_first[0]
    assert b"Authorization" not in at_other[0]


async def test_errors_hide_the_password():
    """The password is sent as HTTP Basic authentication, and messages show `***@` instead."""
    async with serving(b"HTTP/1.1 401 No\r\n\r\n") as (url, _):
        secret = url.replace("//", "//u:hunter2@")
        with pytest.raises(
            OSError, match=r"^http://\*\*\*@127.0.0.1:\d+/list: HTTP Error 401: No$"
        ):
            await address_server.fetch(secret, 10)
    assert "hunter2" not in NameServers(Transport("test"), secret).text
    for read in (address_server_url, split_name_servers):
        for text in ("http://u:hunter2@", "http://u:hunter2/@h", "u:hunter2@h"):
            with pytest.raises(ValueError, match=r"\*\*\*@") as caught:
                read(text)
            assert "hunter2" not in str(caught.value)


def test_wrong_settings_hide_the_password():
    url = "http://u:hunter2@127.0.0.1:1/list"
    given = {"addressServerURL": url, "namesrvAddr": f"127.0.0.1:1\uff1b{url}"}
    reading = read_config(None, given, {}, local_ip=lambda: "127.0.0.1")
    assert "hunter2" not in str([reading.config.inert, reading.problems, reading.warnings])


async def test_hung_calls_take_a_limited_number_of_threads(monkeypatch):
    monkeypatch.setattr(threads, "_NAME", "hung call")
    monkeypatch.setattr(threads, "MAX_THREADS", 2)
    released = threading.Event()
    calls = (threads.in_own_thread(lambda: released.wait(10), 0.05) for _ in range(5))
    assert set(map(type, await asyncio.gather(*calls, return_exceptions=True))) == {TimeoutError}
    assert sum(thread.name == "hung call" for thread in threading.enumerate()) == 2
    released.set()
    assert await threads.in_own_thread(lambda: 7, 10) == 7
