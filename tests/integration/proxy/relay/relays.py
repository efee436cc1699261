"""A relay in this process, a classic client of it, and a forwarded port."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace

from ledgermq.base.tasks import Tasks, cancel_all
from ledgermq.proxy.config import ProxyConfig
from ledgermq.proxy.relay.server import Relay
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.bodies.route import TopicRouteData
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from tests.support.access import write_rules
from tests.support.brokers import HOST, Brokers
from tests.support.ports import reserve_port


class OwnFiles(Brokers):
    """A group whose nodes each have their own file of accounts, as on separate machines."""

    def config(self, name):
        (file := write_rules(self.folder / f"conf-{name}")).touch()
        return replace(super().config(name), acl_enable=True, file=file)

    def accounts(self):
        return [path.read_text() for path in sorted(self.folder.glob("conf-*/plain_acl.yml"))]


class Relayed:
    """A running relay, and a client that calls itself Java."""

    def __init__(self, relay: Relay, port: int) -> None:
        self.relay, self.port, self.address = relay, port, f"{HOST}:{port}"
        self.client = RemotingClient()

    async def ask(self, command: RemotingCommand, address: str = "") -> RemotingCommand:
        command.language = "JAVA"
        return await self.client.request(address or self.address, command, 60_000)

    async def route(self, topic: str, address: str = "") -> TopicRouteData:
        command = request(RequestCode.GET_ROUTEINFO_BY_TOPIC, {"topic": topic})
        reply = await self.ask(command, address)
        assert reply.code == 0, reply.remark
        return TopicRouteData.decode(reply.body)


@asynccontextmanager
async def relaying(
    name_servers: str, port: int = 0, access: Access | None = None, **fields
) -> AsyncIterator[Relayed]:
    """Run a relay; `fields` are those of `ProxyConfig`."""
    port = port or reserve_port(-2, 8, 10)
    fields = {"bind_address": HOST, "remoting_listen_port": port} | fields
    relay = Relay(ProxyConfig(namesrv_addr=name_servers, **fields), access or Access())
    await relay.start()
    relayed = Relayed(relay, port)
    try:
        yield relayed
    finally:
        await relayed.client.close()
        await relay.stop()


@asynccontextmanager
async def forwarded(port: int) -> AsyncIterator[str]:
    """Yield an address with another port that leads to this one, as an SSH tunnel does."""
    tasks = Tasks()

    async def copy(reader, writer):
        with closing(writer), suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)

    async def serve(reader, writer):
        far_reader, far_writer = await asyncio.open_connection(HOST, port)
        await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    own = reserve_port()
    with closing(await asyncio.start_server(lambda *ends: tasks.start(serve(*ends)), HOST, own)):
        yield f"{HOST}:{own}"
    await cancel_all(*tasks)
