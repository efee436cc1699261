"""The start position in queues without a committed offset."""

import pytest

from ledgermq import PullConsumer
from ledgermq.client.consumer.queue_calls import QueueCalls
from ledgermq.client.consumer.start_offset import StartOffsets
from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.instance import Instance

Q = MessageQueue("T", "RaftNode00", 0)


@pytest.fixture
async def calls(trio):
    instance = Instance("test", trio.nameserver)
    await instance.start(["T"])
    yield QueueCalls(instance, "cg")
    await instance.close()


async def test_retry_topic_starts_at_its_first_message(calls, trio):
    trio.topics["%RETRY%cg"] = 1
    for _ in range(3):
        trio.put("%RETRY%cg", 0, b"x")
    retry = MessageQueue("%RETRY%cg", "RaftNode00", 0)
    assert await StartOffsets(calls, "latest").first_offset(retry, 1000) == 0


async def test_earliest_is_the_oldest_stored_message(calls, trio):
    for _ in range(5):
        trio.put("T", 0, b"x")
    trio.group.min_offsets["T", 0] = 2
    assert await StartOffsets(calls, "earliest").first_offset(Q, 1000) == 2
    assert await calls.committed(Q, 1000) is None


async def test_latest_is_the_end_at_consumer_start(calls, trio):
    trio.put("T", 0, b"old")
    beginning = StartOffsets(calls, "latest")
    await beginning.record_end_offsets([Q])
    trio.put("T", 0, b"new")
    assert await beginning.first_offset(Q, 1000) == 1
    assert await calls.committed(Q, 1000) == 1, "for who takes the queue over before a commit"


async def test_latest_includes_all_of_a_queue_created_later(calls, trio):
    beginning = StartOffsets(calls, "latest")
    await beginning.record_end_offsets([])
    trio.put("T", 0, b"new")
    assert await beginning.first_offset(Q, 1000) == 0


async def test_without_a_start_javas_brokers_give_their_oldest_message_too(calls, trio):
    for _ in range(5):
        trio.put("T", 0, b"x")
    trio.group.min_offsets["T", 0] = 2
    beginning = StartOffsets(calls, None)
    await beginning.record_end_offsets([Q])
    assert await beginning.first_offset(Q, 1000) == 2


@pytest.mark.parametrize(
    ("start", "polls", "offset"), [("latest", False, 1), (None, False, None), (None, True, 0)]
)
async def test_an_unused_pull_consumer_sets_latest_there_only_if_asked(
    calls, trio, start, polls, offset
):
    trio.put("T", 0, b"old")
    async with PullConsumer("cg", "T", trio.nameserver, start=start) as consumer:
        trio.put("T", 0, b"new")
        if polls:
            assert (await consumer.poll(timeout=10))[0].body == b"old"
    assert await calls.committed(Q, 1000) == offset
