"""The audit and the faults on a real cluster; the tests take the watch's samples themselves."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from random import Random
from typing import Any

import pytest

from ledgermq import sync, testing
from ledgermq.local.chaos.audit import read_audit
from ledgermq.local.chaos.faults_program import program_faults
from ledgermq.local.chaos.record import Audit
from ledgermq.local.chaos.traffic import Traffic
from ledgermq.local.chaos.watch import Watch
from ledgermq.local.cluster import wait_for
from ledgermq.testing import SyncCluster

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


def test_the_same_body_for_another_ordering_key_is_not_a_duplicate(shop: Shop) -> None:
    for customer in ("Ann", "Bob", "Cleo", "Ann"):
        shop.send("Orders", "open", key=customer)
    assert [topic.sent_twice for topic in shop.audit().topics] == [1]


@pytest.mark.parametrize("is_created_again", [False, True])
def test_a_deleted_topic_makes_the_audit_incomplete(shop: Shop, is_created_again: bool) -> None:
    shop.send("Orders", "order 1")
    shop.send("Orders", "order 2")
    with sync.PullConsumer("stock", "Orders", start="earliest"):
        shop.look("stock")
    shop.admin.delete_topic("Orders")
    if is_created_again:
        shop.admin.create_topic("Orders", queues=1)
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


def test_deliver_again_passes_over_a_topic_without_a_victim(shop: Shop) -> None:
    shop.admin.create_topic("Idle", queues=1)
    for topic in ("Idle", "Orders"):
        shop.send(topic, "skipped")
    with sync.SimpleConsumer("stock", {"Idle": "*", "Orders": "*"}) as consumer:
        consumer.receive(timeout=0)
        shop.look("stock")
        shop.send("Orders", "order 1")
        [kind] = program_faults(shop.traffic, shop.watch, 1, ["deliver again"])
        for seed in range(8):
            consumer.ack(*consumer.receive(timeout=60))
            with kind.bring(NO_FIELD, Random(seed)) as victims:
                assert victims == ("stock",)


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
