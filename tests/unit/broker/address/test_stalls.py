"""Which consumers count as stalled, and how long inherited consumers are known."""

import pytest

from ledgermq.broker.address.stalls import Verdict, judge, may_wake
from ledgermq.broker.state.clients import INHERITED_MS, ClientTable, ConsumerGroup
from ledgermq.broker.state.members import Member
from ledgermq.remoting.bodies.consumer import ConsumerRunningInfo, ProcessQueueInfo
from ledgermq.remoting.bodies.heartbeat import ConsumerData, HeartbeatData, SubscriptionData
from ledgermq.remoting.bodies.known_consumers import KnownConsumers
from ledgermq.remoting.bodies.stats import MessageQueue

ZERO, ONE = (MessageQueue(topic="T", broker_name="g", queue_id=n) for n in range(2))
RETRY = MessageQueue(topic="%RETRY%CG", broker_name="g")
FOREIGN = MessageQueue(topic="T", broker_name="other")
STILL, PULLED = {}, {"last_pull_timestamp": 1}


@pytest.mark.parametrize(
    ("queues", "held", "orderly", "verdict"),
    [
        pytest.param({ZERO: STILL}, [], False, Verdict.STALLED, id="lost"),
        pytest.param({ZERO: STILL}, [("T", 0)], False, Verdict.HEALTHY, id="held"),
        pytest.param({ZERO: PULLED}, [], False, Verdict.HEALTHY, id="paused or throttled"),
        pytest.param({ZERO: {"droped": True}}, [], False, Verdict.HEALTHY, id="being dropped"),
        pytest.param({RETRY: STILL}, [], False, Verdict.HEALTHY, id="only the retry queue"),
        pytest.param({FOREIGN: STILL}, [], False, Verdict.HEALTHY, id="another broker group"),
        pytest.param({ZERO: STILL, ONE: PULLED}, [], False, Verdict.STALLED, id="one of two"),
        pytest.param(
            {ZERO: STILL, FOREIGN: {"cached_msg_count": 1}}, [], False, Verdict.BUSY, id="at work"
        ),
        pytest.param(
            {ZERO: {"transaction_msg_count": 1}}, [], True, Verdict.BUSY, id="orderly at work"
        ),
        pytest.param({ZERO: STILL, ONE: PULLED}, [], True, Verdict.BUSY, id="orderly, one of two"),
        pytest.param({ZERO: STILL, RETRY: PULLED}, [], True, Verdict.STALLED, id="orderly, all"),
    ],
)
def test_verdict(queues, held, orderly, verdict):
    before = ConsumerRunningInfo(mq_table={queue: ProcessQueueInfo() for queue in queues})
    after = ConsumerRunningInfo(
        properties={"PROP_CONSUMEORDERLY": str(orderly).lower()},
        mq_table={queue: ProcessQueueInfo(**state) for queue, state in queues.items()},
    )
    assert judge(before, after, "g", held)[0] is verdict


@pytest.mark.parametrize(
    ("language", "kind", "expected"),
    [
        ("GO", {}, True),
        ("JAVA", {}, True),
        ("CPP", {}, False),
        ("PYTHON", {}, False),
        ("JAVA", {"consume_type": "CONSUME_ACTIVELY"}, False),
        ("JAVA", {"consume_type": "CONSUME_POP"}, False),
        ("GO", {"message_model": "BROADCASTING"}, False),
    ],
)
def test_only_push_consumers_in_java_and_go_are_woken(language, kind, expected):
    assert may_wake(ConsumerGroup(**kind), Member("c", "", language, 0, 0)) == expected


def join(table, client_id, now_ms, language="GO", version=1, **more):
    topics = [SubscriptionData(topic="T", sub_version=version)]
    groups = [ConsumerData(group_name="CG", subscription_data_set=topics, **more)]
    data = HeartbeatData(client_id=client_id, consumer_data_set=groups)
    table.heartbeat(client_id, data, address="", language=language, version=0, now_ms=now_ms)


def test_a_group_that_only_pops_is_not_copied():
    leader = ClientTable()
    join(leader, "a", 0, consume_type="CONSUME_POP")
    assert not list(leader.export(0))
    join(leader, "b", 0)
    assert [[m.pops for m in group.members] for group in leader.export(0)] == [[True, False]]


def test_inherited_consumers_last_until_their_heartbeat_or_its_absence():
    leader, young, younger = ClientTable(), ClientTable(), ClientTable()
    for client_id, language in (("a", "GO"), ("b", "JAVA"), ("own", "PYTHON")):
        join(leader, client_id, 1000, language, version=2)
    young.inherit(KnownConsumers(groups=list(leader.export(6000))), 0)
    younger.inherit(KnownConsumers(groups=list(young.export(0))), 0)
    join(younger, "a", 0)
    assert younger.consumer_ids("CG") == ["a", "b"]
    assert younger.subscription("CG", "T").sub_version == 2
    younger.connection_closed("a")
    assert younger.expire(INHERITED_MS - 5000, 120_000)[0].changed_groups == []
    assert younger.consumer_ids("CG") == ["b"]
    assert younger.expire(INHERITED_MS - 4999, 120_000)[0].changed_groups == ["CG"]
    assert younger.message_model("CG") is None
