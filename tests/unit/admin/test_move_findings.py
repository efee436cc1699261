"""What `ledgermq move look` says about a cluster, from the answers of real Java brokers."""

from dataclasses import replace

import pytest

from ledgermq.admin.cluster.facts import Broker, Cluster, Members
from ledgermq.admin.move.copying import wanted_topics
from ledgermq.admin.move.findings import Verdict, examine
from ledgermq.admin.move.needs import needs, size_text
from ledgermq.client.admin.brokers import properties
from ledgermq.client.admin.status import BrokerStatus
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.bodies.route import KVTable
from ledgermq.remoting.codes import RequestCode as Code
from tests.golden.captured import VERSIONS, frames

# No captured broker has them; tests/interop/test_java_rocksdb.py checks the names.
KEYS_OF_5_5 = ("timerRocksDBEnable", "transRocksDBEnable")


def answer(version, code):
    """The captured reply of a Java broker or name server."""
    return next(
        f.command.body
        for f in frames()
        if f.name.startswith(version) and f.command.is_response and f.request_code == code
    )


def java_broker(version):
    return Broker(
        "broker-a",
        "DefaultCluster",
        "127.0.0.1:10911",
        config=properties(answer(version, Code.GET_BROKER_CONFIG), version),
        status=BrokerStatus(KVTable.decode(answer(version, Code.GET_BROKER_RUNTIME_INFO)).table),
        topics={"Orders": TopicConfig(topic_name="Orders")},
    )


def judged(cluster):
    return [(f.verdict, f.subject) for f in examine(cluster) if "do not report" not in f.subject]


@pytest.mark.parametrize("version", VERSIONS)
def test_a_usual_broker_can_move(version):
    config = properties(answer(version, Code.GET_NAMESRV_CONFIG), version)
    cluster = Cluster({"127.0.0.1:9876": config}, (java_broker(version),))
    assert judged(cluster) == [(Verdict.FINE, "topics: 1, consumer groups: 0")]


@pytest.mark.parametrize(
    ("key", "value", "verdict"),
    [
        ("enableLmq", "true", Verdict.IMPOSSIBLE),
        ("enableMultiDispatch", "true", Verdict.IMPOSSIBLE),
        ("filterServerNums", "2", Verdict.IMPOSSIBLE),
        ("messageStorePlugIn", "org.apache.rocketmq.tieredstore.TieredMessageStore", Verdict.CARE),
        ("aclEnable", "true", Verdict.CARE),
        ("maxMessageSize", "8388608", Verdict.CARE),
        ("messageDelayLevel", "1s 1h", Verdict.CARE),
        ("enableControllerMode", "true", Verdict.FINE),
        ("enableSlaveActingMaster", "true", Verdict.FINE),
        ("storeType", "defaultRocksDB", Verdict.FINE),
        ("configManagerVersion", "v2", Verdict.FINE),
        ("popConsumerKVServiceEnable", "true", Verdict.CARE),
        ("popConsumerKVServiceInit", "true", Verdict.CARE),
        ("timerRocksDBEnable", "true", Verdict.CARE),
        ("transRocksDBEnable", "true", Verdict.CARE),
    ],
)
def test_keys_of_a_broker(key, value, verdict):
    broker = next((b for b in map(java_broker, VERSIONS) if key in b.config), None)
    if key in KEYS_OF_5_5:
        broker = java_broker("5.3.3")
    changed = replace(broker, config={**broker.config, key: value})
    added = set(judged(Cluster({}, (changed,)))) - set(judged(Cluster({}, (broker,))))
    [(found, subject)] = added
    assert found is verdict
    assert "broker-a" in subject


def test_retention_time_is_named_and_not_copied():
    clicks = TopicConfig(topic_name="Clicks", attributes={"reserve.time": "1"})
    broker = replace(java_broker("5.3.3"), topics={"Clicks": clicks})
    found = {finding.subject: finding.verdict for finding in examine(Cluster({}, (broker,)))}
    assert found["reserve.time of topics Clicks"] is Verdict.CARE
    assert wanted_topics([broker]) == ({"Clicks": TopicConfig(topic_name="Clicks")}, {})


@pytest.mark.parametrize(
    ("attributes", "lacking"),
    [
        ({"queue.type": "BatchCQ"}, "queues of batches"),
        ({"cleanup.policy": "COMPACTION"}, "last message of each key"),
        ({"reserve.time": "3600"}, None),
        ({"message.type": "PRIORITY"}, None),
        ({"lite.topic.expiration": "60", "message.type": "LITE"}, "message.type=LITE"),
        ({"yet.to.come": "1"}, "topics with yet.to.come=1"),
        ({"keep.unread.for": "mail"}, None),
        ({"queue.type": "SimpleCQ", "cleanup.policy": "DELETE", "message.type": "FIFO"}, None),
    ],
)
def test_attributes_of_topics(attributes, lacking):
    prices = TopicConfig(topic_name="Prices", attributes=attributes)
    broker = java_broker("5.3.3")
    worst, *_ = examine(Cluster({}, (replace(broker, topics={"Prices": prices}),)))
    assert (worst.verdict is Verdict.IMPOSSIBLE) == (lacking is not None)
    assert lacking is None or (worst.subject == "topics Prices" and lacking in worst.reason)


def test_groups_with_unknown_attributes_stay():
    given = {"vip": {"lite.bind.topic": "T"}, "fair": {"priority.factor": "50"}}
    groups = {n: SubscriptionGroupConfig(group_name=n, attributes=a) for n, a in given.items()}
    cluster = Cluster({}, (replace(java_broker("5.3.3"), groups=groups),))
    assert judged(cluster) == [
        (Verdict.IMPOSSIBLE, "consumer groups vip"),
        (Verdict.FINE, "topics: 1, consumer groups: 1"),
    ]
    assert "lite.bind.topic" in examine(cluster)[0].reason


def test_static_topics_stay():
    broker = replace(java_broker("5.3.3"), static_topics=frozenset({"Orders"}))
    worst, *_ = examine(Cluster({}, (broker,)))
    assert (worst.verdict, worst.subject) == (Verdict.IMPOSSIBLE, "topics Orders")


def test_consumers_that_need_the_operator():
    broker = replace(java_broker("4.9.5"), unread={"stock": 7, "mail": 3, "bill": 0})
    members = {
        "mail": Members(2, orderly=True, topics=frozenset({"Letters"})),
        "cache": Members(5, broadcasting=True),
    }
    config = {"orderMessageEnable": "true"}
    cluster = Cluster({"a:9876": config}, (broker,), members, {"Steps": "broker-a:4"})
    assert [subject for verdict, subject in judged(cluster) if verdict is Verdict.CARE] == [
        "order of topics Letters, Steps",
        "orderMessageEnable=true at the name server",
        "broadcasting groups cache",
        "groups without a consumer, with unread messages: stock (7)",
    ]


def test_needs_follow_from_the_larger_of_today_and_three_days():
    figures = {
        "commitLogMinOffset": str(10 * 10**9),
        "commitLogMaxOffset": str(30 * 10**9),
        "putMessageAverageSize": "1400.0",
        "msgPutTotalYesterdayMorning": "1000000",
        "msgPutTotalTodayMorning": "11000000",
    }
    broker = replace(java_broker("4.9.5"), status=BrokerStatus(figures))
    [need] = needs(Cluster({}, (broker,), {"stock": Members(1000)}))
    assert (need.kept_bytes, need.daily_bytes) == (20 * 10**9, 14 * 10**9)
    # Three days of 14 GB, a tenth more for queues and keys, on a disk that is three quarters full.
    assert need.disk_bytes == pytest.approx(3 * 14e9 * 1.1 / 0.75)
    assert size_text(need.disk_bytes) == "61.6 GB"
    assert size_text(need.memory_bytes) == "70.0 MB"
    [new] = needs(
        Cluster({}, (replace(broker, status=BrokerStatus({"putMessageAverageSize": "NaN"})),))
    )
    assert (new.kept_bytes, new.daily_bytes) == (0, 0)
