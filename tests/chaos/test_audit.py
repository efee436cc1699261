"""The audit and the faults on a real cluster; the tests take the watch's samples themselves."""

import tracemalloc
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from random import Random
from typing import Any

import pytest

from ledgermq import sync, testing
from ledgermq.local.chaos.auditing.audit import read_audit
from ledgermq.local.chaos.auditing.traffic import Traffic
from ledgermq.local.chaos.auditing.watch import Watch
from ledgermq.local.chaos.catalogue.faults_program import program_faults
from ledgermq.local.chaos.catalogue.redelivery import store_twice
from ledgermq.testing import SyncCluster
from ledgermq.tooling.report.record import Audit
from ledgermq.tooling.waiting import wait_for

pytestmark = pytest.mark.chaos
# "deliver again" uses no processes.
NO_FIELD: Any = None


class Shop:
    """A program's clients, and the observers of its run."""

    def __init__(self, nameserver: str, traffic: Traffic, producer: sync.Producer) -> None:
        self.nameserver, self.traffic, self.watch = nameserver, traffic, Watch()
        self.admin, self.send = traffic.admin, producer.send

    def look(self, group: str) -> None:
        """Sample until the watch has seen a member of the consumer group."""

        def has_seen() -> bool | None:
            self.watch.look(self.traffic)
            return (
                group in self.watch.groups and bool(self.watch.groups[group].audit.topics)
            ) or None

        assert wait_for(lambda: self.traffic.connected(group), 60)
        assert wait_for(has_seen, 60)

    def audit(self) -> Audit:
        return read_audit(self.nameserver, self.watch)


@pytest.fixture
def shop(ledgermq_cluster: SyncCluster) -> Iterator[Shop]:
    with Traffic(ledgermq_cluster.nameserver, 30) as traffic, sync.Producer("shop") as producer:
        traffic.admin.create_topic("Orders", queues=1)
        yield Shop(ledgermq_cluster.nameserver, traffic, producer)


@pytest.mark.parametrize(
    "subscription", [{"topics": {"Orders": "paid || sent"}}, {"topics": "Orders", "sql": "n = 1"}]
)
def test_filtered_messages_are_not_left(shop: Shop, subscription: dict[str, Any]) -> None:
    with sync.PullConsumer("stock", **subscription):
        shop.look("stock")
    shop.send("Orders", "wanted", tag="paid", properties={"n": "1"})
    shop.send("Orders", "other", tag="new", properties={"n": "2"})
    shop.send("Orders", "plain")
    assert [group.left for group in shop.audit().groups] == [1]


def test_filtered_messages_are_no_backlog(shop: Shop) -> None:
    with sync.PullConsumer("stock", {"Orders": "paid"}):
        shop.look("stock")
    for tag, backlog in [("new", 0), ("paid", 1), ("new", 1), ("paid", 2)]:
        shop.send("Orders", "order", tag=tag)
        with sync.PullConsumer("stock", {"Orders": "paid"}):
            shop.look("stock")
        assert shop.watch.groups["stock"].audit.backlog[-1][1] == backlog


def test_the_audit_holds_one_decompressed_body_at_a_time(shop: Shop) -> None:
    for _ in range(32):
        shop.send("Orders", bytes(4 << 20))
    tracemalloc.start()
    try:
        assert [topic.sent_twice for topic in shop.audit().topics] == [31]
        assert len(list(store_twice(shop.traffic, "Orders", 1))) == 1
        assert tracemalloc.get_traced_memory()[1] < 32 << 20
    finally:
        tracemalloc.stop()


def test_the_same_body_for_another_ordering_key_is_not_a_duplicate(shop: Shop) -> None:
    for customer in ("Ann", "Bob", "Cleo", "Ann"):
        shop.send("Orders", "open", key=customer)
    assert [topic.sent_twice for topic in shop.audit().topics] == [1]


@pytest.mark.parametrize("sent_afterwards", [None, 0, 3])
def test_a_deleted_topic_makes_the_audit_incomplete(
    shop: Shop, sent_afterwards: int | None
) -> None:
    shop.send("Orders", "order 1")
    shop.send("Orders", "order 2")
    shop.watch.look(shop.traffic)
    assert list(shop.watch.witnesses) == ["Orders"]
    shop.admin.delete_topic("Orders")
    if sent_afterwards is not None:
        shop.admin.create_topic("Orders", queues=1)
        for number in range(sent_afterwards):
            shop.send("Orders", f"order {number}")
    assert shop.audit().incomplete == [
        "cannot count the deleted messages of Orders; do not delete the topic during the run"
    ]


def test_replies_are_not_messages_of_a_topic(shop: Shop) -> None:
    with sync.PullConsumer("echo", "Orders") as consumer, sync.Producer("asks") as producer:
        with ThreadPoolExecutor(1) as thread:
            reply = thread.submit(producer.request, "Orders", "in stock?", timeout=60)
            question: Any = consumer.poll(timeout=60)[0]
            question.reply("yes")
        assert reply.result().body == b"yes"
    assert [topic.name for topic in shop.audit().topics] == ["Orders"]


def test_deliver_again_spares_what_a_simple_consumer_skipped_at_its_start(shop: Shop) -> None:
    shop.send("Orders", "skipped")
    with sync.SimpleConsumer("stock", "Orders", start="latest") as consumer:
        assert consumer.receive(timeout=0) == []
        shop.look("stock")
        [kind] = program_faults(shop.traffic, shop.watch, 1, ["deliver again"])
        with kind.bring(NO_FIELD, Random(1)) as victims:
            assert victims == ()


def consume(shop: Shop, consumer: sync.PullConsumer, count: int) -> None:
    """Send, poll and commit messages one by one, with a sample after each."""
    for _ in range(count):
        shop.send("Orders", "wanted")
        assert [m.body for m in consumer.poll(timeout=60)] == [b"wanted"]
        consumer.commit()
        shop.look("stock")


def deliver_again(shop: Shop) -> tuple[str, ...]:
    [kind] = program_faults(shop.traffic, shop.watch, 1, ["deliver again"])
    with kind.bring(NO_FIELD, Random(1)) as victims:
        return victims


def test_deliver_again_does_not_undo_a_seek_forward(shop: Shop) -> None:
    with sync.PullConsumer("stock", "Orders", start="earliest") as consumer:
        consume(shop, consumer, 2)
        for _ in range(5):
            shop.send("Orders", "skipped")
        consumer.seek(consumer.assigned()[0], "latest")
        consumer.commit()
        assert deliver_again(shop) == ()
        consume(shop, consumer, 3)
        assert deliver_again(shop) == ("stock",)
        assert {m.body for m in consumer.poll(timeout=60)} == {b"wanted"}


def test_deliver_again_does_not_undo_an_uncommitted_seek_backwards(shop: Shop) -> None:
    with sync.PullConsumer("stock", "Orders", start="earliest") as consumer:
        consume(shop, consumer, 4)
        consumer.seek(consumer.assigned()[0], 0)
        assert deliver_again(shop) == ()
        assert consumer.poll(max=1, timeout=60)[0].queue_offset == 0


def test_deliver_again_does_not_hide_what_a_killed_worker_lost(shop: Shop) -> None:
    with sync.PullConsumer("stock", "Orders", start="earliest") as consumer:
        consume(shop, consumer, 4)
        shop.watch.protect_stored()
        assert deliver_again(shop) == ()


def test_deliver_again_passes_over_a_topic_without_a_victim(shop: Shop) -> None:
    shop.admin.create_topic("Idle", queues=1)
    for topic in ("Idle", "Orders"):
        shop.send(topic, "skipped")
    with sync.SimpleConsumer("stock", {"Idle": "*", "Orders": "*"}, start="latest") as consumer:
        consumer.receive(timeout=0)
        shop.look("stock")
        shop.send("Orders", "order 1")
        [kind] = program_faults(shop.traffic, shop.watch, 1, ["deliver again"])
        for seed in range(8):
            consumer.ack(*consumer.receive(timeout=60))
            with kind.bring(NO_FIELD, Random(seed)) as victims:
                assert victims == ("stock",)


def test_deliver_again_resets_all_topics_without_a_repeat_and_later_one(shop: Shop) -> None:
    shop.admin.create_topic("Refunds", queues=1)
    topics = {"Orders": "*", "Refunds": "*"}
    with sync.SimpleConsumer("stock", topics, start="earliest") as consumer:

        def take(count: int) -> None:
            for _ in range(count):
                consumer.ack(*consumer.receive(max=1, timeout=60))

        # The first advance of the offsets counts as a jump, behind which no reset goes.
        for body in ("spared", "wanted"):
            for topic in topics:
                shop.send(topic, body)
            take(2)
            shop.look("stock")
        assert deliver_again(shop) == ("stock",)
        assert shop.watch.groups["stock"].audit.delivered_again == 2
        take(2)
        assert deliver_again(shop) == ("stock",)
        assert shop.watch.groups["stock"].audit.delivered_again == 3


def test_a_message_that_was_acknowledged_just_before_a_reset_is_not_left(shop: Shop) -> None:
    with sync.SimpleConsumer("stock", "Orders", start="earliest") as consumer:
        shop.look("stock")
        shop.send("Orders", "order 1")
        consumer.ack(*consumer.receive(timeout=60))
    shop.admin.reset("stock", "Orders", "earliest", skip=False)
    assert [(group.finished, group.left) for group in shop.audit().groups] == [(1, 0)]


def test_a_consumer_group_whose_offsets_are_still_buffered_is_found() -> None:
    with testing.cluster({"offsetFlushIntervalMs": "60000"}) as cluster:
        with sync.Producer("shop", cluster.nameserver) as producer:
            producer.send_batch("Orders", ["order 1", "order 2"])
        with sync.PullConsumer("stock", "Orders", cluster.nameserver, start="earliest") as consumer:
            assert consumer.poll(max=1, timeout=60)
            consumer.commit()
        found = read_audit(cluster.nameserver, Watch())
    assert [(group.name, group.left) for group in found.groups] == [("stock", 1)]
