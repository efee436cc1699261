"""What `ledgermq move` copies, and what must be delivered before a broker may stop."""

import pytest

from ledgermq.admin.cluster.facts import Broker, Cluster, Members
from ledgermq.admin.cluster.remaining import Remaining, behind, topics_without_other_broker
from ledgermq.admin.move.copying import plan, wanted_topics
from ledgermq.remoting.bodies.group import GroupRetryPolicy, SubscriptionGroupConfig
from ledgermq.remoting.bodies.registration import TopicConfig


def topic(name="T", queues=4, perm=6, **more):
    return TopicConfig(
        topic_name=name, read_queue_nums=queues, write_queue_nums=queues, perm=perm, **more
    )


def broker(*topics, groups=(), **more):
    tables = {t.topic_name: t for t in topics}, {g.group_name: g for g in groups}
    return Broker("b", "c", "h:1", topics=tables[0], groups=tables[1], **more)


def group(**settings):
    return SubscriptionGroupConfig(group_name="stock", **settings)


@pytest.mark.parametrize(
    ("there", "ordered", "created", "to_open", "held", "different"),
    [
        pytest.param([], (), [4], [6], [], [], id="new"),
        pytest.param([topic(perm=4)], (), [], [6], [], [], id="interrupted before it was opened"),
        pytest.param([topic()], (), [], [], [], [], id="done"),
        pytest.param([topic(queues=8)], (), [], [], [], ["topic T"], id="made by a producer"),
        pytest.param([], {"T"}, [4], [], ["T"], [], id="ordered"),
        pytest.param([topic(perm=4)], {"T"}, [], [], ["T"], [], id="ordered, again"),
        pytest.param([topic()], {"T"}, [], [], [], [], id="ordered and switched"),
    ],
)
def test_topics(there, ordered, created, to_open, held, different):
    found = plan({"T": topic()}, {}, broker(*there), ordered)
    assert [t.perm for t in found.topics] == created
    assert [t.perm for t in found.to_open] == to_open
    assert (found.held, found.different) == (held, different)


@pytest.mark.parametrize("ordered", [(), {"T"}])
def test_a_later_copy_leaves_a_switched_topic_open(ordered):
    found = plan({"T": topic(perm=4)}, {}, broker(topic()), ordered)
    assert (found.to_open, found.held) == ([], [])


@pytest.mark.parametrize(
    ("there", "created", "different"),
    [
        pytest.param([], 1, [], id="new"),
        pytest.param([group()], 1, [], id="made by a consumer"),
        pytest.param([group(retry_max_times=3)], 0, [], id="done"),
        pytest.param(
            [group(retry_max_times=3, group_retry_policy=GroupRetryPolicy())],
            0,
            [],
            id="as Java writes it",
        ),
        pytest.param([group(retry_max_times=5)], 0, ["group stock"], id="changed by hand"),
    ],
)
def test_groups(there, created, different):
    found = plan({}, {"stock": group(retry_max_times=3)}, broker(groups=there))
    assert (len(found.groups), found.different) == (created, different)


def test_usual_groups_are_copied_once():
    assert plan({}, {"stock": group()}, broker(groups=[group()])).groups == []


def test_topics_of_several_brokers_are_one():
    compact = topic("Prices", attributes={"cleanup.policy": "COMPACTION"})
    sources = [broker(topic(), compact), broker(topic(queues=8), topic("Prices"), topic("Static"))]
    sources.append(broker(topic("Static"), static_topics=frozenset({"Static"})))
    found, left_out = wanted_topics(sources)
    assert found == {"T": topic(queues=8)}
    assert left_out.keys() == {"Prices", "Static"}


def test_ordered_topics():
    topics = [topic("A", order=True), topic("B", attributes={"message.type": "FIFO"}), topic("C")]
    members = {"g": Members(1, orderly=True, topics=frozenset("D")), "h": Members(1)}
    cluster = Cluster({}, (broker(*topics),), members, {"E": "broker-a:4"})
    assert cluster.ordered_topics() == set("ABDE")


def test_what_is_left():
    assert Remaining({"stock": 0}, 7).is_empty
    left = Remaining({"stock": 2, "mail": 0}, 7, delayed=3, transactions=1, timers=4)
    assert [line.split()[0] for line in left.lines()] == ["2", "3", "1", "4"]
    assert Remaining({}, 7, undelivered="open transactions").lines() == [
        "it still holds open transactions"
    ]


@pytest.mark.parametrize(
    ("ends", "done", "left"),
    [
        ({0: (0, 5), 1: (0, 3)}, {0: 5, 1: 1}, 2),
        ({0: (2, 5)}, {}, 3),
        ({0: (4, 5)}, {0: 1}, 1),
        ({0: (0, 5)}, {0: 9}, 0),
        ({}, {0: 9}, 0),
    ],
)
def test_messages_behind(ends, done, left):
    assert behind(ends, done) == left


def test_topics_without_another_broker():
    mine = broker(topic("A"), topic("B"), topic("C", perm=4), topic("D")).topics
    others = [broker(topic("A")).topics, broker(topic("B", perm=4)).topics]
    assert topics_without_other_broker(mine, others) == ["B", "D"]
