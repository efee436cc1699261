"""Looks at a cluster without changing it: its processes, its links and its servers' responses."""

from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from pathlib import Path

from ledgermq.base.errors import LedgerMQError
from ledgermq.local.errors import NotRunningError, TrialError
from ledgermq.local.toxiproxy.api import Api, Link
from ledgermq.remoting.bodies.route import DISK_REFUSAL, ROLE
from ledgermq.remoting.names import LEADER_ID
from ledgermq.tooling import processes
from ledgermq.tooling.servers import Groups, NameServer, Server, port_of
from ledgermq.tooling.waiting import wait_for

from .layout import FIRST_GROUP, PROXY, TOXIPROXY, Node, links_of, name_servers_of, nodes_of
from .settings import Settings

NEW_LEADER_S = 10.0
_FIND_LEADER_S = 1.0
_LOG_LINES = 40


class ClusterView:
    """The processes of a deployment on this machine.

    They are found by their pid files, so another program may have started them.

    Attributes:
        links: the links that pass through toxiproxy, by name; `layout` explains the names.
        mqproxy, toxiproxy: these nodes, if the cluster has them.
    """

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.nodes = nodes_of(settings)
        self.name_servers = name_servers_of(settings)
        self.brokers = [node for node in self.nodes if node.group]
        self.links = {
            name: replace(link, is_paused=partial(self._is_paused_at, port_of(link.upstream)))
            for name, link in links_of(settings).items()
        }
        named = {node.name: node for node in self.nodes}
        self.mqproxy, self.toxiproxy = named.get(PROXY), named.get(TOXIPROXY)
        # These connections pass through no proxy.
        self._servers = {node.name: Server(self._direct(node)) for node in self.brokers}
        self._lists = {node.name: NameServer(self._direct(node)) for node in self.name_servers}

    def close(self) -> None:
        """Close the connections to the servers; the next question opens them again."""
        for server in (*self._servers.values(), *self._lists.values()):
            server.close()

    # --- names and addresses ------------------------------------------------------------------

    @property
    def names(self) -> list[str]:
        """The names of the brokers."""
        return [node.name for node in self.brokers]

    @property
    def groups(self) -> list[str]:
        """The names of the broker groups."""
        return list(dict.fromkeys(node.group for node in self.brokers))

    @property
    def addresses(self) -> dict[str, str]:
        """The addresses at which clients reach the brokers, by name."""
        return {node.name: f"{self.settings.client_host}:{node.port}" for node in self.brokers}

    def members(self, group: str) -> list[Node]:
        """Return the brokers of a group."""
        return [node for node in self.brokers if node.group == group]

    def between(self, some: Iterable[str], others: Iterable[str]) -> list[Link]:
        """Return the links between two sets of ends, in both directions."""
        ends = list(others)
        pairs = [(a, b) for a in some for b in ends if a != b]
        names = {f"{a}-{b}" for a, b in pairs} | {f"{b}-{a}" for a, b in pairs}
        return [self.links[name] for name in sorted(names & self.links.keys())]

    def tools_address(self) -> str:
        """Return the name server's address for RocketMQ's web consoles; "" if it has none."""
        port = self._lists[self.name_servers[0].name].tools_port()
        return f"{self.settings.host}:{port}" if port else ""

    def _direct(self, node: Node) -> str:
        return f"{self.settings.host}:{node.port}"

    # --- processes ----------------------------------------------------------------------------

    def pid(self, node: Node) -> int | None:
        """Return the pid of a node, None unless it runs.

        After a reboot the pid in the file can belong to another program.
        """
        pid = processes.read_pid(self._pid_file(node))
        if pid and node.name == TOXIPROXY:
            return pid if processes.is_toxiproxy(pid, node.conf) else None
        return pid if pid and processes.is_module(pid, node.module, node.conf) else None

    def running(self) -> list[Node]:
        """Return the nodes that run, in the order of `nodes`."""
        return [node for node in self.nodes if self.pid(node)]

    def works(self, node: Node) -> bool:
        """Whether a node runs and is not paused."""
        pid = self.pid(node)
        return pid is not None and not processes.is_paused(pid)

    def dials_proxies(self, node: Node) -> bool:
        """Whether a broker's file names proxies; a network fault adds them to its group only."""
        links = (self.links.get(f"{node.name}-{other.name}") for other in self.members(node.group))
        if not (addresses := [link.listen.encode() for link in links if link]):
            return False
        try:
            text = node.conf.read_bytes()
        except OSError:
            return True  # its start writes the file with proxies
        return any(address in text for address in addresses)

    def _is_paused_at(self, port: int) -> bool:
        nodes = (n for n in self.nodes if port in {n.port, n.raft_port, n.group_port})
        return any(self.pid(node) and not self.works(node) for node in nodes)

    def api(self) -> Api | None:
        """Return the API of the cluster's toxiproxy while that works; the port may be another's."""
        node = self.toxiproxy
        return Api(node.port) if node and self.works(node) else None

    def last_lines(self, nodes: Iterable[Node]) -> str:
        """Return the ends of all logs of some nodes, for error messages."""
        parts = []
        for node in nodes:
            parts.append(f"==== {node.name}, port {node.port}, pid {self.pid(node)}")
            for path in sorted(node.logs.glob("*.log")):
                if lines := path.read_text("utf-8", "replace").splitlines()[-_LOG_LINES:]:
                    parts += [f"---- {path}", *lines]
        return "\n".join(parts)

    def _pid_file(self, node: Node) -> Path:
        return self.settings.run / f"{node.name}.pid"

    # --- what the brokers say -----------------------------------------------------------------

    def status(self, node: Node) -> dict[str, str]:
        """Return the status of a broker; it is empty without a response."""
        pid = self.pid(node)
        if pid is None or processes.is_paused(pid):
            return {}
        try:
            return self._servers[node.name].status()
        except TimeoutError, ConnectionRefusedError:
            return {}
        except OSError, LedgerMQError:
            pass  # It has restarted, or needs keys or TLS that the environment lacks.
        from ledgermq.tooling.ready import connect_as  # noqa: PLC0415 (slow to import)

        try:
            self._servers[node.name].close()
            self._servers[node.name] = connect_as(pid)(self._direct(node))
            return self._servers[node.name].status()
        except OSError, LedgerMQError:
            return {}

    def log_end(self, node: Node) -> int | None:
        """Return the end of a broker's log in bytes, or None without a response."""
        status = self.status(node)
        return int(status["commitLogMaxOffset"]) if status else None

    def disk_problem(self) -> str:
        """Return why the disk takes no message, with the remedy; "" if it takes messages."""
        for node in self.brokers:
            if refusal := self.status(node).get(DISK_REFUSAL):
                return (
                    f"{node.name} takes no message: {refusal}.\nIts files are in"
                    f" {self.settings.folder}. STORE_ROOT chooses another folder, and"
                    " EXTRA_CONF sets a key."
                )
        return ""

    # --- what clients are told ----------------------------------------------------------------

    def broker_ids(self) -> dict[str, int]:
        """Return the ids of the registered nodes by name; 0 is a leader or a master."""
        groups = self._groups() or {}
        by_port = {port_of(a): i for ids in groups.values() for i, a in ids.items()}
        return {n.name: by_port[n.port] for n in self.brokers if n.port in by_port}

    def leader(self, group: str = FIRST_GROUP) -> Node | None:
        """Return the running node that the name server lists as a group's leader."""
        address = (self._groups() or {}).get(group, {}).get(LEADER_ID)
        node = next((n for n in self.brokers if address and n.port == port_of(address)), None)
        return node if node and self.pid(node) else None

    def wait_for_leader(
        self, group: str = FIRST_GROUP, timeout_s: float = NEW_LEADER_S
    ) -> Node | None:
        """Return the group's leader as soon as there is one, None after the timeout."""
        return wait_for(lambda: self.leader(group), timeout_s)

    def require_leader(self, group: str) -> Node:
        """Return the group's leader.

        Raises:
            NotRunningError: no node of the group runs.
            TrialError: it has no leader.
        """
        if not any(node.group == group for node in self.running()):
            raise NotRunningError(f"No node of group {group} runs here.")
        node = self.wait_for_leader(group, _FIND_LEADER_S)
        if node is None:
            raise TrialError(f"{group} has no leader among its running nodes.")
        return node

    def _groups(self) -> Groups | None:
        """Return the brokers that a name server lists; if none works, ask the brokers instead."""
        working = [self._lists[node.name] for node in self.name_servers if self.works(node)]
        if not working:
            return self._unlisted_groups()
        found = None
        for server in working:
            found = server.groups()
            # A name server that has just restarted lists no leader.
            if LEADER_ID in (found or {}).get(FIRST_GROUP, {}):
                break
        return found

    def _unlisted_groups(self) -> Groups:
        groups: Groups = {}
        for node in self.brokers:
            if status := self.status(node):
                leads = status.get(ROLE) == "LEADER" and status["brokerActive"] == "true"
                broker_id = LEADER_ID if leads else node.broker_id
                groups.setdefault(node.group, {})[broker_id] = self._direct(node)
        return groups
