"""The processes of a run: two name servers, and broker groups with users and an archive."""

import asyncio
import os
import shutil
import sys
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from ledgermq.local.toxiproxy.api import Link
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from tests.chaos.grpc_field import GrpcField, Setup
from tests.chaos.grpc_load import CREATE_TOPIC, CREATE_USER, GrpcLoad
from tests.chaos.history import KeyedHistory
from tests.support.cluster import ROOT as CHECKOUT
from tests.support.cluster import Cluster, Node, PythonLauncher, ask
from tests.support.toxiproxy import new_link, running_toxiproxy
from tests.support.users import ROOT, USER_KEYS

# Nothing in a correct run takes half as long, even on a busy machine.
PATIENCE_S = 120
# With links, brokers register this host, at which toxiproxy listens on their ports.
_LINKED_HOST = "127.0.0.2"


class ViolationError(AssertionError):
    """The cluster has broken a promise: loss, order, access or progress."""

    def __init__(self, kind: str, text: str) -> None:
        super().__init__(f"{kind}: {text}")


async def eventually(
    kind: str, problem: Callable[[], object], timeout_s: float = PATIENCE_S
) -> None:
    """Wait until a blocking function finds no problem."""
    end_s = asyncio.get_running_loop().time() + timeout_s
    while found := await asyncio.to_thread(problem):
        if asyncio.get_running_loop().time() > end_s:
            raise ViolationError(kind, str(found))
        await asyncio.sleep(0.1)


class Site:
    """Starts and stops processes, and types the operator's commands.

    Args:
        has_links: toxiproxy carries the connections to the brokers, as `add_grpc` needs it.

    Attributes:
        groups: the broker groups that are not retired, by name.
        launcher: starts new groups, and the proxies of `add_grpc`; None: from today's sources.
    """

    def __init__(self, folder: Path, *, has_links: bool = False) -> None:
        self.folder = folder
        self.servers = Cluster(folder / "names", brokers=0, name_servers=2)
        self.groups: dict[str, Cluster] = {}
        self.launcher: Any = None
        self._added = 0
        (folder / "archive").mkdir()
        self._stack = ExitStack()
        self._broker_links: list[Link] = []
        self._links = None
        if has_links:
            self._links = self._stack.enter_context(running_toxiproxy(folder))

    def stop(self) -> None:
        """Kill all processes."""
        with self._stack:
            for cluster in (*self.groups.values(), self.servers):
                cluster.stop(grace_s=0)

    async def add_grpc(self, setup: Setup) -> GrpcLoad:
        """Create the user and the topic of gRPC clients, and start the proxies and the client."""
        for line in (*CREATE_USER, CREATE_TOPIC):
            await self.mqadmin(line)
        return await asyncio.to_thread(
            self.add_client, "grpc", setup, KeyedHistory(), self.launcher
        )

    def add_client(
        self, name: str, setup: Setup, history: KeyedHistory, launcher: PythonLauncher | None = None
    ) -> GrpcLoad:
        """Start a gRPC client, and proxies of its own with `launcher`."""
        assert self._links
        folder, names = self.folder / name, self.servers.name_server
        field = GrpcField(folder, setup, self._links, names, self._broker_links, launcher)
        return self._stack.enter_context(GrpcLoad(self._stack.enter_context(field), history))

    def link(self, node: Node) -> None:
        """Give a new node its link, if the site has links."""
        if self._links:
            link = new_link(self._links, str(node.port), self._listed(node), node.address)
            self._broker_links.append(link)

    def _listed(self, node: Node) -> str:
        return f"{_LINKED_HOST}:{node.port}" if self._links else node.address

    async def add_group(self, nodes: int, keys: Mapping[str, str] | None = None) -> str:
        """Start a new broker group, with further `keys` in its configuration; return its name."""
        name, self._added = f"G{self._added}", self._added + 1
        conf = USER_KEYS | {
            "brokerName": name,
            "dLegerGroup": name,
            "namesrvAddr": self.servers.name_server,
            "mappedFileSizeCommitLog": str(8 << 20),
            "tieredStoreFilePath": str(self.folder / "archive"),
            "tieredStoreGroupCommitTimeout": "1000",
            **({"brokerIP1": _LINKED_HOST} if self._links else {}),
            **(keys or {}),
        }
        self.groups[name] = Cluster(
            self.folder / name,
            brokers=nodes,
            name_servers=0,
            extra_conf=conf,
            launcher=self.launcher,
        )
        for node in self.groups[name].nodes:
            self.link(node)
        await self.start(name)
        return name

    async def start(self, name: str) -> None:
        """Start the nodes of a group that do not run, and wait until all groups are registered."""
        for node in self.groups[name].nodes:
            if not node.alive:
                self.groups[name].spawn(node)
        await self.registered()

    async def registered(self) -> None:
        """Wait until each running name server lists exactly the running nodes, with leaders."""

        def problem() -> str:
            groups = dict(self.groups)  # the event loop may add one while this thread reads them
            for node in (node for group in groups.values() for node in group.nodes):
                if node.process and not node.alive and not node.told_to_end:
                    raise ViolationError("progress", f"a node has ended:\n{node.log_tail()}")
            for server in (s for s in self.servers.name_servers if s.alive):
                for name, group in groups.items():
                    ids = self.servers.broker_ids(name, server)
                    running = {self._listed(node) for node in group.nodes if node.alive}
                    if set(ids.values()) != running or (running and 0 not in ids):
                        return f"{server.name} lists {ids} for {name}, whose nodes are {running}"
            return ""

        await eventually("progress", problem)

    def leader(self, name: str) -> Node:
        """Return the leader of a group that is `registered`."""
        address = self.servers.broker_ids(name)[0]
        return next(node for node in self.groups[name].nodes if self._listed(node) == address)

    def ask(self, name: str, keys: Credentials, command: RemotingCommand) -> RemotingCommand | None:
        """Send a signed request to a group's leader; None if there is none, or no response."""
        keys.sign(command)
        with suppress(KeyError, StopIteration, OSError):
            return ask(self.leader(name).address, command)
        return None

    def groups_with(self, topic: str) -> set[str]:
        """Return the groups whose leaders have a topic."""
        replies = {
            name: self.ask(name, ROOT, request(RequestCode.GET_TOPIC_CONFIG, {"topic": topic}))
            for name in self.groups
        }
        return {name for name, reply in replies.items() if reply and not reply.code}

    def generations(self) -> str:
        """Return the options that name the newest generation of each archived group."""
        folders = (self.folder / "archive").glob("*/*/")
        return " ".join(f"--generation {max(folder.iterdir()).name}" for folder in folders)

    async def mqadmin(self, line: str, may_refuse: str | None = None) -> str:
        """Return the output of the Super user's command, which must succeed or say `may_refuse`.

        It may demand a name server that is down; it is then repeated with that one running.
        """
        code, output = await self._mqadmin(line)
        if code and any(s.address in output and not s.alive for s in self.servers.name_servers):
            await self.start_name_servers()
            code, output = await self._mqadmin(line)
        if code and not (may_refuse and may_refuse in output):
            raise ViolationError("progress", f"mqadmin {line} has failed:\n{output}")
        return output

    async def start_name_servers(self) -> None:
        """Start those that do not run."""
        for server in self.servers.name_servers:
            if not server.alive:
                await asyncio.to_thread(self.servers.restart, server)
        await self.registered()

    async def _mqadmin(self, line: str) -> tuple[int, str]:
        env = os.environ | {
            "PYTHONPATH": str(CHECKOUT),
            "NAMESRV_ADDR": self.servers.name_server,
            "LEDGERMQ_ACCESS_KEY": ROOT.access_key,
            "LEDGERMQ_SECRET_KEY": ROOT.secret_key,
        }
        path = self.folder / "mqadmin.log"
        with path.open("ab") as out:
            start = out.tell()
            argv = (sys.executable, "-m", "ledgermq.admin.mqadmin", *line.split())
            process = await asyncio.create_subprocess_exec(
                *argv, env=env, stdin=asyncio.subprocess.DEVNULL, stdout=out, stderr=out
            )
        try:
            with suppress(TimeoutError):
                await asyncio.wait_for(process.wait(), 2 * PATIENCE_S)
        finally:
            if process.returncode is None:
                process.kill()
        return await process.wait(), path.read_bytes()[start:].decode()

    async def restore(self, name: str, until_ms: int) -> None:
        """Replace the stores of a group's nodes by what the archive had at a time."""
        group = self.groups[name]
        await asyncio.to_thread(group.stop)
        for node in group.nodes:
            shutil.rmtree(node.folder / "store")
            group.write_conf(node)
            await self.mqadmin(f"restoreStore -c {node.conf} --from-archive --until {until_ms}")
        await self.start(name)
