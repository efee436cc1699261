"""How sends are collected in batches, limited, and acknowledged."""

import asyncio
from pathlib import Path

import pytest

from ledgermq.dledger.rpc.codec import MAX_RECORD_BYTES
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.message.batch import BatchItem
from tests.support import until
from tests.support.standalone import StandaloneBroker
from tests.unit.broker.fakes import topic

from .clients import Served, running
from .frames import batch, plain

pytestmark = pytest.mark.usefixtures("encoder")

KINDS = pytest.mark.parametrize("kind", ["group", "master"])
UNKEYED = plain(e="0", i="")
TWO = batch(*[BatchItem(0, b"b", b"")] * 2, e="0", i="")


def keyed(key: str, opaque: int = 9) -> bytes:
    return plain(i=f"UNIQ_KEY\x01{key}\x02", top={"opaque": opaque})


@KINDS
async def test_a_batch_has_the_sends_of_all_connections_in_order(tmp_path: Path, kind: str) -> None:
    async with running(kind, tmp_path) as served:
        clients = [served.client() for _ in range(3)]
        for n, client in enumerate(clients):
            assert client.offer(*[keyed(f"{n}-{m}", m) for m in range(4)], plain(f="4")) == 4
        assert served.app.node.pending_count == 0  # staged when the loop iteration ends
        responses = [r for client in clients for r in await client.responses(4)]
        assert [(r.opaque, r.ext["transactionId"], r.ext["queueOffset"]) for r in responses] == [
            (m, f"{n}-{m}", str(4 * n + m)) for n in range(3) for m in range(4)
        ]
        assert (served.app.stats.put.total, served.app.node.pending_count) == (12, 0)


async def test_each_request_is_an_append_of_its_own(tmp_path: Path, encoder: str) -> None:
    async with running("group", tmp_path) as served:
        client, ledger = served.client(), served.app.log.ledger
        first = ledger.end_index + 1
        await client.responses(client.offer(UNKEYED, UNKEYED, TWO, TWO))
        found = [ledger.header_of(i).channel for i in range(first, ledger.end_index + 1)]
        # The pure encoder leaves batches to the handlers.
        assert found == ([0, 0] if encoder == "pure" else [0, 0, 1, 0, 1, 0])


@pytest.mark.thorough
@pytest.mark.compiled
@pytest.mark.parametrize("encoder", ["compiled"], indirect=True)
@pytest.mark.parametrize(("body_bytes", "is_marked"), [(880, True), (906, False)])
async def test_a_large_batch_is_encoded_and_marked_if_it_fits_a_push(
    tmp_path: Path, body_bytes: int, is_marked: bool
) -> None:
    sizes = {"max_message_size": 16_500_000, "mapped_file_size_commit_log": 32 << 20}
    async with running("group", tmp_path, **sizes) as served:
        client, ledger = served.client(), served.app.log.ledger
        first, begin = ledger.end_index + 1, ledger.end_pos
        items = [BatchItem(0, bytes(body_bytes), b"")] * 16_000
        assert client.offer(batch(*items, e="0", i="")) == 1
        await client.responses(1)
        assert (ledger.end_pos - begin <= MAX_RECORD_BYTES) == is_marked
        assert ledger.header_of(first).channel == (len(items) - 1 if is_marked else 0)
        # The handlers take more messages, in steps.
        assert client.offer(batch(*[BatchItem(0, b"x", b"")] * 16_385, e="0", i="")) == 0


@KINDS
async def test_the_handlers_append_behind_the_open_batch(tmp_path: Path, kind: str) -> None:
    async with running(kind, tmp_path) as served:
        batched, handled = served.client(), served.client(is_batched=False)
        for _ in range(2):
            assert batched.offer(UNKEYED, UNKEYED) == 2
            handled.write(UNKEYED)
        assert [r.ext["queueOffset"] for r in await batched.responses(4)] == ["0", "1", "3", "4"]
        assert [r.ext["queueOffset"] for r in await handled.responses(2)] == ["2", "5"]


@KINDS
async def test_sends_wait_for_the_end_of_the_iteration_only_if_others_send_too(
    tmp_path: Path, kind: str
) -> None:
    async with running(kind, tmp_path) as served:

        async def written_at_once(count: int) -> list[bool]:
            clients, found = [served.client() for _ in range(count)], []
            for client in clients:
                before = served.app.engine.end_pos
                assert client.offer(UNKEYED) == 1
                found.append(served.app.engine.end_pos > before)
            for client in clients:
                await client.responses()
            return found

        assert await written_at_once(2) == [False, False]
        assert await written_at_once(1) == [False]
        assert await written_at_once(1) == [True]
        assert await written_at_once(3) == [True, False, False]
        assert await written_at_once(1) == [False]


@pytest.mark.parametrize("limit", [{"send_queue_capacity": 3}, {"max_pending_send_bytes": 400}])
async def test_a_batch_ends_at_the_limits_of_pending_sends(
    tmp_path: Path, limit: dict[str, int]
) -> None:
    async with running("group", tmp_path, **limit) as served:
        client = served.client()
        assert client.offer(*[UNKEYED] * 9) == 3
        client.write(*[UNKEYED] * 6)
        assert ResponseCode.SYSTEM_BUSY in {r.code for r in await client.responses(9)}


async def test_a_changed_topic_applies_to_the_next_batch(tmp_path: Path) -> None:
    async with running("group", tmp_path) as served:
        client = served.client()
        assert client.offer(plain(i="")) == 1
        await served.app.node.put_topic(topic("T", 2))
        assert client.offer(UNKEYED, plain(i="")) == 1
        await served.app.node.delete_topic("T")
        assert client.offer(UNKEYED) == 0


async def test_sends_continue_in_the_next_log_file(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path, mapped_file_size_commit_log=4096) as broker:
        await broker.create_topic("T")
        client = Served(broker.app).client()
        bodies = [b"%d" % n + bytes(50 * (n % 9)) for n in range(60)]
        for n in range(0, 60, 3):
            items = [BatchItem(0, body, b"") for body in bodies[n + 1 : n + 3]]
            client.write(plain(bodies[n], e="0", i=""), batch(*items, e="0", i=""))
            await asyncio.sleep(0)
        await client.responses(40)
        assert await broker.bodies() == bodies
        await broker.restart(kill=True)
        assert await broker.bodies() == bodies


async def test_a_full_disk_fails_each_send_of_a_batch(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        client = Served(broker.app).client()
        broker.disk.room = 100
        client.write(UNKEYED, TWO)
        assert [r.code for r in await client.responses(2)] == [14, 14]
        broker.disk.room = None
        client.write(TWO)
        await client.responses(3)
        assert await broker.bodies() == [b"b", b"b"]


async def test_a_slow_fsync_gives_each_send_of_a_batch_a_timeout(tmp_path: Path) -> None:
    more = {"flush_disk_type": "SYNC_FLUSH", "sync_flush_timeout_ms": 20}
    async with StandaloneBroker(tmp_path, **more) as broker:
        await broker.create_topic("T")
        client = Served(broker.app).client()
        broker.disk.hold("commitlog")
        assert client.offer(UNKEYED, UNKEYED) == 2
        assert [(r.code, r.ext["queueOffset"]) for r in await client.responses(2)] == [
            (ResponseCode.FLUSH_DISK_TIMEOUT, "0"),
            (ResponseCode.FLUSH_DISK_TIMEOUT, "1"),
        ]
        assert await broker.bodies() == []
        broker.disk.release()


async def test_a_batch_of_a_sync_master_waits_for_the_slave(tmp_path: Path) -> None:
    more = {"broker_role": "SYNC_MASTER", "slave_timeout_ms": 60_000}
    async with StandaloneBroker(tmp_path, **more) as broker:
        await broker.create_topic("T")
        client, copies = Served(broker.app).client(), broker.master.copies
        copies.has("slave", 0)
        assert client.offer(UNKEYED, UNKEYED) == 2
        await until(lambda: copies.waiting_count == 2)
        copies.has("slave", broker.master.end_pos - 1)
        assert not client.received
        copies.has("slave", broker.master.end_pos)
        copies.lost("slave")
        assert client.offer(UNKEYED) == 1
        codes = [r.code for r in await client.responses(3)]
        assert (codes, copies.waiting_count) == ([0, 0, ResponseCode.SLAVE_NOT_AVAILABLE], 0)


@KINDS
async def test_a_node_that_stops_fails_the_open_batch(tmp_path: Path, kind: str) -> None:
    async with running(kind, tmp_path) as served:
        client = served.client()
        assert client.offer(UNKEYED, UNKEYED) == 2
        served.app.node.halt("tested")
        responses = await client.responses(2)
        assert [r.code for r in responses] == [1, 1]
        assert "tested: the message may be stored" in (responses[0].remark or "")
        assert client.offer(UNKEYED) == 0


@pytest.mark.parametrize(
    ("data", "count"),
    [
        (plain(i="UNIQ_KEY\x01K\x02", once="true"), 1),
        (plain(i="UNIQ_KEY\x01K\x02TIMER_DELAY_SEC\x0160", once="true"), 1),
        (plain(i="UNIQ_KEY\x01K\x02TRAN_MSG\x01true", f="4", once="true"), 1),
        (batch(*[BatchItem(0, b"b", b"UNIQ_KEY\x01%d\x02" % n) for n in range(2)], once="true"), 2),
    ],
    ids=["plain", "timer", "half", "two messages"],
)
async def test_a_send_whose_response_was_lost_is_stored_once(
    tmp_path: Path, data: bytes, count: int
) -> None:
    async with running("group", tmp_path) as served:
        first, second = served.client(), served.client()
        first.write(data)
        first.connection_lost(None)
        second.write(data)
        [response] = await second.responses()
        assert (response.code, response.ext["queueOffset"]) == (0, "0")
        assert served.app.stats.put.total == count


async def test_only_the_second_use_of_a_unique_key_needs_the_handlers(tmp_path: Path) -> None:
    async with running("group", tmp_path) as served:
        client = served.client()
        assert client.offer(keyed("K"), keyed("K")) == 1
        client.write(keyed("K"))
        assert client.offer(keyed("K"), keyed("K")) == 2
        client.connection_lost(None)
        other = served.client()
        other.write(keyed("K"))
        assert (await other.responses())[0].ext["queueOffset"] == "4"
