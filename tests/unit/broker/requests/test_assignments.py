"""Requests about the queues of consumers: 400 and 401."""

from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from ledgermq.broker.requests.consumers import assignments
from ledgermq.broker.state.clients import ClientTable
from ledgermq.broker.state.parts.groups import GroupPut
from ledgermq.broker.state.parts.topics import TopicPut
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.bodies.heartbeat import ConsumerData, HeartbeatData
from ledgermq.remoting.bodies.stats import MessageQueue
from ledgermq.remoting.codes import RequestCode
from tests.unit.broker.fakes import Bench, topic

MEMBERS = "abc"
BROKERS = {"x": 4, "y": 1}


class AssignmentBench(Bench):
    """A topic of five queues on two brokers, and a group of three consumers."""

    def __init__(self) -> None:
        super().__init__()
        clients: ClientTable[Any] = ClientTable()
        self.serve(
            assignments, clients=clients, registrar=SimpleNamespace(read_queues=self.cluster_queues)
        )
        self.node.write(TopicPut(topic("T")))
        self.node.write(GroupPut(SubscriptionGroupConfig(group_name="g")))
        for name in MEMBERS:
            data = HeartbeatData(client_id=name, consumer_data_set=[ConsumerData(group_name="g")])
            clients.heartbeat(name, data, address=name, language="JAVA", version=0, now_ms=0)

    async def cluster_queues(self, name: str) -> Sequence[MessageQueue]:
        return [
            MessageQueue(topic=name, broker_name=broker, queue_id=i)
            for broker, count in BROKERS.items()
            for i in range(count if name != "unknown" else 0)
        ]

    async def set_mode(self, **changes: object) -> None:
        body = {"topic": "T", "consumerGroup": "g", "mode": "POP", "popShareQueueNum": 0} | changes
        await self.call(RequestCode.SET_MESSAGE_REQUEST_MODE, {}, msgspec.json.encode(body))

    async def query(self, **changes: object) -> list[str] | None:
        """Mode, broker and queue of each assignment."""
        body = {"topic": "T", "consumerGroup": "g", "clientId": "a", "strategyName": "AVG"}
        body |= {"messageModel": "CLUSTERING"} | changes
        reply = await self.call(RequestCode.QUERY_ASSIGNMENT, {}, msgspec.json.encode(body))
        found = msgspec.json.decode(reply.body).get("messageQueueAssignments")
        if found is None:
            return None
        queues = [(row["mode"], row["messageQueue"]) for row in found]
        return [f"{mode} {q['brokerName']}{q['queueId']}" for mode, q in queues]


@pytest.mark.parametrize(
    ("mode", "query", "expected"),
    [
        (None, {}, ["PULL x0", "PULL x1"]),
        (None, {"clientId": "c"}, ["PULL y0"]),
        (None, {"strategyName": "AVG_BY_CIRCLE"}, ["PULL x0", "PULL x3"]),
        (None, {"messageModel": "BROADCASTING"}, [f"PULL x{i}" for i in range(4)] + ["PULL y0"]),
        (None, {"clientId": "other"}, None),
        (None, {"topic": "unknown"}, None),
        ({}, {}, ["POP x-1", "POP y-1"]),
        ({"popShareQueueNum": -1}, {}, ["POP x-1", "POP y-1"]),
        ({"popShareQueueNum": 1}, {"clientId": "c"}, ["POP y0", "POP x0", "POP x1"]),
        ({"mode": "PULL"}, {}, ["PULL x0", "PULL x1"]),
    ],
)
async def test_assigned_queues(
    mode: dict[str, object] | None, query: dict[str, object], expected: list[str] | None
) -> None:
    bench = AssignmentBench()
    if mode is not None:
        await bench.set_mode(**mode)
    assert await bench.query(**query) == expected


@pytest.mark.parametrize(
    ("changes", "code"),
    [
        ({"topic": "U"}, 17),
        ({"topic": "%RETRY%g"}, 16),
        ({"consumerGroup": "a b"}, 26),
        ({"mode": "PUSH"}, 29),
    ],
)
async def test_refused_modes(changes: dict[str, object], code: int) -> None:
    bench = AssignmentBench()
    body = {"topic": "T", "consumerGroup": "g", "mode": "POP"} | changes
    code_401 = RequestCode.SET_MESSAGE_REQUEST_MODE
    refusal = await bench.refusal(code_401, {}, msgspec.json.encode(body))
    assert refusal.code == code


async def test_mode_of_a_new_group_creates_the_group() -> None:
    bench = AssignmentBench()
    await bench.set_mode(consumerGroup="new")
    assert "new" in bench.metadata.groups


async def test_unknown_strategy_is_refused() -> None:
    body = b'{"topic":"T","consumerGroup":"g","clientId":"a","strategyName":"x"}'
    refusal = await AssignmentBench().refusal(RequestCode.QUERY_ASSIGNMENT, {}, body)
    assert refusal.remark == "strategyName='x' is none of AVG, AVG_BY_CIRCLE"
