"""Request 12: messages by key."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from ledgermq.broker.key_index.key_index import Found
from ledgermq.broker.requests.admin import query
from ledgermq.remoting.message import decode_records
from ledgermq.remoting.names import INTERNAL_TOPIC
from tests.unit.broker.fakes import BROKER, Bench, client, record

STORED_MS = 1_700_000_000_456
ASK = {
    "topic": "T", "key": "k", "maxNum": "10", "beginTimestamp": "0",
    "endTimestamp": str(2**63 - 1),
}  # fmt: skip


class FakeIndex:
    """Answers with `offsets`, and stores the queries."""

    def __init__(self) -> None:
        self.offsets: list[int] = []
        self.asked: list[tuple[str, str, int, int, int]] = []
        self.index = SimpleNamespace(broken=None)

    async def catch_up(self) -> bool:
        return True

    async def look_up(self, keys, max_count: int, begin_ms: int, end_ms: int) -> list[Found]:
        [(topic, key)] = keys
        self.asked.append((topic, key, max_count - 1, begin_ms, end_ms))
        await asyncio.sleep(0)
        return [Found(self.offsets, 1234, 5678)]


class QueryBench(Bench):
    def __init__(self, max_msgs_num_batch: int = 64) -> None:
        super().__init__()
        self.index = FakeIndex()
        self.serve(
            query,
            config=replace(BROKER, max_msgs_num_batch=max_msgs_num_batch),
            engine=SimpleNamespace(index=self.index, parcels=MagicMock()),
            running_queries=set(),
        )

    def store(self, offset: int, keys: str = "k", topic: str = "T", body: bytes = b"b") -> None:
        properties = {"UNIQ_KEY": f"U{offset}", "KEYS": keys}
        self.queues.records[offset] = record(topic, offset, body=body, properties=properties)
        self.index.offsets.insert(0, offset)


@pytest.fixture
def bench() -> QueryBench:
    return QueryBench()


async def found(bench: QueryBench, **ext: str) -> list[int]:
    reply = await bench.call(12, ASK | ext)
    assert reply.code == (0 if reply.body else 22)
    return [m.physical_offset for m in decode_records(reply.body)]


async def test_leader_answers_the_same_queries_of_a_client_once(bench: QueryBench) -> None:
    bench.store(48)
    one, other = client("10.0.0.1:1"), client("10.0.0.2:2")
    asking = [bench.call(12, ASK, connection=each, language="JAVA") for each in (one, one, other)]
    assert [reply.code for reply in await asyncio.gather(*asking)] == [0, 22, 0]
    assert (await bench.call(12, ASK, connection=one)).code == 0
    bench.node.leader_address = "10.0.0.1:30911"
    assert (await bench.call(12, ASK, connection=one)).code == 22


async def test_answer_has_the_records_oldest_first(bench: QueryBench) -> None:
    for offset in (48, 500, 900):
        bench.store(offset)
    reply = await bench.call(12, ASK)
    assert reply.code == 0
    assert reply.body == b"".join(bench.queues.records[n] for n in (48, 500, 900))
    assert reply.ext == {
        "indexLastUpdateTimestamp": "1234",
        "indexLastUpdatePhyoffset": "5678",
        "lmqHasMore": "false",
    }
    assert bench.index.asked == [("T", "k", 10, 0, 2**63 - 1)]


async def test_nothing_found(bench: QueryBench) -> None:
    reply = await bench.call(12, ASK)
    assert (reply.code, reply.body) == (22, b"")
    assert reply.remark == "can not find message, maybe time range not correct"
    assert reply.ext == {
        "indexLastUpdateTimestamp": "0",
        "indexLastUpdatePhyoffset": "0",
        "lmqHasMore": "false",
    }


async def test_answer_has_only_matching_records(bench: QueryBench) -> None:
    bench.store(48, "a k b")
    bench.store(500, "kk")
    bench.store(900, "k", topic="U")
    bench.store(1300, "x k")
    bench.store(1700, "k")
    del bench.queues.records[1700]  # removed since
    assert await found(bench) == [48, 1300]
    assert await found(bench, key="U500") == [500]
    assert await found(bench, topic="U") == [900]


@pytest.mark.parametrize(
    ("begin", "end", "is_found"),
    [(0, 0, True), (1, 0, False), (0, -1, False), (-500, 500, True), (5, 500, False)],
)
async def test_store_time_must_be_within_the_interval(
    bench: QueryBench, begin: int, end: int, is_found: bool
) -> None:
    bench.store(48)
    times = {
        "beginTimestamp": str(STORED_MS + begin),
        "endTimestamp": str(STORED_MS + end),
    }
    assert await found(bench, **times) == [48] * is_found


@pytest.mark.parametrize(
    ("asked", "unique", "limit", "count"),
    [
        pytest.param(10, "false", 64, 10, id="by key: number in the request"),
        pytest.param(100, "false", 64, 64, id="by key: at most maxMsgsNumBatch"),
        pytest.param(100, "false", 200, 100, id="by key: maxMsgsNumBatch can be set"),
        pytest.param(5, "true", 64, 32, id="by message id: always 32"),
        pytest.param(5, "true", 8, 8, id="by message id: at most maxMsgsNumBatch"),
    ],
)
async def test_number_of_messages(asked: int, unique: str, limit: int, count: int) -> None:
    bench = QueryBench(limit)
    await bench.call(12, ASK | {"maxNum": str(asked), "_UNIQUE_KEY_QUERY": unique})
    assert bench.index.asked[0][2] == count


async def test_record_with_a_repeated_key_is_returned_once(bench: QueryBench) -> None:
    bench.store(48, "k k")
    bench.index.offsets *= 2
    assert await found(bench) == [48]


@pytest.mark.parametrize("asked", ["0", "-1"])
async def test_request_for_no_messages(bench: QueryBench, asked: str) -> None:
    bench.store(48)
    assert await found(bench, maxNum=asked) == []


async def test_answer_is_limited_to_the_size_of_a_frame(bench: QueryBench) -> None:
    for n in range(5):
        bench.store(1000 + n, body=bytes(4 << 20))
    assert await found(bench) == [1002, 1003, 1004], "the newest"
    bench.store(2000, body=bytes(20 << 20))
    assert await found(bench) == [2000], "at least one record"


async def test_without_an_index() -> None:
    bench = Bench()
    node, engine = SimpleNamespace(leader_address=None, ready=True), SimpleNamespace(index=None)
    bench.serve(query, node=node, engine=engine, running_queries=set())
    assert (await bench.call(12, ASK)).code == 22


async def test_refuses_the_internal_topic(bench: QueryBench) -> None:
    assert (await bench.refusal(12, ASK | {"topic": INTERNAL_TOPIC})).code == 16
    bench.store(48, topic=INTERNAL_TOPIC)
    assert await found(bench) == []


@pytest.mark.parametrize("missing", ASK)
async def test_every_field_is_required(bench: QueryBench, missing: str) -> None:
    ext = {name: value for name, value in ASK.items() if name != missing}
    assert missing in (await bench.refusal(12, ext)).remark
