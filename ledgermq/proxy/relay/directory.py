"""The relay's view of the cluster: its broker groups, their nodes and their ports."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from ledgermq.base.errors import CallerError, LedgerMQError
from ledgermq.base.log_once import LogOnce
from ledgermq.base.net.addresses import MAX_PORT
from ledgermq.base.outage import Outage
from ledgermq.base.tasks import Tasks, gather, wait_up_to
from ledgermq.client.admin.session import require_success
from ledgermq.proxy.config import ProxyConfig
from ledgermq.remoting.bodies.route import ClusterInfo
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.connection import Sign
from ledgermq.remoting.relay_links import Dialler

from . import ports
from .group import Group

log = logging.getLogger(__name__)

_TIMEOUT_MS: Final = 1000
_MIN_PAUSE_S, _POLL_S = 0.1, 2.0
_REFRESH_S: Final = 1.5


class Directory:
    """Polls the name servers for the nodes, and opens a port for each broker group.

    Args:
        sign: signs the relay's own requests.
        listen: opens a port.

    Attributes:
        groups: by name. A group stays until the relay stops, so its port leads to no other.
        group_names: the broker group of each registered node, by address.
        name_servers: those that have responded last come first.
    """

    def __init__(
        self,
        config: ProxyConfig,
        dialler: Dialler,
        tasks: Tasks,
        sign: Sign,
        listen: Callable[[int], Awaitable[None]],
    ) -> None:
        self.groups: dict[str, Group] = {}
        self.group_names: dict[str, str] = {}
        self.name_servers = config.name_servers
        self._config = config
        self._dialler = dialler
        self._tasks = tasks
        self._listen = listen
        self._client = RemotingClient(tls=dialler.tls, sign=sign)
        self._outage = Outage(log, "the relay's name servers")
        self._once = LogOnce(log)
        # A name server has returned, perhaps without its file.
        self._may_lack_ports = False
        self._hurry = asyncio.Event()
        self._next_poll = asyncio.Event()

    def group_at(self, port: int) -> Group | None:
        """Return the broker group to which a port leads."""
        return next((group for group in self.groups.values() if group.port == port), None)

    async def refresh(self) -> None:
        """Wait for a further poll, because a client knows of a new node or broker group."""
        self._hurry.set()
        await wait_up_to(_REFRESH_S, self._next_poll.wait())

    async def run(self) -> None:
        """Poll until cancelled."""
        try:
            while True:
                polled, self._next_poll = self._next_poll, asyncio.Event()
                self._hurry.clear()
                await self._poll()
                polled.set()
                await asyncio.sleep(_MIN_PAUSE_S)
                if all(group.leader or group.is_down for group in self.groups.values()):
                    await wait_up_to(_POLL_S, self._hurry.wait())
        finally:
            await self._client.close()

    async def _poll(self) -> None:
        infos = await gather(*map(self._cluster_info, self.name_servers))
        self.name_servers = sorted(self.name_servers, key=self._outage.is_failing)
        brokers = [broker for info in infos for broker in info.broker_addr_table.values()]
        former = {a: n.broker_name for i in infos for a, n in (i.lmq_former_nodes or {}).items()}
        nodes: dict[str, set[str]] = {}
        for broker in brokers:
            nodes.setdefault(broker.broker_name, set()).update(broker.broker_addrs.values())
        await self._open_ports(nodes.keys() - self.groups.keys())
        self.group_names = former | {a: name for name, found in nodes.items() for a in found}
        led = {broker.broker_name for broker in brokers if broker.leader}
        for name, group in self.groups.items():
            # Name servers that are down or have just started must not interrupt the traffic.
            kept = () if name in led else group.watched
            group.watch(nodes.get(name, set()).union(kept) - former.keys())

    async def _cluster_info(self, server: str) -> ClusterInfo:
        try:
            reply = await self._ask(server, request(RequestCode.GET_BROKER_CLUSTER_INFO))
            info = ClusterInfo.decode(reply.body)
        except LedgerMQError as e:
            self._outage.failed(f"{server}: {e}", server)
            return ClusterInfo()
        self._may_lack_ports |= self._outage.is_failing(server)
        self._outage.over(server)
        return info

    async def _ask(self, server: str, command: RemotingCommand) -> RemotingCommand:
        return require_success(await self._client.request(server, command, _TIMEOUT_MS))

    async def _open_ports(self, names: set[str]) -> None:
        first, found = self._config.remoting_listen_port, self._config.group_ports
        problem = "remotingGroupPorts does not name it"
        if (names or self._may_lack_ports) and not found:
            self._may_lack_ports = False
            own = {name: (group.port - first) // ports.STEP for name, group in self.groups.items()}
            numbers, problem = await ports.register(self._ask, self.name_servers, names, own)
            found = {name: first + ports.STEP * number for name, number in numbers.items()}
        for name in sorted(names):
            if failure := await self._open_port(name, found[name]) if name in found else problem:
                self._once.warning(
                    "the broker group %s has no port at the relay, so clients dial its nodes: %s."
                    " Give each group a free port in remotingGroupPorts",
                    *(name, failure),
                )

    async def _open_port(self, name: str, port: int) -> str:
        """Serve a broker group; return why that is impossible, or ""."""
        if port > MAX_PORT:
            return f"{port} is no port"
        try:
            await self._listen(port)
        except CallerError as e:
            return str(e)
        self.groups[name] = Group(name, port, self._dialler, self._tasks)
        return ""
