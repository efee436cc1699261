"""Pops and acks as raw requests, and a broker group with a topic and a consumer group for them."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from ledgermq.broker.app import BrokerApp
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.message import MessageExt, decode_records, join_properties
from tests.support import until
from tests.support.brokers import Brokers
from tests.support.requests import group_request, send_request, topic_request
from tests.support.standalone import StandaloneBroker

LATER_MS = 60_000
HOLD_MS = 20_000
BY_KEY = "+order.by=key"


def pop_request(**changes: object) -> RemotingCommand:
    fields = {
        "consumerGroup": "CG",
        "topic": "T",
        "queueId": -1,
        "maxMsgNums": 32,
        "invisibleTime": LATER_MS,
        "pollTime": 0,
        "bornTime": 0,
        "initMode": 0,
    } | changes
    return request(RequestCode.POP_MESSAGE, {name: str(value) for name, value in fields.items()})


def ack_request(popped: RemotingCommand, message: MessageExt, **changes: object) -> RemotingCommand:
    retry = int(message.topic.startswith("%RETRY%"))
    starts = dict(part.rsplit(" ", 1) for part in popped.ext["startOffsetInfo"].split(";"))
    start = starts[f"{retry} {message.queue_id}"]
    fields = {
        "consumerGroup": "CG",
        "topic": message.topic,
        "queueId": message.queue_id,
        "offset": message.queue_offset,
        "extraInfo": f"{start} {popped.ext['popTime']} {popped.ext['invisibleTime']} 0 {retry} b 0",
    } | changes
    code = RequestCode.CHANGE_MESSAGE_INVISIBLETIME if "invisibleTime" in changes else None
    code = code or RequestCode.ACK_MESSAGE
    return request(code, {name: str(value) for name, value in fields.items()})


async def pop_all(
    group: Brokers | StandaloneBroker, app: BrokerApp, **changes: object
) -> list[MessageExt]:
    """Pop and acknowledge until nothing comes for a while."""
    found: list[MessageExt] = []
    while True:
        popped = await group.client.request(
            app.config.address, pop_request(pollTime=1500, **changes), 60_000
        )
        if popped.code == 210:
            return found
        assert popped.code == 0, popped.remark
        for message in decode_records(popped.body):
            found.append(message)
            reply = await group.client.request(
                app.config.address, ack_request(popped, message), 60_000
            )
            assert reply.code == 0, reply.remark


class Keys:
    """Topic T and consumer group CG. The key of a message is the first letter of its body."""

    def __init__(self, group: Brokers) -> None:
        self.group = group

    async def ask(self, command: RemotingCommand, code: int | None = 0) -> RemotingCommand:
        reply = await self.group.ask(await self.group.leader(), command)
        assert code in (None, reply.code), reply.remark
        return reply

    async def send(self, text: str, queue_id: int = 0, **more: str) -> None:
        for body in text.split():
            properties = join_properties({"__SHARDINGKEY": body[0]} | more)
            await self.ask(send_request("T", body.encode(), queue_id, properties=properties))

    async def pop(self, expected: str, **changes: object) -> RemotingCommand:
        fields = {"lmqPerKey": 32, "pollTime": HOLD_MS if expected else 0} | changes
        reply = await self.ask(pop_request(**fields), None)
        assert bodies(reply) == expected, (bodies(reply), reply.remark)
        return reply

    async def ack(self, reply: RemotingCommand, text: str, **changes: object) -> None:
        by_body = {message.body.decode(): message for message in decode_records(reply.body)}
        for body in text.split():
            await self.ask(ack_request(reply, by_body[body], **changes))

    async def held(self, expected: str, **changes: object) -> asyncio.Future[RemotingCommand]:
        """Start a pop, and wait until the broker holds it."""
        waiting = (await self.group.leader()).requests.waiting_pops
        before = len(waiting._polling)
        pop = asyncio.ensure_future(self.pop(expected, **changes))
        await until(lambda: len(waiting._polling) > before or pop.done())
        assert not pop.done()
        return pop

    async def stored(self) -> int | None:
        return (await self.group.leader()).node.query_offset("CG", "T", 0)

    async def fail_over(self) -> BrokerApp:
        leader = await self.group.leader()
        (name,) = (name for name, app in self.group.apps.items() if app is leader)
        await self.group.crash(name)
        return await self.group.leader(other_than=leader)


@asynccontextmanager
async def started(
    folder: Path, attributes: str = BY_KEY, topic: str | None = None, **more: Any
) -> AsyncIterator[Keys]:
    async with Brokers(folder, **more) as group:
        keys = Keys(group)
        if more.get("nodes"):
            await group.followers()
        await keys.ask(topic_request("T", 2, attributes=topic))
        await keys.ask(group_request("CG", attributes))
        yield keys


def bodies(reply: RemotingCommand) -> str:
    return b" ".join(message.body for message in decode_records(reply.body)).decode()


def reset_request(offset: int) -> RemotingCommand:
    fields = {"topic": "T", "group": "CG", "timestamp": "0", "isForce": "true", "queueId": "0"}
    return request(RequestCode.INVOKE_BROKER_TO_RESET_OFFSET, fields | {"offset": str(offset)})
