"""A client that does not read its answers uses a limited amount of memory."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import pytest

from ledgermq.remoting import connection as connection_module
from ledgermq.remoting import frame, request_tasks
from ledgermq.remoting.bodies.route import TopicList
from ledgermq.remoting.command import RemotingCommand, request, response
from ledgermq.remoting.connection import WRITE_HIGH_WATER_BYTES, Connection, HandlerResult
from ledgermq.remoting.registry import ProcessorRegistry
from ledgermq.remoting.server import RemotingServer
from tests.support import until

NOW, LATER, LONG_REMARK, HUGE_HEADER, TABLE = range(1, 6)
ANSWER = bytes(1 << 20)
# What the kernel buffers of both sockets can hold in addition.
SOCKETS_BYTES = 40 << 20


class Peer:
    """Answers each request with a megabyte, at once or from a task."""

    def __init__(self) -> None:
        self.begun = 0
        registry = ProcessorRegistry()
        registry.add(NOW, self.now)
        registry.add(LATER, self.later)
        registry.add(TABLE, self.table)
        registry.add(LONG_REMARK, self.fail)
        registry.add(HUGE_HEADER, lambda _c, _r: response(0, ext={"x": "x" * (1 << 24)}))
        self.server = RemotingServer(registry, host="127.0.0.1")

    def now(self, *_: object) -> RemotingCommand:
        self.begun += 1
        return response(0, body=ANSWER)

    async def later(self, *_: object) -> RemotingCommand:
        self.begun += 1
        await asyncio.sleep(0)
        return response(0, body=ANSWER)

    def table(self, connection: Connection, command: RemotingCommand) -> HandlerResult:
        """Answer the first request with a long table, and others with a short one."""
        names = ["name"] * (1 if command.opaque else 1000)
        return connection.answer(lambda: TopicList(topic_list=names))

    def fail(self, *_: object) -> RemotingCommand:
        raise ValueError("\x00" * (1 << 20))

    @property
    def connection(self) -> Connection:
        (found,) = self.server.connections
        return found


@asynccontextmanager
async def asking(peer: Peer) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    (port,) = await peer.server.start([0])
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        await until(lambda: peer.server.connections, what="the connection")
        yield reader, writer
    finally:
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()
        await peer.server.close()
        await until(lambda: not peer.server.connections)


async def answer_of(reader: asyncio.StreamReader) -> RemotingCommand:
    size = int.from_bytes(await reader.readexactly(4))
    return frame.decode(await reader.readexactly(size))


def requests(code: int, count: int) -> bytes:
    return b"".join(frame.encode(RemotingCommand(code, opaque=i)) for i in range(count))


async def test_requests_of_a_chunk_wait_until_earlier_answers_are_read() -> None:
    peer = Peer()
    async with asking(peer) as (reader, writer):
        writer.write(requests(NOW, 200))  # one chunk; 200 MiB of answers
        await until(lambda: peer.connection._waiting, what="requests that wait")
        assert peer.connection.backlog_bytes <= WRITE_HIGH_WATER_BYTES + 2 * len(ANSWER)
        assert peer.begun * len(ANSWER) <= SOCKETS_BYTES + WRITE_HIGH_WATER_BYTES
        answers = [(await answer_of(reader)).opaque for _ in range(200)]
        assert answers == list(range(200))
        assert not peer.connection._waiting


async def test_short_tables_do_not_wait_for_long_ones() -> None:
    peer = Peer()
    async with asking(peer) as (reader, writer):
        async with peer.connection.limits.building:  # as while a longer one is encoded
            writer.write(requests(TABLE, 500))
            answers = [(await answer_of(reader)).opaque for _ in range(499)]
            assert answers == list(range(1, 500))
            assert len(peer.connection._tasks) == 1
        assert len(TopicList.decode((await answer_of(reader)).body).topic_list) == 1000


async def test_tasks_start_as_earlier_answers_are_read() -> None:
    peer = Peer()
    async with asking(peer) as (reader, writer):
        total = request_tasks.MAX_RUNNING * 3
        writer.write(requests(LATER, total))
        await until(lambda: not peer.connection._writable.is_set(), what="a full write buffer")
        for _ in range(20):
            await asyncio.sleep(0)
        most = request_tasks.MAX_RUNNING + (SOCKETS_BYTES + WRITE_HIGH_WATER_BYTES) // (1 << 20)
        assert peer.begun <= most
        answers = {(await answer_of(reader)).opaque for _ in range(total)}
        assert answers == set(range(total))


async def test_closes_coroutines_of_tasks_that_never_started() -> None:
    """A warning about a coroutine that was never awaited would fail this test."""
    peer = Peer()
    async with asking(peer) as (_, writer):
        writer.write(requests(LATER, request_tasks.MAX_RUNNING * 3))
        await until(lambda: peer.connection._tasks, what="tasks")
        connection = peer.connection
        writer.transport.abort()
        await until(lambda: not connection._tasks, what="the tasks to end")


async def test_disconnects_a_client_that_sends_requests_without_reading_answers(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """A client reads on while it cannot write, so its waiting requests need a limit too."""
    monkeypatch.setattr(connection_module, "MAX_WAITING", 10)
    peer = Peer()
    async with asking(peer) as (_, writer):
        connection = peer.connection
        connection._reads_while_blocked = True
        writer.write(requests(NOW, 200))
        await until(lambda: connection._transport is None or connection._transport.is_closing())
        assert len(connection._waiting) <= 10
        writer.transport.abort()
        await until(lambda: connection.closed)
        assert not connection._waiting
    assert "does not read its answers" in caplog.text


@pytest.mark.parametrize("code", [LONG_REMARK, HUGE_HEADER])
@pytest.mark.traceback("in fail")
async def test_answers_too_large_for_a_frame_become_short_errors(code: int) -> None:
    peer = Peer()
    async with asking(peer) as (reader, writer):
        writer.write(frame.encode(RemotingCommand(code, opaque=7)))
        answer = await answer_of(reader)
        assert (answer.code, answer.opaque) == (1, 7)
        assert 0 < len(answer.remark or "") < 2 * request_tasks.MAX_REMARK_CHARS


async def test_refuses_a_request_header_of_a_megabyte(
    caplog: pytest.LogCaptureFixture,
) -> None:
    peer = Peer()
    async with asking(peer) as (reader, writer):
        writer.write(frame.encode(request(NOW, {"x": "x" * frame.MAX_REQUEST_HEADER_BYTES})))
        assert await reader.read() == b""
    assert "header of" in caplog.text
