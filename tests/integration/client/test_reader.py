"""Reading without a group, and answers that come after their caller has gone."""

import asyncio
from pathlib import Path

import pytest

from ledgermq import Admin, Producer, Reader, SimpleConsumer, sync
from ledgermq.broker.log.reader import MessageReader
from ledgermq.broker.queues.pulls import shorten
from tests.support import until
from tests.support.brokers import Brokers


async def test_reader_leaves_no_trace_at_the_broker(tmp_path: Path) -> None:
    async with Brokers(tmp_path, name_servers=1) as group:
        names = await group.name_server()
        await group.create_topic("T")
        async with (
            Producer("pg", names) as producer,
            Reader(names) as reader,
            Admin(names) as admin,
        ):
            (queue,) = await reader.queues("T")
            waiting = asyncio.create_task(reader.read(queue, 0, timeout=10, tags="b"))
            await producer.send("T", "0", tag="a")
            await producer.send("T", "1", tag="b")
            found = await waiting
            while not found.messages:
                found = await reader.read(queue, found.next_offset, timeout=10, tags="b")
            assert [m.body for m in found.messages] == [b"1"]
            assert (await reader.min_offset(queue), await reader.max_offset(queue)) == (0, 2)
            assert await admin.groups() == []

        def read() -> list[bytes]:
            with sync.Reader(names) as blocking:
                return [m.body for m in blocking.read(blocking.queues("T")[0], 0).messages]

        assert await asyncio.to_thread(read) == [b"0", b"1"]


@pytest.mark.parametrize("end", ["cancelled", "closed"])
async def test_what_comes_after_a_receive_has_ended_is_given_back(tmp_path: Path, end: str) -> None:
    async with Brokers(tmp_path, name_servers=1) as group:
        names = await group.name_server()
        await group.create_topic("T")
        popped = (await group.leader()).requests.waiting_pops
        async with (
            Producer("pg", names) as producer,
            SimpleConsumer("cg", "T", names, start="earliest") as first,
            SimpleConsumer("cg", "T", names, start="earliest") as second,
        ):
            receiving = asyncio.create_task(first.receive(timeout=60, invisible=3600))
            await until(lambda: popped.count("cg", "T", -1), what="a request that waits")
            if end == "cancelled":
                receiving.cancel()
            else:  # the connection stays open for the producer
                await first.close()
            await asyncio.gather(receiving, return_exceptions=True)
            # Only `close` withdraws the pop.
            await until(lambda: bool(popped.count("cg", "T", -1)) == (end == "cancelled"))
            await producer.send("T", "x")
            (message,) = await second.receive(timeout=60)
            assert (message.body, message.reconsume_times) == (b"x", 0)


@pytest.mark.parametrize("wanted", [{"tags": "b"}, {"sql": "TAGS = 'b'"}], ids=["tags", "sql"])
async def test_only_the_end_of_a_queue_gives_an_empty_result(tmp_path, monkeypatch, wanted):
    real = MessageReader.find

    def find_few(*arguments, **options):
        """A slow disk ends a pull early, and so does a long run of other messages."""
        found = real(*arguments, **options | {"codes": None})
        if found and found.units:
            shorten(found, 2, 1 << 20)
        return found

    async with Brokers(tmp_path, name_servers=1, enable_property_filter=True) as group:
        names = await group.name_server()
        await group.create_topic("T")
        async with Producer("pg", names) as producer, Reader(names) as reader:
            for number, tag in enumerate("aaaaabaaaaabaaaaa"):
                await producer.send("T", str(number), tag=tag)
            monkeypatch.setattr(MessageReader, "find", find_few)
            (queue,), offset, bodies = await reader.queues("T"), 0, []
            while (pulled := await reader.read(queue, offset, **wanted)).messages:
                offset = pulled.next_offset
                bodies += (m.body for m in pulled.messages)
    assert (bodies, pulled.next_offset) == ([b"5", b"11"], 17)
