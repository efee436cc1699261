"""Consumer groups that are ordered by key, for gRPC clients."""

import pytest

from ledgermq import Producer
from ledgermq.client.errors import BrokerRefused, WrongType
from ledgermq.proxy.receipts import Receipt
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.support.brokers import pull_all
from tests.unit.proxy.endpoint import Endpoint

pytestmark = pytest.mark.thorough

FIFO, LITE = 2, 5


async def fill(endpoint: Endpoint, text: str) -> None:
    """Create topic T and group GT, which retries nothing. A key is the first letter of a body."""
    await endpoint.create("T", "FIFO")
    attributes = {"+order.by": "key"}
    body = SubscriptionGroupConfig(group_name="GT", retry_max_times=0, attributes=attributes)
    command = request(RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, body=body.encode())
    assert (await endpoint.group.ask(await endpoint.group.leader(), command)).code == 0
    for word in text.split():
        await endpoint.send("T", word.encode(), kind=FIFO, message_group=word[0])


async def received(endpoint: Endpoint, **more) -> str:
    return " ".join(message.body.decode() for message in await endpoint.receive("T", **more))


@pytest.mark.parametrize(("knows_keys", "expected"), [(True, "a1 b1"), (False, "a1")])
async def test_a_push_consumer_never_gets_two_messages_of_a_key(
    tmp_path, monkeypatch, knows_keys, expected
):
    """It handles them in parallel. Java's broker ignores the fields for keys."""

    async def lease_whole_queues(_broker, p, _group) -> None:
        p.header.lmq_keys = p.header.lmq_per_key = None

    if not knows_keys:
        monkeypatch.setattr("ledgermq.broker.requests.pop.pops.check_by_key", lease_whole_queues)
    async with Endpoint(tmp_path) as endpoint:
        await fill(endpoint, "a1 a2 b1")
        assert await received(endpoint, auto_renew=True) == expected


async def test_a_refused_dead_letter_delays_only_its_key(tmp_path, monkeypatch):
    async def refuse(*_args) -> None:
        raise BrokerRefused("leader", 14, "the disk is full")

    monkeypatch.setattr(Receipt, "dead_letter", refuse)
    async with Endpoint(tmp_path) as endpoint:
        await fill(endpoint, "a1")
        (failed,) = await endpoint.receive("T")
        for key in "ab":
            await endpoint.send("T", f"{key}2".encode(), kind=FIFO, message_group=key)
        await endpoint.about("ChangeInvisibleDuration", "T", failed, invisible_duration={})
        assert await received(endpoint) == "b2"


@pytest.mark.parametrize("kind", ["FIFO", "LITE"])
async def test_python_producers_can_share_keys_with_grpc_producers(tmp_path, kind):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T", kind, queues=4)
        where, topics = await endpoint.group.name_server(), ["T"] * (kind == "FIFO")
        async with Producer("p", where, message_group_topics=topics) as producer:
            for key in "abcdefgh":
                system = {"kind": FIFO, "message_group": key}
                await endpoint.send("T", **system if topics else {"kind": LITE, "lite_topic": key})
                await producer.send("T", "x", key=key)
        for queue_id in range(4):
            keys = [message.key for message in await pull_all(endpoint.group, "T", queue_id)]
            assert keys[::2] == keys[1::2]
    with pytest.raises(WrongType, match="Give a list"):
        Producer("p", message_group_topics="T")
