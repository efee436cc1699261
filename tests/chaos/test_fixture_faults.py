"""The faults for programs as methods of the pytest fixture."""

import asyncio
import os
from contextlib import closing
from datetime import timedelta
from itertools import islice
from typing import Any

import pytest

from ledgermq import Admin, Consumer, Producer, SimpleConsumer, sync
from ledgermq.errors import WrongType
from ledgermq.local.chaos.catalogue import redelivery
from ledgermq.testing import Cluster, SyncCluster, TrialError
from ledgermq.tooling.servers import Server
from ledgermq.tooling.waiting import wait_for
from tests.support import until

pytestmark = pytest.mark.chaos


def test_duplicates(ledgermq_cluster: SyncCluster) -> None:
    with sync.Admin() as admin, sync.Producer("shop") as producer:
        admin.create_topic("Payments", queues=2)
        producer.send("Payments", "payment 1", tag="card", keys=["p1"], properties={"shop": "7"})
    with sync.Consumer("billing", "Payments", start="earliest") as consumer:
        messages = iter(consumer)
        first = next(messages)
        first.ack()
        assert ledgermq_cluster.deliver_again("billing") == 1
        again = next(messages)
        again.ack()
        assert ledgermq_cluster.store_twice("Payments") == 1
        copy = next(messages)
    assert (again.msg_id, again.queue_offset) == (first.msg_id, 0)
    assert (copy.msg_id, copy.queue_id, copy.queue_offset) == (first.msg_id, first.queue_id, 1)
    assert (copy.body, copy.tag, copy.keys) == (b"payment 1", "card", ["p1"])
    assert copy.properties["shop"] == "7"


def test_copies_keep_the_order(
    ledgermq_cluster: SyncCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with sync.Admin() as admin, sync.Producer("shop") as producer:
        admin.create_topic("Steps", queues=1, attributes={"message.type": "FIFO"})
        admin.create_topic("Orders", queues=1)
        for step in ("a1", "b1", "a2"):
            producer.send("Steps", step, key=step[0])
            producer.send("Orders", step)
        for topic, copies in {"Steps": [b"b1", b"a2"], "Orders": [b"a2"]}.items():
            with sync.Consumer(topic, topic, ordered=True, start="earliest") as consumer:
                assert ledgermq_cluster.store_twice(topic, 3) == len(copies)
                assert [m.body for m in islice(consumer, 3, 3 + len(copies))] == copies

        def overtaken(*arguments: Any, send_again: Any = redelivery._send_again) -> Any:
            producer.send("Steps", "a3", key="a")
            return send_again(*arguments)

        monkeypatch.setattr(redelivery, "_send_again", overtaken)
        with pytest.raises(TrialError, match="came between a message and its copy"):
            ledgermq_cluster.store_twice("Steps")
    with pytest.raises(TrialError, match="ledgermq_grpc_cluster"):
        ledgermq_cluster.kill_proxy()


async def test_rebalance_takes_the_queue_and_gives_it_back(ledgermq_cluster: Cluster) -> None:
    async with Admin() as admin, Producer("shop") as producer:
        await admin.create_topic("Orders", queues=1)
        async with Consumer("stock", "Orders", start="earliest") as consumer:
            await until(lambda: consumer._member.assignments)
            rebalance = asyncio.create_task(ledgermq_cluster.rebalance("stock", seconds=3))
            await until(lambda: not consumer._member.assignments)
            await rebalance
            await producer.send("Orders", "order 1")
            assert (await anext(aiter(consumer))).body == b"order 1"
            assert len(await admin.members("stock")) == 1


def test_kill_proxy(ledgermq_grpc_cluster: SyncCluster) -> None:
    pid_file = ledgermq_grpc_cluster.logs.parent / "run" / "proxy.pid"
    before = pid_file.read_text()
    ledgermq_grpc_cluster.kill_proxy()
    assert pid_file.read_text() != before
    with closing(Server(os.environ["ROCKETMQ_ENDPOINT"])) as endpoint:
        assert endpoint.speaks_http2()


def test_wrong_arguments_are_named(ledgermq_cluster: Any) -> None:
    with pytest.raises(WrongType, match="seconds of type str"):
        ledgermq_cluster.deliver_again("billing", "Payments")
    with pytest.raises(TrialError, match=r"seconds=-1\.0 is not between"):
        ledgermq_cluster.rebalance("billing", timedelta(seconds=-1))
    with pytest.raises(WrongType, match="group name of type NoneType"):
        ledgermq_cluster.rebalance(None)
    with pytest.raises(TrialError, match="count='2' is not"):
        ledgermq_cluster.store_twice("Payments", "2")


def test_store_twice_reaches_a_simple_consumer(ledgermq_cluster: SyncCluster) -> None:
    with sync.Admin() as admin, sync.Producer("shop") as producer:
        admin.create_topic("Jobs", queues=1)
        producer.send("Jobs", "job 1")
        with sync.SimpleConsumer("jobs", "Jobs", start="earliest") as consumer:
            [first] = consumer.receive(timeout=60, invisible=600)
            assert wait_for(lambda: admin.members("jobs") or None, 60)
            assert ledgermq_cluster.store_twice("Jobs") == 1
            [copy] = consumer.receive(timeout=60)
    assert copy.msg_id == first.msg_id


@pytest.mark.parametrize("ordered", [False, True])
async def test_faults_with_the_handlers_of_a_simple_consumer(
    ledgermq_cluster: Cluster, ordered: bool
) -> None:
    async def sees(*bodies: bytes) -> None:
        await until(lambda: len(seen) >= len(bodies))
        assert (seen if ordered else sorted(seen)) == list(bodies)
        seen.clear()

    seen: list[bytes] = []
    async with Producer("shop") as producer:
        for body in "12":
            await producer.send("Jobs", body, key="a")
        async with SimpleConsumer("jobs", "Jobs", start="earliest", ordered=ordered) as consumer:
            run = asyncio.create_task(consumer.run(lambda message: seen.append(message.body)))
            await sees(b"1", b"2")
            assert await ledgermq_cluster.deliver_again("jobs", 60) == 2
            await sees(b"1", b"2")
            await ledgermq_cluster.rebalance("jobs")
            await ledgermq_cluster.kill_leader()
            await producer.send("Jobs", "3", key="a", timeout=30)
            await sees(b"3")
        await run
