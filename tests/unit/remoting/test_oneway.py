"""A one-way request that finds a queue full slows its sender down; it is not dropped."""

import asyncio
import logging

import pytest

from ledgermq.base.errors import PeerError
from ledgermq.remoting import rejected_oneways, request_tasks
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.command import RemotingCommand, request, response
from ledgermq.remoting.registry import ProcessorRegistry
from ledgermq.remoting.server import RemotingServer
from tests.support import until

TASK, BUSY, BUSY_LATER, ASK_BACK, ECHO, INVALID = range(1, 7)


class Link:
    """A server that stores the bodies of requests once `open` is set, and a client of it."""

    def __init__(self):
        self.open = asyncio.Event()
        self.stored = []
        self.rejections = 0
        self.closed_after = []
        registry, answers = ProcessorRegistry(), ProcessorRegistry()
        registry.add(TASK, self.task)
        registry.add(BUSY, self.busy)
        registry.add(BUSY_LATER, self.busy_later)
        registry.add(ASK_BACK, lambda c, _r: c.request(request(ECHO), 600_000))
        registry.add(INVALID, lambda _c, _r: response(13, "too large"))
        for side in (registry, answers):
            side.add(ECHO, lambda _c, _r: response(0))
        self.server = RemotingServer(
            registry,
            host="127.0.0.1",
            on_close=lambda _: self.closed_after.append(len(self.stored)),
        )
        self.client = RemotingClient(answers)

    async def task(self, _connection, command):
        await self.open.wait()
        self.stored.append(int(command.body))

    def busy(self, _connection, command):
        if not self.open.is_set():
            self.rejections += 1
            raise PeerError(ResponseCode.SYSTEM_BUSY, "the queue is full")
        self.stored.append(int(command.body))

    async def busy_later(self, connection, command):
        self.busy(connection, command)

    def send(self, code, count):
        for number in range(count):
            self.connection.oneway(request(code, body=b"%-1000d" % number))

    async def congested(self):
        """Return the server's side of the connection once it has stopped reading."""
        [served] = await until(lambda: self.server.connections)
        await until(lambda: served._is_congested and not served._transport.is_reading())
        return served


@pytest.fixture
async def link(monkeypatch):
    monkeypatch.setattr(request_tasks, "MAX_TASKS", 100)
    monkeypatch.setattr(request_tasks, "MAX_ONEWAY_TASKS", 10)
    made = Link()
    [port] = await made.server.start([0])
    made.connection = await made.client.connect(f"127.0.0.1:{port}")
    yield made
    await made.client.close()
    await made.server.close()


@pytest.mark.parametrize("code", [TASK, BUSY, BUSY_LATER])
async def test_each_request_is_carried_out_once_when_there_is_room(link, code):
    link.send(code, 1000)
    served = await link.congested()
    assert len(served._tasks) + len(served._rejected.waiting) <= 20
    link.open.set()
    await until(lambda: len(link.stored) >= 1000)
    await link.connection.request(request(ECHO), 10_000)
    assert (sorted(link.stored) if code == BUSY_LATER else link.stored) == list(range(1000))


@pytest.mark.parametrize("code", [TASK, BUSY])
async def test_waiting_requests_outlive_their_connection(link, code):
    link.send(code, 50)
    served = await link.congested()
    await until(lambda: link.connection.backlog_bytes == 0)
    served.connection_lost(ConnectionResetError())
    served._transport.set_protocol(asyncio.Protocol())
    served._transport.abort()
    link.open.set()
    await until(lambda: link.closed_after and len(link.stored) == 50)
    assert link.stored == list(range(50))


async def test_tasks_that_wait_for_the_client_do_not_block_one_way_requests(link):
    """The client's responses come after the one-way requests, so those must make progress."""
    link.open.set()
    replies = []
    for _ in range(100):
        link.connection.call(request(ASK_BACK), 600_000, replies.append)
    link.send(TASK, 200)
    await until(lambda: len(replies) == 100 and len(link.stored) == 200, 20)
    assert all(isinstance(reply, RemotingCommand) and reply.code == 0 for reply in replies)


async def test_request_is_dropped_and_logged_if_the_queue_stays_full(link, monkeypatch, caplog):
    caplog.set_level(logging.INFO)
    link.send(BUSY, 1)
    await until(lambda: link.rejections > 2)
    monkeypatch.setattr(rejected_oneways, "GIVE_UP_MS", 0)
    await link.connection.request(request(ECHO), 10_000)
    assert "failed with code 2 (1 so far on this connection): the queue is full" in caplog.text


async def test_other_rejections_are_logged_once(link, caplog):
    caplog.set_level(logging.INFO)
    link.send(INVALID, 5)
    await link.connection.request(request(ECHO), 10_000)
    assert caplog.text.count("too large") == 1


async def test_closed_server_retries_nothing(link):
    link.send(BUSY, 5)
    served = await link.congested()
    await link.server.close()
    link.open.set()
    await until(lambda: link.closed_after)
    assert served.closed
    assert not link.stored
