"""A consumer group whose members come and go, at real brokers."""

import asyncio
import re
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any

from ledgermq import Admin, Consumer, Producer, Retry, SimpleConsumer
from ledgermq.base.clock import wall_ms
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.heartbeat import ConsumerData, HeartbeatData, SubscriptionData
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.message import MessageExt
from tests.support import until
from tests.support.brokers import HOST, Brokers
from tests.support.requests import group_request

WAIT = "+filter.conflict=wait"
KINDS: dict[str, tuple[Any, dict[str, Any], str]] = {
    "pulls": (Consumer, {}, ""),
    "pops": (SimpleConsumer, {}, ""),
    "by key": (SimpleConsumer, {"ordered": True}, ",+order.by=key"),
}


class Deploy(AsyncExitStack):
    """The consumer group G, and the topic T with two queues."""

    async def open(self, folder: Path, nodes: int = 1) -> None:
        config: dict[str, Any] = {
            "enable_property_filter": True,
            "access_message_in_memory_max_percent": 0,
        }
        enter = self.enter_async_context
        self.brokers = await enter(
            Brokers(folder, nodes=nodes, name_servers=1, consumer_stuck_ms=900, **config)
        )
        self.where = f"{HOST}:{self.brokers.name_servers[0].port}"
        self.admin = await enter(Admin(self.where))
        await self.brokers.create_topic("T", queues=2)
        await until(lambda: self.brokers.name_servers[0].server.table.route("T"))
        self.producer = await enter(Producer("shop", self.where, timeout=20))
        self.got: list[str] = []

    async def ask(self, command: RemotingCommand) -> RemotingCommand:
        return await self.brokers.ask(await self.brokers.leader(), command)

    async def set_group(self, attributes: str) -> None:
        assert not (await self.ask(group_request("G", attributes.strip(",")))).code

    async def join(
        self,
        kind: str,
        tags: str,
        *,
        sql: bool = False,
        fails: bool = False,
        start: str | None = "latest",
    ) -> Any:
        """Start a member; a failing one fails the first delivery of each message."""

        def handle(message: MessageExt) -> None:
            if fails and not message.reconsume_times:
                raise Retry(delay=0.1)
            self.got.append(message.body.decode() if message.tag in tags.split() else "unwanted")

        make, options, _ = KINDS[kind]
        text = " OR ".join(f"TAGS = '{tag}'" for tag in tags.split()) if sql else None
        topics = "T" if sql else {"T": tags.replace(" ", "||")}
        member = await make("G", topics, self.where, sql=text, start=start, **options).start()
        self.callback(asyncio.create_task(member.run(handle)).cancel)
        self.push_async_callback(member.close)
        await until(self._has_asked)  # the first filter whose member asks counts as the oldest
        return member

    async def _has_asked(self) -> bool:
        return bool((await self.brokers.leader()).clients.asking_selectors("G", "T"))

    async def send(self, tags: str) -> list[str]:
        """Send each tag to each queue; return the bodies."""
        sent = []
        for queue in await self.producer.queues("T"):
            for n, tag in enumerate(tags.split()):
                sent.append(f"{queue.queue_id}.{n}.{tag}")
                await self.producer.send("T", sent[-1], tag=tag, queue=queue)
        # "latest" includes the messages of its own millisecond.
        sent_ms = wall_ms()
        await until(lambda: wall_ms() > sent_ms)
        return sent

    async def finding(self, kind: str) -> Any:
        async def find() -> Any:
            with suppress(AdminError):  # an election
                return {f.kind: f for f in (await self.admin.health("G")).findings}.get(kind)

        return await until(find, what=kind)

    async def replay(self) -> list[int]:
        """Do what doctor's command does; return the new offsets."""
        repair = (await self.finding("skipped_messages")).repair
        ((back_only, ms),) = re.findall(r"-g G -t T( -f false)? -s (\d+)$", repair)
        offsets = await self.admin.reset("G", "T", int(ms), skip=not back_only)
        return [offset for _, offset in sorted(offsets.items())]


def heartbeat(tags: str = "*", client_id: str = "classic", **fields: Any) -> RemotingCommand:
    """That of a classic push consumer."""
    wanted = [SubscriptionData(topic="T", sub_string=tags)]
    fields.setdefault("group_name", "G")
    data = ConsumerData(subscription_data_set=wanted, **fields)
    body = HeartbeatData(client_id=client_id, consumer_data_set=[data]).encode()
    return request(RequestCode.HEART_BEAT, body=body)


def of_java(command: RemotingCommand) -> RemotingCommand:
    command.language = "JAVA"
    return command
