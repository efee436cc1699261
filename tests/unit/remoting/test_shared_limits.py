"""Total limits on large requests and unread answers of all connections of a server."""

import asyncio
from collections.abc import AsyncIterator
from itertools import groupby

import pytest

from ledgermq.base import budget
from ledgermq.remoting import frame, shared_limits
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.registry import ProcessorRegistry
from ledgermq.remoting.server import RemotingServer
from ledgermq.remoting.shared_limits import SharedLimits
from tests.support import until

MIB = 1 << 20
LIMIT_BYTES = 20 * MIB
UPLOAD, DOWNLOAD, DOWNLOAD_UNCHECKED = 1, 2, 3
# More than the kernel buffers of both sockets hold.
ANSWER = bytes(16 * MIB)

Client = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Served:
    """A server with small memory limits, and its clients."""

    def __init__(self) -> None:
        registry = ProcessorRegistry()
        registry.add(UPLOAD, self.upload)
        registry.add(DOWNLOAD, self.download)
        registry.add(DOWNLOAD_UNCHECKED, lambda _c, _r: response(0, body=ANSWER))
        limits = SharedLimits.of(LIMIT_BYTES, LIMIT_BYTES)
        self.server = RemotingServer(registry, host="127.0.0.1", limits=limits)
        self.port = 0
        self.clients: list[Client] = []
        # The client of each upload, in the order in which they were served.
        self.uploaders: list[str] = []

    def upload(self, connection: Connection, command: RemotingCommand) -> RemotingCommand:
        self.uploaders.append(connection.remote)
        return response(0, ext={"size": str(len(command.body))})

    async def download(self, connection: Connection, _: RemotingCommand) -> RemotingCommand:
        await connection.limits.answers.wait(len(ANSWER))
        return response(0, body=ANSWER)

    async def client(self, data: bytes) -> Client:
        self.clients.append(await asyncio.open_connection("127.0.0.1", self.port))
        self.clients[-1][1].write(data)
        return self.clients[-1]


@pytest.fixture
async def served() -> AsyncIterator[Served]:
    made = Served()
    (made.port,) = await made.server.start([0])
    yield made
    for _, writer in made.clients:
        writer.transport.abort()
    await made.server.close()
    await until(lambda: not made.server.connections, what="the connections' end")


async def answer_of(client: Client) -> RemotingCommand:
    size = int.from_bytes(await client[0].readexactly(4))
    return frame.decode(await client[0].readexactly(size))


def upload(size: int) -> bytes:
    return frame.encode(RemotingCommand(UPLOAD, body=bytes(size)))


def shorten_stall_times(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_limits, "_STALLED_MS", 500)
    monkeypatch.setattr(shared_limits, "_RETRY_S", 0.01)


async def test_all_of_many_concurrent_large_requests_are_served(served: Served) -> None:
    clients = [await served.client(upload(8 * MIB)) for _ in range(12)]
    for client in clients:
        assert (await answer_of(client)).ext == {"size": str(8 * MIB)}


async def test_disconnects_incomplete_requests_when_others_need_memory(
    served: Served, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    shorten_stall_times(monkeypatch)
    for _ in range(9):
        await served.client(upload(8 * MIB)[:-1])
    assert (await answer_of(await served.client(upload(8 * MIB)))).code == 0
    held = sum(c.missing_bytes == 1 for c in served.server.connections)
    assert held * 8 * MIB <= LIMIT_BYTES
    assert "does not finish its request" in caplog.text


async def test_small_request_does_not_wait_for_memory(served: Served) -> None:
    for _ in range(4):
        await served.client(upload(8 * MIB)[:-1])
    small = upload(shared_limits.SMALL_BYTES // 2)
    client = await served.client(small[:-1])
    await until(lambda: len(served.server.connections) == 5)
    client[1].write(small[-1:])
    assert (await answer_of(client)).code == 0
    assert len(served.server.connections) == 5


@pytest.mark.parametrize("code", [DOWNLOAD, DOWNLOAD_UNCHECKED], ids=["waits", "does not wait"])
async def test_disconnects_clients_with_unread_answers_when_others_need_memory(
    served: Served, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, code: int
) -> None:
    shorten_stall_times(monkeypatch)
    ask = frame.encode(RemotingCommand(code))
    for _ in range(6):
        await served.client(ask)
    assert (await answer_of(await served.client(ask))).body == ANSWER
    assert sum(c.backlog_bytes for c in served.server.connections) <= LIMIT_BYTES
    assert "does not read its answers" in caplog.text


async def test_admits_large_answers_in_separate_turns_of_the_event_loop() -> None:
    answers, turn = SharedLimits.of().answers, 0
    admitted: list[int] = []
    for _ in range(4):
        if answers.admit(4 * MIB, lambda: admitted.append(turn)):
            admitted.append(turn)
    assert answers.admit(shared_limits.SMALL_BYTES, lambda: None)
    while len(admitted) < 4:
        turn += 1
        await asyncio.sleep(0)
    assert len(set(admitted)) == 4


async def test_serves_clients_in_turn_when_each_sends_many_requests(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(budget, "_ITERATION_MS", 0)
    chunk = b"".join(upload(size) for size in range(9))
    clients = [await served.client(b"") for _ in range(2)]
    await until(lambda: len(served.server.connections) == 2, what="the connections")
    for _, writer in clients:
        writer.write(chunk)
    for client in clients:
        sizes = [(await answer_of(client)).ext["size"] for _ in range(9)]
        assert sizes == list("012345678")
    assert len(list(groupby(served.uploaders))) > 2, "one client was served to the end first"


async def test_serves_a_single_request_before_the_backlogs_of_others(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(budget, "_ITERATION_MS", 0)
    *busy, other = [await served.client(b"") for _ in range(11)]
    await until(lambda: len(served.server.connections) == 11, what="the connections")
    for _, writer in busy:
        writer.write(upload(0) * 100)
    other[1].write(upload(0))
    assert (await answer_of(other)).code == 0
    assert len(served.uploaders) < 500, "it waited until most of the others' requests were served"


async def test_returns_memory_to_the_system_when_most_is_free(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    returned = asyncio.Event()
    monkeypatch.setattr(shared_limits, "return_free_memory", returned.set)
    monkeypatch.setattr(shared_limits, "_TRIM_DELAY_S", 0)
    monkeypatch.setattr(shared_limits, "_TRIM_FROM_BYTES", 8 * MIB)
    assert (await answer_of(await served.client(upload(4 * MIB)))).code == 0
    assert not returned.is_set()
    assert (await answer_of(await served.client(upload(8 * MIB)))).code == 0
    await returned.wait()
