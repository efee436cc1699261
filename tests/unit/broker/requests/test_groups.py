"""Requests about groups: 200, 201, 203, 204, 207, 208, 300, 317, 328, 352."""

from dataclasses import replace

import pytest

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.requests.admin import consumer_groups as groups
from ledgermq.broker.state.clients import ClientTable
from ledgermq.broker.state.hidden_rows import TOPIC_USE_ID, TopicUse
from ledgermq.broker.state.parts.groups import GroupPut, OffsetsPut
from ledgermq.broker.state.parts.topics import TopicPut
from ledgermq.broker.state.stats import BrokerStats
from ledgermq.remoting.bodies.consumer import (
    ConsumerConnection,
    GroupList,
    ProducerConnection,
    ProducerTable,
)
from ledgermq.remoting.bodies.group import (
    GroupRetryPolicy,
    SubscriptionGroupConfig,
    SubscriptionGroupList,
    SubscriptionGroupTable,
)
from ledgermq.remoting.bodies.heartbeat import (
    ConsumerData,
    HeartbeatData,
    ProducerData,
    SubscriptionData,
)
from ledgermq.remoting.bodies.stats import (
    BrokerConsumeStats,
    ConsumeStats,
    MessageQueue,
    OffsetWrapper,
)
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.names import INTERNAL_TOPIC
from tests.unit.broker.fakes import BROKER, Bench, topic


class GroupBench(Bench):
    """A bench with these handlers, two topics and a client table."""

    def __init__(self, config: BrokerConfig = BROKER) -> None:
        super().__init__()
        self.clients: ClientTable[Connection] = ClientTable()
        stats = BrokerStats(lambda: 0, 0)
        self.serve(groups, config=config, clients=self.clients, stats=stats)
        self.node.write(TopicPut(topic("T", 2)))
        self.node.write(TopicPut(topic("U", 1)))

    def join(self, *subscribed: str, language: str = "JAVA") -> None:
        data = HeartbeatData(
            client_id="a",
            producer_data_set=[ProducerData(group_name="p")],
            consumer_data_set=[
                ConsumerData(
                    group_name="g",
                    subscription_data_set=[SubscriptionData(topic=t) for t in subscribed],
                )
            ],
        )
        self.clients.heartbeat(
            self.connection, data, address="10.0.0.9:1", language=language, version=399, now_ms=0
        )


@pytest.fixture
def bench() -> GroupBench:
    return GroupBench()


async def test_create_show_and_delete(bench: GroupBench) -> None:
    settings = SubscriptionGroupConfig(
        group_name="g",
        retry_max_times=3,
        group_retry_policy=GroupRetryPolicy(type="EXPONENTIAL"),
    )
    assert (await bench.call(200, body=settings.encode())).code == 0
    reply = await bench.call(352, {"group": "g"})
    assert SubscriptionGroupConfig.decode(reply.body) == settings
    table = SubscriptionGroupTable.decode((await bench.call(201)).body)
    assert table.subscription_group_table["g"] == settings
    assert "TOOLS_CONSUMER" in table.subscription_group_table
    assert table.data_version.counter == 1
    assert (await bench.call(207, {"groupName": "g"})).code == 0


@pytest.mark.parametrize(
    ("creates", "group", "code"),
    [
        pytest.param(True, "new", 0, id="defaults if its first request would create it"),
        pytest.param(False, "new", 26, id="refused without automatic creation"),
        pytest.param(True, "a b", 26, id="refused if no group can have the name"),
    ],
)
async def test_settings_of_an_unknown_group(creates: bool, group: str, code: int) -> None:
    bench = GroupBench(replace(BROKER, auto_create_subscription_group=creates))
    if code:
        assert (await bench.refusal(352, {"group": group})).code == code
    else:
        reply = await bench.call(352, {"group": group})
        assert SubscriptionGroupConfig.decode(reply.body) == SubscriptionGroupConfig(
            group_name=group
        )
    assert not bench.metadata.groups


@pytest.mark.parametrize(
    ("clean", "left"),
    [
        ({}, 9),
        ({"cleanOffset": "false"}, 9),
        ({"cleanOffset": "true"}, None),
        ({"removeOffset": "false"}, 9),
        ({"removeOffset": "true"}, None),
    ],
)
async def test_delete_with_offsets(
    bench: GroupBench, clean: dict[str, str], left: int | None
) -> None:
    bench.node.write(GroupPut(SubscriptionGroupConfig(group_name="g")))
    bench.node.write(OffsetsPut({"g": {"T": {0: 9}}}))
    await bench.call(207, {"groupName": "g"} | clean)
    assert bench.metadata.offset("g", "T", 0) == left


@pytest.mark.parametrize(
    "settings",
    [
        pytest.param(SubscriptionGroupConfig(group_name="g h"), id="bad name"),
        pytest.param(
            SubscriptionGroupConfig(group_name="g", attributes={"a": "x" * (1 << 20)}), id="1 MiB"
        ),
    ],
)
async def test_refuses_invalid_names_and_large_settings(
    bench: GroupBench, settings: SubscriptionGroupConfig
) -> None:
    assert (await bench.refusal(200, {}, settings.encode())).code == 29
    assert not bench.metadata.groups


@pytest.mark.parametrize("number", [1 << 31, (1 << 64) - 1, -(1 << 31) - 1])
async def test_refuses_a_number_that_java_cannot_hold(bench: GroupBench, number: int) -> None:
    """Otherwise the next start of a master refuses its subscriptionGroup.json."""
    body = SubscriptionGroupConfig(group_name="g", retry_max_times=number).encode()
    refusal = await bench.refusal(200, {}, body)
    assert f"retryMaxTimes={number} is out of range" in refusal.remark
    assert "g" not in bench.metadata.groups


async def test_refuses_more_queues_for_retries_than_a_topic_may_have(bench: GroupBench) -> None:
    """Requests that visit all queues of the retry topic would stop the event loop for minutes."""
    body = SubscriptionGroupConfig(group_name="g", retry_queue_nums=65_537).encode()
    refusal = await bench.refusal(200, {}, body)
    assert "retryQueueNums=65537 is out of range: at most 65536" in refusal.remark
    assert "g" not in bench.metadata.groups


async def test_a_retry_policy_that_java_could_not_read(bench: GroupBench) -> None:
    body = b'{"groupName":"g","groupRetryPolicy":{"type":"LINEAR"}}'
    assert "groupRetryPolicy.type" in (await bench.refusal(200, {}, body)).remark
    assert "g" not in bench.metadata.groups


async def test_consumer_connections(bench: GroupBench) -> None:
    assert (await bench.refusal(203, {"consumerGroup": "g"})).code == 206
    bench.join("T", language="")
    body = ConsumerConnection.decode((await bench.call(203, {"consumerGroup": "g"})).body)
    (connection,) = body.connection_set
    assert (connection.client_id, connection.client_addr) == ("a", "10.0.0.9:1")
    assert (connection.language, connection.version) == ("OTHER", 399)
    assert body.subscription_table == {"T": SubscriptionData(topic="T")}
    assert body.consume_type == "CONSUME_PASSIVELY"


async def test_producer_connections(bench: GroupBench) -> None:
    assert (await bench.refusal(204, {"producerGroup": "p"})).code == 1
    bench.join("T")
    body = ProducerConnection.decode((await bench.call(204, {"producerGroup": "p"})).body)
    assert [c.language for c in body.connection_set] == ["JAVA"]


def wrapper(queue: tuple[str, int], end: int, consumed: int, time_ms: int) -> object:
    key = MessageQueue(topic=queue[0], broker_name="RaftNode00", queue_id=queue[1])
    return key, OffsetWrapper(
        broker_offset=end, consumer_offset=consumed, pull_offset=consumed, last_timestamp=time_ms
    )


async def stats(bench: GroupBench, **ext: str) -> dict[MessageQueue, OffsetWrapper]:
    reply = await bench.call(208, {"consumerGroup": "g"} | ext)
    return ConsumeStats.decode(reply.body).offset_table


async def test_consume_stats(bench: GroupBench) -> None:
    bench.queues.times["T", 0] = [100, 200, 300]
    bench.node.write(OffsetsPut({"g": {"T": {0: 1}, "U": {0: 0}}}))
    bench.node.commit_offset("g", "T", 0, 2)
    t0, t1 = wrapper(("T", 0), 3, 2, 200), wrapper(("T", 1), 0, 0, 0)
    u0 = wrapper(("U", 0), 0, 0, 0)
    assert list((await stats(bench)).items()) == [t0, t1, u0]
    assert list((await stats(bench, topic="T")).items()) == [t0, t1]
    assert list((await stats(bench, topicList="U;;gone")).items()) == [u0]
    bench.join("U")
    assert list((await stats(bench)).items()) == [t0, t1, u0], "it still holds T"
    bench.node.commit_offset("g", "T", TOPIC_USE_ID, int(TopicUse.LEFT))
    assert list((await stats(bench)).items()) == [u0]


async def test_consume_stats_show_pulled_messages_as_in_flight(bench: GroupBench) -> None:
    bench.queues.times["T", 0] = [100] * 5
    bench.node.commit_offset("g", "T", 0, 2)
    bench.join("T")
    for pulled, shown in ((5, 5), (1, 2)):
        bench.clients.pulled("g", "T", {0: pulled})
        found = await stats(bench, topic="T")
        assert [o.pull_offset for o in found.values()] == [shown, 0]


async def test_groups_that_consume_a_topic(bench: GroupBench) -> None:
    bench.node.write(OffsetsPut({"was-here": {"T": {0: 1}}}))
    bench.join("T")
    reply = await bench.call(300, {"topic": "T"})
    assert GroupList.decode(reply.body).group_list == ["g", "was-here"]
    assert (await bench.refusal(300, {"topic": INTERNAL_TOPIC})).code == 16


@pytest.mark.parametrize(("ordered", "topics"), [("false", {"T", "U"}), ("true", {"U"})])
async def test_progress_of_all_groups(bench: GroupBench, ordered: str, topics: set[str]) -> None:
    await bench.call(200, body=SubscriptionGroupConfig(group_name="g").encode())
    bench.metadata.topics["U"].order = True
    bench.queues.times["U", 0] = [100, 200, 300]
    # The group is ahead in T: the topic was created again. That does not make up for its lag in U.
    bench.node.write(OffsetsPut({"g": {"T": {0: 5}, "U": {0: 1}}}))
    body = BrokerConsumeStats.decode((await bench.call(317, {"isOrder": ordered})).body)
    [by_group] = body.consume_stats_list
    assert {queue.topic for one in by_group["g"] for queue in one.offset_table} == topics
    assert body.total_diff == 2


async def test_producers_of_all_groups(bench: GroupBench) -> None:
    bench.join("T")
    [member] = ProducerTable.decode((await bench.call(328)).body).data["p"]
    assert (member.client_id, member.language) == ("a", "JAVA")


async def test_several_groups_at_once(bench: GroupBench) -> None:
    groups = [SubscriptionGroupConfig(group_name=name, retry_max_times=3) for name in ("g", "h")]
    bad = SubscriptionGroupConfig(group_name="i j")
    body = SubscriptionGroupList(group_config_list=[*groups, bad]).encode()
    reply = await bench.call(225, body=body)
    assert reply.code == 29
    assert reply.remark.startswith("refused: i j: ")
    assert list(bench.metadata.groups.values()) == groups


async def test_unknown_attributes_are_refused_unless_the_group_has_them(bench: GroupBench) -> None:
    """Older versions accepted all, and a dashboard sends back what it has read."""
    old = SubscriptionGroupConfig(group_name="g", attributes={"a": "b"})
    assert "no such attribute" in (await bench.refusal(200, {}, old.encode())).remark
    bench.node.write(GroupPut(old))
    assert (await bench.call(200, body=old.encode())).code == 0
