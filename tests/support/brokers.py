"""A broker group inside this process: real stores, sockets and name servers, one event loop.

    async with Brokers(tmp_path, nodes=3) as group:
        leader = await group.leader()
        reply = await group.ask(leader, request(...))

`crash` ends a node as `kill -9` does, without a flush or a notice to others. `copy` starts another
node on a copy of a running node's files.
"""

import asyncio
import shutil
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any, Self

from ledgermq.base.net.tls.contexts import client_tls
from ledgermq.base.net.tls.settings import TlsSettings
from ledgermq.broker.address.service import GroupAddress
from ledgermq.broker.app import BrokerApp
from ledgermq.broker.config.load import BrokerConfig
from ledgermq.broker.group.exports import Exports
from ledgermq.broker.group.node import Node
from ledgermq.local.cluster.confs import ENOUGH_FREE_BYTES
from ledgermq.namesrv.app import NamesrvApp
from ledgermq.namesrv.config import NamesrvConfig
from ledgermq.namesrv.route_table import RouteTable
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.message import MessageExt, decode_records
from tests.support import until
from tests.support.access import RULES, write_rules
from tests.support.ports import reserve_port
from tests.support.requests import pull_request, send_request, topic_request

HOST = "127.0.0.1"
GROUP = "RaftNode00"
CLUSTER = "RaftCluster"
# Short for quick tests, but long enough for a busy machine.
FAST: dict[str, Any] = {
    "heartbeat_interval_ms": 60,
    "election_timeout_min_ms": 600,
    "election_timeout_max_ms": 1000,
    "mapped_file_size_commit_log": 4 << 20,
    "mapped_file_size_consume_queue": 200,
}


@contextmanager
def behind_its_commits(app: BrokerApp) -> Iterator[None]:
    """Keep a node from applying committed entries while the block runs."""
    assert isinstance(app.node, Node)
    dispatcher = app.node.dispatcher
    dispatcher._running = True
    try:
        yield
    finally:
        dispatcher._running = False
        dispatcher.committed(-1)


# Timeouts of a group with one member, which need not wait for others.
ALONE: dict[str, Any] = {"election_timeout_min_ms": 100, "election_timeout_max_ms": 150}
# Its lease then ends whenever the event loop stalls for 90 ms, and without a lease it corrects no
# consumer's offset. Tests of such corrections take these timeouts.
LONG_LEASE: dict[str, Any] = {"election_timeout_min_ms": 1000, "election_timeout_max_ms": 1050}


def broker_config(folder: Path, peers: dict[str, tuple[str, int]], me: str, **more: Any) -> Any:
    """Create the configuration of one member; `more` overrides the defaults."""
    values: dict[str, Any] = {
        "broker_cluster_name": CLUSTER,
        "broker_name": GROUP,
        "broker_ip1": HOST,
        "store_path_root_dir": folder,
        "enable_dleger_commit_log": True,
        "dleger_group": GROUP,
        "dleger_peers": peers,
        "dleger_self_id": me,
        "disk_space_enough_free_bytes": ENOUGH_FREE_BYTES,
        **FAST,
        **more,
    }
    if "listen_port" not in values:
        values["listen_port"] = reserve_port(-2)
    return BrokerConfig(**values)


class Brokers:
    """One group of `nodes` members and its name servers; `more` are BrokerConfig fields.

    The name servers and `client` have the same TLS.

    `started` is the number of members that are started at first, all by default.
    """

    def __init__(
        self,
        folder: Path,
        *,
        nodes: int = 1,
        name_servers: int = 0,
        started: int | None = None,
        **more: Any,
    ) -> None:
        self.folder = folder
        self._tls: TlsSettings = more.get("tls", TlsSettings())
        self.client = RemotingClient(tls=client_tls(self._tls))
        self.name_servers: list[NamesrvApp] = []
        self._count = name_servers
        self._started = started
        self._more = more if nodes > 1 else {**ALONE, **more}
        self.peers = {f"n{i}": (HOST, reserve_port()) for i in range(nodes)}
        self._ports = {name: reserve_port(-2) for name in self.peers}
        self.apps: dict[str, BrokerApp] = {}
        self._copies: list[BrokerApp] = []

    async def __aenter__(self) -> Self:
        for i in range(self._count):
            folder = self.folder / f"namesrv{i}"
            self.name_servers.append(await start_name_server(folder, tls=self._tls))
        for name in list(self.peers)[: self._started]:
            await self.start(name)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.client.close()
        for app in [*self._copies, *self.apps.values()]:
            await crash(app)
        for server in self.name_servers:
            await server.stop()

    def config(self, name: str) -> BrokerConfig:
        """Return the configuration of a member, the same for every start."""
        servers = tuple(f"{HOST}:{s.port}" for s in self.name_servers)
        more = {"listen_port": self._ports[name], "namesrv_addr": servers, **self._more}
        found: BrokerConfig = broker_config(self.folder / name, self.peers, name, **more)
        return found

    async def start(self, name: str = "n0", **options: Any) -> BrokerApp:
        """Start or restart a member; `options` are those of BrokerApp."""
        app = BrokerApp(self.config(name), **options)
        self.apps[name] = app
        await app.start()
        return app

    async def stop(self, name: str = "n0") -> None:
        """Stop a member as SIGTERM does."""
        await self.apps.pop(name).stop()

    async def crash(self, name: str = "n0") -> None:
        """End a member as `kill -9` does."""
        await crash(self.apps.pop(name))

    async def copy(self, name: str = "n0", suffix: str = "copy", **more: Any) -> BrokerApp:
        """Start a group of one on a copy of a member's files, as a kill would leave them."""
        target = self.folder / f"{name}-{suffix}"
        shutil.copytree(self.apps[name].config.store_path_root_dir, target)
        config = broker_config(target, {name: (HOST, reserve_port())}, name, **self._more | more)
        app = BrokerApp(config)
        self._copies.append(app)
        await app.start()
        return app

    async def leader(self, other_than: BrokerApp | None = None) -> BrokerApp:
        """Wait for the ready leader."""

        def found() -> BrokerApp | None:
            ready = [a for a in self.apps.values() if a.node.ready and a is not other_than]
            return ready[0] if len(ready) == 1 else None

        app: BrokerApp = await until(found, what="a ready leader")
        return app

    async def hand_over(self, leader: BrokerApp) -> BrokerApp:
        """Let another node lead, and return it.

        This repeats the request, because a leader rejects it if its followers were just slow.
        """

        def has_stepped_down() -> bool:
            if leader.gate.is_open():
                leader.log.transfer()
            return not leader.log.is_leader

        await until(has_stepped_down, what="a hand-over")
        return await self.leader(other_than=leader)

    async def name_server(self) -> str:
        """Wait until clients can find the group; return the address of its first name server."""
        server = self.name_servers[0]
        await until(lambda: server.server.table.route("TBW102"), what="the group's registration")
        return f"{HOST}:{server.port}"

    async def followers(self) -> list[BrokerApp]:
        """Wait until all followers know the leader's address and topics; return them."""
        leader = await self.leader()
        others = [a for a in self.apps.values() if a is not leader]
        await until(
            lambda: all(a.node.leader_address == leader.config.address for a in others),
            what="followers that know the leader",
        )
        await self.same_metadata()
        return others

    async def ask(
        self, app: BrokerApp, command: RemotingCommand, timeout_ms: int = 60_000
    ) -> RemotingCommand:
        """Send a request to a node."""
        return await self.client.request(app.config.address, command, timeout_ms)

    async def create_topic(self, name: str, queues: int = 1, perm: int = 6) -> None:
        """Create or change a topic through the leader; wait for the name servers that know it."""
        leader = await self.leader()
        reply = await self.ask(leader, topic_request(name, queues, perm))
        assert reply.code == 0, reply.remark

        def lacks_route(table: RouteTable) -> bool:
            group = table.member_group(leader.config.broker_name)
            return bool(group and group.leader) and table.route(name) is None

        await until(lambda: not any(lacks_route(s.server.table) for s in self.name_servers))

    async def delete_topic(self, name: str) -> None:
        """Delete a topic through the leader."""
        command = request(RequestCode.DELETE_TOPIC_IN_BROKER, {"topic": name})
        reply = await self.ask(await self.leader(), command)
        assert reply.code == 0, reply.remark

    async def send(
        self, topic: str, body: bytes = b"x", *, queue_id: int = 0, app: BrokerApp | None = None
    ) -> int:
        """Send a message that must be accepted; return its queue offset."""
        reply = await self.ask(app or await self.leader(), send_request(topic, body, queue_id))
        assert reply.code == 0, reply.remark
        return int(reply.ext["queueOffset"])

    async def same_metadata(self) -> None:
        """Wait until all members have the same metadata."""
        await until(
            lambda: len({a.metadata.fingerprint() for a in self.apps.values()}) == 1,
            what="equal metadata on every replica",
        )


async def pull_all(group: Brokers, topic: str, queue_id: int = 0) -> list[MessageExt]:
    """Return all messages of a queue from the leader."""
    found: list[MessageExt] = []
    while True:
        command = pull_request(topic, len(found), queue_id=queue_id)
        reply = await group.ask(await group.leader(), command)
        if reply.code:
            return found
        found += decode_records(reply.body)


async def start_name_server(
    folder: Path, port: int = 0, *, acl: bool = False, **more: Any
) -> NamesrvApp:
    """Start a name server in this process; `acl`: with the plain_acl.yml in its folder.

    `more` are NamesrvConfig fields.
    """
    await asyncio.to_thread(folder.mkdir, parents=True, exist_ok=True)
    more.setdefault("bind_address", HOST)
    config = NamesrvConfig(
        listen_port=port,
        kv_config_path=str(folder / "kvConfig.json"),
        acl_enable=acl,
        file=folder / "namesrv.conf",
        **more,
    )
    server = NamesrvApp(config)
    await server.start()
    return server


def service_of[T](app: BrokerApp, kind: type[T]) -> T:
    """Return a broker's service of a class."""
    return next(service for service in app.services if isinstance(service, kind))


async def crash(app: BrokerApp) -> None:
    """End a node as `kill -9` does; release only what the operating system would release."""
    if app.log._closed:
        return  # already stopped
    app.node.halt("crashed")
    for timer in [*app._timers.values(), app.requests.polling._timer]:
        if timer is not None:
            timer.cancel()
    log, dispatcher = app.log, app.dispatcher
    log.stopped = True  # so that `close` does not mark a clean stop
    dispatcher._stopped = True
    log._cancel_work()
    tasks = [
        *app.registrar._tasks.values(),
        service_of(app, Exports)._task,
        app.replica._retaining,
        app.delivery.transactions._ends._task,
        app.engine.index._task if app.engine.index else None,
        dispatcher._task,
        dispatcher._flush_task,
    ]
    for task in tasks:
        if task is not None:
            task.cancel()
    await asyncio.gather(*(t for t in tasks if t is not None), return_exceptions=True)
    await cut_connections(app)
    if app.replica._history is not None:
        await app.replica._history.close()
    await app.engine.parcels.catalog.close()
    await log.close()
    dispatcher.queues._files.close()
    dispatcher._mark_file.close()


async def cut_connections(app: BrokerApp) -> None:
    """Close all connections and listeners of a node without notifying the others."""
    for connection in list(app._listener.connections):
        if connection._transport is not None:
            connection._transport.abort()
    await app._metrics.close()
    await app._listener.close()
    if app.config.has_group_address:
        await service_of(app, GroupAddress).close()
    await app.requests.user_sync.close()
    await app.gate.close()
    await app.registrar._client.close()
    await app.requests.layouts.close()


@asynccontextmanager
async def with_accounts(folder: Path, rules: str = RULES) -> AsyncIterator[str]:
    """Run a name server and a group of one node that check accounts; yields their name server."""
    conf = write_rules(folder / "names", rules)
    server = await start_name_server(folder / "names", acl=True)
    address = f"{HOST}:{server.port}"
    async with Brokers(folder, acl_enable=True, file=conf, namesrv_addr=(address,)) as group:
        group.name_servers.append(server)
        await group.name_server()
        yield address
