"""Which broker groups get the queues of a topic."""

import pytest

from ledgermq.admin.cluster.facts import Broker
from ledgermq.admin.cluster.placement import Move, retire, spread, staged
from ledgermq.admin.cluster.remaining import implied_readers
from ledgermq.admin.move.order_values import names_in, order_value
from ledgermq.client.admin.status import BrokerStatus
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.layout import TopicLayout
from ledgermq.remoting.bodies.registration import TopicConfig

LEVELS = {"message.type": "PRIORITY"}


def topic(queues=4, name="T", *, reads=None, **more):
    return TopicConfig(
        topic_name=name, read_queue_nums=reads or queues, write_queue_nums=queues, **more
    )


def group(name, *topics, version="ledgermq"):
    table = {one.topic_name: one for one in topics}
    return Broker(
        name, "C", name, status=BrokerStatus({"brokerVersionDesc": version}), topics=table
    )


@pytest.mark.parametrize(
    ("names", "queues", "expected"),
    [
        ("abc", None, {"a": 4, "b": 2, "c": 4}),
        ("abc", 8, {"a": 8, "b": 8, "c": 8}),
        ("c", None, {"a": 0, "b": 0, "c": 4}),
    ],
)
def test_spread(names, queues, expected):
    brokers = [group("a", topic(4)), group("b", topic(2)), group("c")]
    assert spread(brokers, "T", list(names), queues).queues == expected


@pytest.mark.parametrize(
    ("brokers", "text"),
    [
        ([group("a")], "no broker group has the topic T"),
        ([group("a", topic(perm=4))], "is read-only.* updateTopicPerm -c C -t T -p 6"),
        ([group("a", topic(attributes=LEVELS))], "priority level"),
        ([group("a", topic(attributes={"message.type": "LITE"}))], "is a lite topic"),
        ([group("a", topic()), group("j", topic(), version="V5_3_3")], "move switch -t T"),
        ([group("a", topic(stored_layout=TopicLayout(queues={"a": 4, "b": 4})))], "-b b --lost"),
    ],
)
def test_spread_is_refused(brokers, text):
    with pytest.raises(AdminError, match=text):
        spread(brokers, "T", ["a"], 8)


def test_retire_gives_each_of_its_own_topics_to_one_heir():
    drained, closed = topic(0, "Drained", reads=4), topic(2, "Closed", perm=4)
    leaving = group("a", topic(4, "Shared"), topic(9, "Own"), closed, drained)
    heirs = [group("b", topic(4, "Shared"), topic(4, "Drained")), group("c")]

    def moves(listed):
        return {m.topic: m.queues for m in retire([leaving, *heirs], leaving, heirs, listed)}

    assert moves(()) == {
        "Shared": {"a": 0, "b": 4},
        "Own": {"a": 0, "c": 9},
        "Closed": {"a": 0, "b": 2},
    }
    assert moves({"Drained"})["Drained"] == {"a": 0, "b": 4}


@pytest.mark.parametrize(
    ("settings", "known", "expected"),
    [
        (topic(), None, topic(0, reads=8)),
        (topic(), topic(), topic(4, reads=8)),
        (topic(), topic(16), topic(16)),
        (topic(), topic(perm=4), topic(0, reads=8)),
        (topic(attributes=LEVELS), None, topic(perm=4, attributes=LEVELS)),
    ],
)
def test_staging_gives_producers_no_new_queue(settings, known, expected):
    broker = group("b", known) if known else group("b")
    assert staged(Move(settings, {"b": 8}), broker) == expected


def test_order_values():
    assert order_value({"b": 2, "c": 0, "a": 4}) == "a:4;b:2"
    assert order_value({"a": 0}) == "a:0"
    assert names_in("a:4;b:2") == {"a", "b"}


def test_consumer_groups_without_offsets_count_as_readers():
    names = ("T", "%RETRY%pull", "%RETRY%tasks_Tasks", "%RETRY%deleted", "Unread")
    topics = {name: topic(name=name) for name in names}
    topics["Tasks"] = topic(name="Tasks", attributes={"keep.unread.for": "tasks"})
    assert implied_readers(topics, {"pull", "tasks"}, [("T", "pull"), ("Other", "pull")]) == {
        ("T", "pull"),
        ("%RETRY%pull", "pull"),
        ("Tasks", "tasks"),
        ("%RETRY%tasks_Tasks", "tasks"),
    }
