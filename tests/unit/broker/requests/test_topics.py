"""Requests about topics: 17, 18, 21, 202, 215, 305, 351."""

import re
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from ledgermq.broker.requests.admin import topics
from ledgermq.broker.retention.room.policy import Action
from ledgermq.broker.state.parts.topics import TopicPut
from ledgermq.broker.state.stats import BrokerStats
from ledgermq.remoting.bodies.registration import (
    TopicConfig,
    TopicConfigList,
    TopicConfigSerializeWrapper,
)
from ledgermq.remoting.bodies.route import TopicList
from ledgermq.remoting.bodies.stats import MessageQueue, TopicOffset, TopicStatsTable
from ledgermq.remoting.command import response
from ledgermq.remoting.names import INTERNAL_TOPIC
from tests.unit.broker.fakes import Bench, topic

CREATE = {
    "topic": "T",
    "defaultTopic": "TBW102",
    "readQueueNums": "8",
    "writeQueueNums": "4",
    "perm": "6",
    "topicFilterType": "SINGLE_TAG",
    "topicSysFlag": "0",
    "order": "true",
}


@pytest.fixture
def bench() -> Bench:
    bench = Bench()
    stats, engine = (
        BrokerStats(lambda: 0, 0),
        SimpleNamespace(deleted_topics=dict, gauge=Mock(action=Action())),
    )
    delivery = SimpleNamespace(delayed=SimpleNamespace(waiting_queues=list))
    bench.serve(topics, stats=stats, engine=engine, delivery=delivery)
    return bench


async def test_create_and_change(bench: Bench) -> None:
    assert (
        await bench.call(17, CREATE | {"attributes": "+message.type=FIFO,+queue.type=SimpleCQ"})
    ).code == 0
    assert bench.metadata.topics["T"] == TopicConfig(
        topic_name="T",
        read_queue_nums=8,
        write_queue_nums=4,
        perm=6,
        order=True,
        attributes={"message.type": "FIFO", "queue.type": "SimpleCQ"},
    )
    attributes = "-queue.type,+message.type=NORMAL"
    await bench.call(17, CREATE | {"perm": "4", "order": "false", "attributes": attributes})
    changed = bench.metadata.topics["T"]
    assert (changed.perm, changed.order) == (4, False)
    assert changed.attributes == {"message.type": "NORMAL"}
    assert bench.metadata.creation_index("T") == 0


@pytest.mark.parametrize(
    ("change", "says"),
    [
        pytest.param({"topic": ""}, "is empty", id="no name"),
        pytest.param({"topic": "a b"}, "other characters", id="bad name"),
        pytest.param({"topic": "TBW102"}, "system topic", id="system topic"),
        pytest.param({"topic": "RaftCluster"}, "system topic", id="the cluster's"),
        pytest.param({"topic": INTERNAL_TOPIC}, "system topic", id="internal"),
        pytest.param({"readQueueNums": "-1"}, "-1 read queues", id="below 0"),
        pytest.param({"writeQueueNums": "65537"}, "65537 write queues", id="too many"),
        pytest.param({"readQueueNums": "0", "writeQueueNums": "0"}, "no queue", id="none"),
        pytest.param({"perm": "8"}, "permission 8", id="permission"),
        pytest.param({"topicFilterType": "ANY"}, "filter type 'ANY'", id="filter type"),
        pytest.param({"attributes": "a=1"}, "attribute change 'a=1'", id="no sign"),
        pytest.param({"attributes": "+a"}, "attribute change '+a'", id="no value"),
        pytest.param({"attributes": "-a=1"}, "attribute change '-a=1'", id="a value too many"),
        pytest.param({"attributes": "-queue.type"}, "has no such attribute", id="not there"),
        pytest.param({"attributes": "+no.such=thing"}, "unknown attribute; use one of", id="name"),
        pytest.param(
            {"attributes": "+queue.type=Nonsense"}, "use one of SimpleCQ", id="no such value"
        ),
        pytest.param(
            {"attributes": "+queue.type=BatchCQ"},
            "BatchCQ is not served by this broker, only SimpleCQ",
            id="a value that upstream serves",
        ),
    ],
)
async def test_refuses_invalid_settings(bench: Bench, change: dict[str, str], says: str) -> None:
    error = await bench.refusal(17, CREATE | change)
    assert error.code == 29
    assert says in error.remark
    assert bench.metadata.topics == {}


async def test_unknown_attribute_from_an_older_version_can_be_removed(bench: Bench) -> None:
    """Older versions accepted all attributes."""
    bench.node.write(TopicPut(TopicConfig(topic_name="T", attributes={"no.such": "thing"})))
    await bench.call(17, CREATE)
    assert bench.metadata.topics["T"].attributes == {"no.such": "thing"}
    await bench.call(17, CREATE | {"attributes": "-no.such"})
    assert bench.metadata.topics["T"].attributes == {}


async def test_follower_refuses_to_create(bench: Bench) -> None:
    bench.node.ready = False
    assert (await bench.refusal(17, CREATE)).code == 14


async def test_delete(bench: Bench) -> None:
    bench.node.write(TopicPut(topic("T")))
    bench.node.write(TopicPut(topic("TBW102", 8, 7)))
    assert (await bench.call(215, {"topic": "T"})).code == 0
    assert list(bench.metadata.topics) == ["TBW102"]
    before = bench.metadata.applied_index
    assert (await bench.call(215, {"topic": "T"})).code == 0
    assert bench.metadata.applied_index == before
    assert (await bench.refusal(215, {"topic": "TBW102"})).code == 29


async def test_all_topics(bench: Bench) -> None:
    bench.node.write(TopicPut(topic("T")))
    wrapper = TopicConfigSerializeWrapper.decode((await bench.call(21)).body)
    assert wrapper.topic_config_table == {"T": topic("T")}
    assert wrapper.data_version.counter == 1


async def test_topic_config(bench: Bench) -> None:
    bench.node.write(TopicPut(topic("T")))
    reply = await bench.call(351, {"topic": "T", "lo": "true"})
    assert TopicConfig.decode(reply.body) == topic("T")
    assert (await bench.refusal(351, {"topic": "U"})).code == 17


async def test_topic_stats(bench: Bench) -> None:
    bench.node.write(TopicPut(topic("T", 2)))
    bench.queues.times["T", 0] = [100, 200, 300]
    bench.queues.begin["T", 0] = 1
    table = TopicStatsTable.decode((await bench.call(202, {"topic": "T"})).body)
    assert table.offset_table == {
        MessageQueue(topic="T", broker_name="RaftNode00", queue_id=0): TopicOffset(
            min_offset=1, max_offset=3, last_update_timestamp=300
        ),
        MessageQueue(topic="T", broker_name="RaftNode00", queue_id=1): TopicOffset(),
    }
    assert (await bench.refusal(202, {"topic": "U"})).code == 17


async def test_system_topics(bench: Bench) -> None:
    for name in ("T", "TBW102", "RaftNode00"):
        bench.node.write(TopicPut(topic(name)))
    names = TopicList.decode((await bench.call(305)).body).topic_list
    assert names == ["RaftNode00", "TBW102"]


async def test_several_topics_at_once(bench: Bench) -> None:
    """As exported, or with changes of attributes; a bad topic stops no other."""
    await bench.call(17, CREATE | {"attributes": "+queue.type=SimpleCQ"})
    topics = [
        TopicConfig(topic_name="T", attributes={"-queue.type": "", "+message.type": "FIFO"}),
        TopicConfig(
            topic_name="U",
            read_queue_nums=3,
            write_queue_nums=3,
            attributes={"message.type": "DELAY"},
        ),
    ]
    batch = TopicConfig(topic_name="B", attributes={"queue.type": "BatchCQ"})
    bad = [batch, TopicConfig(topic_name="N", perm=9)]
    reply = await bench.call(18, body=TopicConfigList(topic_config_list=[*bad, *topics]).encode())
    assert reply.code == 29
    assert re.fullmatch(
        "refused: B: .*BatchCQ is not served.*; N: permission 9.*. The other 2 are stored",
        reply.remark,
    )
    assert bench.metadata.topics.keys() == {"T", "U"}
    found = bench.metadata.topics
    assert (found["T"].attributes, found["T"].read_queue_nums) == ({"message.type": "FIFO"}, 16)
    assert (found["U"].attributes, found["U"].read_queue_nums) == ({"message.type": "DELAY"}, 3)


@pytest.mark.parametrize("field", ["topic", "topicFilterType", "attributes"])
async def test_rejection_does_not_repeat_a_long_text(bench: Bench, field: str) -> None:
    refusal = await bench.refusal(17, CREATE | {field: "?" * (1 << 20)})
    assert len(response(refusal.code, refusal.remark).remark or "") < 5000
