"""Two broker groups in this process, and the requests of clients that ledgermq does not control."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

from ledgermq.base.net.tls.contexts import client_tls
from ledgermq.base.net.tls.settings import TlsSettings
from ledgermq.client.admin.layouts import change_layout
from ledgermq.client.admin.session import Session
from ledgermq.remoting.bodies.consumer import LockBatchBody
from ledgermq.remoting.bodies.layout import TopicLayout
from ledgermq.remoting.bodies.stats import MessageQueue
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.offset import UpdateConsumerOffsetRequest
from ledgermq.remoting.message import decode_records
from tests.support import until
from tests.support.brokers import HOST, Brokers, start_name_server
from tests.support.requests import pull_request, topic_request


class Pair:
    """The groups A and B; topic T has 2 queues at A, and no write queue at B."""

    def __init__(self, address: str, groups: dict[str, Brokers], session: Session) -> None:
        self.address = address
        self.groups = groups
        self.a, self.b = groups["A"], groups["B"]
        self.session = session

    async def ask(self, name: str, command: RemotingCommand) -> RemotingCommand:
        group = self.groups[name]
        return await group.ask(await group.leader(), command)

    async def done(self, name: str, command: RemotingCommand) -> None:
        reply = await self.ask(name, command)
        assert reply.code == 0, reply.remark

    async def change(self, a: int, b: int, *, is_strict: bool = False) -> TopicLayout:
        return await change_layout(self.session, "T", {"A": a, "B": b}, is_strict=is_strict)

    async def layout(self, name: str) -> TopicLayout:
        return (await self.groups[name].leader()).metadata.topics["T"].layout or TopicLayout()

    async def lock(self, name: str, group: str = "CG", **more: Any) -> None:
        queue = MessageQueue(topic="T", broker_name=name, queue_id=0)
        body = LockBatchBody(consumer_group=group, client_id="c", mq_set=[queue], **more)
        await self.done(name, request(RequestCode.LOCK_BATCH_MQ, body=body.encode()))

    async def commit(self, name: str, queue_id: int, offset: int, group: str = "CG") -> None:
        header = UpdateConsumerOffsetRequest(
            consumer_group=group, topic="T", queue_id=queue_id, commit_offset=offset
        )
        await self.done(name, request(RequestCode.UPDATE_CONSUMER_OFFSET, header.to_ext()))

    async def pulled(self, name: str, offset: int = 0, **more: Any) -> list[bytes]:
        return bodies(await self.ask(name, pull_request("T", offset, **more)))

    async def released(self, name: str, offset: int = 0, **more: Any) -> list[bytes]:
        """Wait until a pull returns messages."""
        found: list[bytes] = await until(lambda: self.pulled(name, offset, **more), what="a pass")
        return found


def bodies(reply: RemotingCommand) -> list[bytes]:
    return [message.body for message in decode_records(reply.body)]


def draining_topic() -> RemotingCommand:
    """Request that creates T without write queues."""
    command = topic_request("T", 1)
    command.ext["writeQueueNums"] = "0"
    return command


@asynccontextmanager
async def pair(
    folder: Path, *, a_nodes: int = 1, b_nodes: int = 1, **more: Any
) -> AsyncIterator[Pair]:
    async with AsyncExitStack() as stack:
        tls = more.get("tls", TlsSettings())
        server = await start_name_server(folder, tls=tls)
        stack.push_async_callback(server.stop)
        address = f"{HOST}:{server.port}"
        groups = {}
        for name, nodes in (("A", a_nodes), ("B", b_nodes)):
            names = {"broker_name": name, "dleger_group": name}
            group = Brokers(folder / name, nodes=nodes, namesrv_addr=(address,), **names, **more)
            groups[name] = await stack.enter_async_context(group)
        both = Pair(
            address,
            groups,
            await stack.enter_async_context(Session([address], tls=client_tls(tls))),
        )
        await both.done("A", topic_request("T", 2))
        await both.done("B", draining_topic())
        table = server.server.table
        await until(lambda: (r := table.route("T")) and len(r.queue_datas) == 2, what="the route")
        yield both
