"""Compiled runs of sends store and answer what the handlers do."""

import asyncio
import gc
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from hypothesis import strategies as st

from ledgermq.broker.app import BrokerApp
from ledgermq.broker.requests.send_batcher import SendBatcher
from ledgermq.broker.state.topics import INTERNAL_TOPIC
from ledgermq.remoting import frame
from ledgermq.remoting.message.batch import BatchItem, encode_batch
from ledgermq.remoting.message.record import decode_record
from tests.support import until
from tests.support.brokers import Brokers
from tests.support.fuzz import attacked, mutated
from tests.support.standalone import StandaloneBroker
from tests.unit.broker.requests.fast_path.frames import (
    MAX_BODY,
    PROPERTIES,
    TOPICS,
    Client,
    plain,
    sends,
)

pytestmark = pytest.mark.compiled

KINDS = pytest.mark.parametrize("kind", ["group", "master"])
DIFFERENT = ("msgId", "queueOffset")


@asynccontextmanager
async def running(kind: str, folder: Path, **more: Any) -> AsyncIterator[BrokerApp]:
    """A broker with the topic T."""
    if kind == "master":
        async with StandaloneBroker(folder, **more) as broker:
            await broker.app.node.put_topic(TOPICS["T"])
            yield broker.app
    else:
        async with Brokers(folder, **more) as group:
            app = await group.leader()
            await app.node.put_topic(TOPICS["T"])
            yield app


def runs_of(app: BrokerApp) -> SendBatcher:
    found = app._listener._registry.fast_path
    assert isinstance(found, SendBatcher)
    return found


def batch(*items: BatchItem, code: int = 320, **changes: Any) -> bytes:
    """The frame of a batch with these messages."""
    return plain(encode_batch(items), {"code": code}, **changes)


def answers_to(client: Client) -> list[Any]:
    return frame.CommandDecoder().feed(b"".join(client.received))


async def outcome(app: BrokerApp, client: Client) -> tuple[Any, ...]:
    """The answer that the client gets, and the messages that are stored, without their places."""
    await until(lambda: client.received or client.reasons)
    [answer] = answers_to(client)
    shown = {k: v for k, v in answer.ext.items() if k not in DIFFERENT}
    stored = []
    for n, name in enumerate(answer.ext["msgId"].split(",")):
        record = await app.engine.reader.read_record(int(name[16:], 16))
        assert record is not None
        m = decode_record(record)
        assert m.queue_offset == int(answer.ext["queueOffset"]) + n
        stored.append((m.topic, m.queue_id, m.body, m.properties, m.flag, m.sys_flag))
        stored.append((m.born_timestamp_ms, m.born_host, m.reconsume_times))
    return answer.code, answer.opaque, answer.flag, shown, stored


ITEMS = st.builds(
    BatchItem,
    st.sampled_from([0, 1, -(2**31)]),
    st.binary(max_size=9),
    st.one_of(
        st.uuids().map(lambda u: b"UNIQ_KEY\x01%s\x02" % u.hex.encode()),
        PROPERTIES.map(str.encode),
        st.binary(max_size=5),
    ),
)
BATCHES = st.builds(
    lambda items, **changes: batch(*items, **changes),
    st.lists(ITEMS, max_size=4),
    i=PROPERTIES,
    e=st.sampled_from("0123"),
    m=st.sampled_from(["true", "false"]),
    code=st.sampled_from([320, 310]),
)


@KINDS
@pytest.mark.parametrize(
    ("frames", "max_body"),
    [
        (st.one_of(sends(), mutated(st.just(plain(i="UNIQ_KEY\x01é\x02")))), MAX_BODY),
        (st.one_of(BATCHES, BATCHES, mutated(BATCHES)), 250),
    ],
    ids=["sends", "batches"],
)
def test_any_send_has_the_same_outcome_as_with_the_handlers(
    tmp_path: Path, kind: str, frames: st.SearchStrategy[bytes], max_body: int
) -> None:
    taken = left = 0
    opened = AsyncExitStack()

    async def start() -> BrokerApp:
        app = await opened.enter_async_context(running(kind, tmp_path, max_message_size=max_body))
        for name, config in TOPICS.items():
            if name != INTERNAL_TOPIC:
                await app.node.put_topic(config)
        return app

    with attacked(start, lambda _: opened.aclose()) as broker:

        @broker.given(900, frames)
        async def each(app: BrokerApp, data: bytes) -> None:
            nonlocal taken, left
            runs, registry = runs_of(app), app._listener._registry
            compiled, plainly = Client(registry), Client(registry)
            assert runs._has_run or runs._open()
            host = bytes([10, 1, 2, 3, 0, 0, 178, 110])
            before = dict(app.node.pending.next_offsets)
            if runs._encoder.take(compiled, compiled.remote, host, [data], 0) == 0:
                assert app.node.pending.next_offsets == before
                left += 1
                return
            taken += 1
            app.node.pending.log.flush_now()
            found = await outcome(app, compiled)
            registry.fast_path = None
            try:
                plainly.data_received(len(data).to_bytes(4) + data)
                assert found == await outcome(app, plainly)
            finally:
                registry.fast_path = runs

    assert min(taken, left) > 30, (taken, left)


@KINDS
async def test_runs_hold_the_sends_of_all_connections_in_their_order(
    tmp_path: Path, kind: str
) -> None:
    async with running(kind, tmp_path) as app:
        runs = runs_of(app)
        clients = [Client(app._listener._registry) for _ in range(3)]
        for n, client in enumerate(clients):
            keyed = [plain(i=f"UNIQ_KEY\x01{n}-{m}\x02", top={"opaque": m}) for m in range(4)]
            two = batch(*[BatchItem(0, b"b", b"")] * 2, i=f"UNIQ_KEY\x01{n}-4\x02")
            other = plain(f="4")
            assert runs(client, [*keyed, two, other], 0) == 5
        assert app.node.pending_count == 0  # not staged before the turn ends
        await until(lambda: all(client.received for client in clients))
        answers = [answers_to(client) for client in clients]
        assert [[a.opaque for a in of_one] for of_one in answers] == [[0, 1, 2, 3, 9]] * 3
        assert [a.ext["queueOffset"] for of_one in answers for a in of_one] == [
            str(6 * n + m) for n in range(3) for m in range(5)
        ]
        assert [a.ext["transactionId"] for a in answers[1]] == [f"1-{m}" for m in range(5)]
        assert app.stats.put.total == 18
        assert app.node.pending_count == 0
        recent, _, _ = runs._recent.window()
        # The window keeps no run alive, and so no message.
        assert {gc.is_tracked(sent.results) for key, sent in recent.items() if key != 0} == {False}


@KINDS
async def test_sends_wait_for_the_end_of_the_turn_only_if_others_send_too(
    tmp_path: Path, kind: str
) -> None:
    async with running(kind, tmp_path) as app:

        async def written_at_once(count: int) -> list[bool]:
            clients, found = [Client(app._listener._registry) for _ in range(count)], []
            for client in clients:
                before = app.engine.end_pos
                assert runs_of(app)(client, [plain(i="")], 0) == 1
                found.append(app.engine.end_pos > before)
            await until(lambda: all(client.received for client in clients))
            return found

        assert await written_at_once(2) == [False, False]
        assert await written_at_once(1) == [False]
        assert await written_at_once(1) == [True]
        assert await written_at_once(3) == [True, False, False]
        assert await written_at_once(1) == [False]


async def test_sends_to_a_master_go_on_in_the_next_file(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path, mapped_file_size_commit_log=4096) as broker:
        await broker.create_topic("T")
        client = Client(broker.app._listener._registry)
        bodies = [b"%d" % n + bytes(50 * (n % 9)) for n in range(60)]
        for n in range(0, 60, 6):
            items = [BatchItem(0, body, b"") for body in bodies[n + 1 : n + 6]]
            for data in (plain(bodies[n], e="0", i=""), batch(*items, e="0")):
                client.data_received(len(data).to_bytes(4) + data)
            await asyncio.sleep(0)
        await until(lambda: len(answers_to(client)) == 20)
        assert await broker.bodies() == bodies
        await broker.restart(kill=True)
        assert await broker.bodies() == bodies


async def test_a_master_without_room_refuses_the_sends_of_a_run(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        runs, client = runs_of(broker.app), Client(broker.app._listener._registry)
        two = batch(*[BatchItem(0, b"b", b"")] * 2, e="0")
        broker.disk.room = 100
        assert runs(client, [plain(e="0"), two], 0) == 2
        await until(lambda: client.received)
        assert [a.code for a in answers_to(client)] == [14, 14]
        broker.disk.room = None
        assert runs(client, [two], 0) == 1
        await until(lambda: len(client.received) > 2)
        assert await broker.bodies() == [b"b", b"b"]


@KINDS
async def test_a_node_that_stops_refuses_the_sends_of_the_open_run(
    tmp_path: Path, kind: str
) -> None:
    async with running(kind, tmp_path) as app:
        client = Client(app._listener._registry)
        two = batch(*[BatchItem(0, b"b", b"")] * 2)
        assert runs_of(app)(client, [plain(), two], 0) == 2
        app.node.halt("tested")
        answers = answers_to(client)
        assert [a.code for a in answers] == [1, 1]
        assert "tested: the message may be stored" in (answers[0].remark or "")


@pytest.mark.parametrize(
    "data", [plain(), batch(*[BatchItem(0, b"b", b"UNIQ_KEY\x01%d\x02" % n) for n in range(2)])]
)
async def test_a_send_that_repeats_an_unanswered_one_is_left_to_the_handlers(
    tmp_path: Path, data: bytes
) -> None:
    async with running("group", tmp_path) as app:
        registry = app._listener._registry
        first, second = Client(registry), Client(registry)
        assert runs_of(app)(first, [data], 0) == 1
        count = sum(topic.count for topic in runs_of(app)._encoder.topics.values())
        first.connection_lost(None)
        second.data_received(len(data).to_bytes(4) + data)
        await until(lambda: second.received)
        [answer] = answers_to(second)
        assert (answer.code, answer.ext["queueOffset"]) == (0, "0")
        assert app.stats.put.total == count
