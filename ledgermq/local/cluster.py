"""Starts, watches, kills and stops the processes of a cluster."""

import fcntl
import logging
import os
import signal
import sys
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Self, TypeVar

from ledgermq.base.net.addresses import without_brackets

from . import processes
from .confs import conf_text
from .errors import NotRunningError, TrialError
from .layout import NAME_SERVER, PROXY, RELAY, Node, nodes_of
from .name_server import Groups, NameServer, Server, port_of
from .ports import check_ports, has_listener
from .settings import Settings, environment_of_processes

log = logging.getLogger(__name__)
_Found = TypeVar("_Found")

START_TIMEOUT_S = 60.0
FIRST_GROUP = "RaftNode00"
_FOLLOWERS_S = 2.0
# A broker renews its report about missing nodes every 2 s.
_LINKS_S = 5.0
_RESTART_S = 10.0
_NEW_LEADER_S = 10.0
_FIND_LEADER_S = 1.0
_UNDO_S = 3.0
_PAUSE_S = 0.02
_SHOWN_LINES = 12
_UNDONE = "All processes of this start were stopped again."


@dataclass(frozen=True, slots=True)
class Killed:
    """A process that `kill_leader` has killed; `at_s` is the time of `time.monotonic`."""

    node: Node
    pid: int
    at: datetime
    at_s: float

    def elapsed_ms(self) -> int:
        """Return the milliseconds since the kill."""
        return int((time.monotonic() - self.at_s) * 1000)


class Cluster:
    """The processes of a deployment on this machine.

    They are found by their pid files, so another program may have started them.
    """

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.nodes = nodes_of(settings)
        self._name_server = NameServer(settings.name_server)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    # --- what runs ----------------------------------------------------------------------------

    def pid(self, node: Node) -> int | None:
        """Return the pid of a node, None unless it runs.

        After a reboot the pid in the file can belong to another program.
        """
        pid = processes.read_pid(self._pid_file(node))
        return pid if pid and processes.is_module(pid, node.module, node.conf) else None

    def running(self) -> list[Node]:
        """Return the nodes that run, in the order of `nodes`."""
        return [node for node in self.nodes if self.pid(node)]

    def broker_ids(self) -> dict[str, int]:
        """Return the ids of the registered nodes by name; 0 is a leader or a master."""
        groups = self._groups() or {}
        by_port = {port_of(a): i for ids in groups.values() for i, a in ids.items()}
        return {n.name: by_port[n.port] for n in self.nodes if n.group and n.port in by_port}

    def leader(self, group: str = FIRST_GROUP) -> Node | None:
        """Return the running node that the name server lists as a group's leader."""
        address = (self._groups() or {}).get(group, {}).get(0)
        found = (n for n in self.nodes if n.group and address and n.port == port_of(address))
        node = next(found, None)
        return node if node and self.pid(node) else None

    def wait_for_leader(
        self, group: str = FIRST_GROUP, timeout_s: float = _NEW_LEADER_S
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

    def disk_problem(self) -> str:
        """Return why the disk takes no message, with the remedy; "" if it takes messages."""
        for node in (node for node in self.running() if node.group):
            with closing(Server(f"{self.settings.host}:{node.port}")) as broker:
                if refusal := broker.disk_refusal():
                    return (
                        f"{node.name} takes no message: {refusal}.\nIts files are in"
                        f" {self.settings.folder}. STORE_ROOT chooses another folder, and"
                        " EXTRA_CONF sets a key."
                    )
        return ""

    def wait_for_links(self) -> None:
        """Wait until no broker reports a missing node, but at most for a few seconds."""
        end_s = time.monotonic() + _LINKS_S
        for node in (node for node in self.running() if node.group):
            with closing(Server(f"{self.settings.host}:{node.port}")) as broker:
                while broker.missing_copies() and time.monotonic() < end_s:
                    time.sleep(_PAUSE_S)

    def _groups(self) -> Groups | None:
        return self._name_server.groups()

    # --- start --------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the nodes that do not run, and wait until each group has a leader or master.

        A configuration file is written, unless its node belongs to the running deployment: then it
        may have lines that the user added. Additional lines of the settings renew it always.

        Raises:
            TrialError: a port is taken, a process ended, or a leader is missing after 60 s. All
                processes of this start were stopped again.
        """
        with self._only_start():
            before = Cluster(self.settings.stored())
            known = {node.name for node in before.nodes} if before.running() else set()
            missing = [node for node in self.nodes if not self.pid(node)]
            with self._launched(missing, known):
                brokers = [node for node in self.nodes if node.group]
                if not self._wait_registered(brokers, missing, START_TIMEOUT_S, _FOLLOWERS_S):
                    role = "leader" if self.settings.has_group else "master"
                    raise TrialError(
                        f"No {role} within {START_TIMEOUT_S:.0f} s. {self.disk_problem()}".rstrip()
                        + f" Logs: {self.settings.folder}/logs\n{_UNDONE}"
                    )

    def restart(self, node: Node) -> bool:
        """Stop a node if it runs and start it; return whether it is registered after 10 s."""
        with self._only_start():
            if pid := self.pid(node):
                processes.end_all({node.name: pid})
            with self._launched([node], {node.name}):
                awaited = [node] if node.group else []
                return self._wait_registered(awaited, [node], _RESTART_S, _RESTART_S)

    @contextmanager
    def _only_start(self) -> Iterator[None]:
        """Create the folders and wait until no other program starts nodes there."""
        folder = self.settings.folder
        for name in ("run", "conf", "logs", NAME_SERVER):
            with suppress(OSError):
                (folder / name).mkdir(parents=True, exist_ok=True)
            if not os.access(folder / name, os.W_OK):
                raise TrialError(
                    f"Cannot write in {folder / name}; it may belong to another user.\n"
                    "Choose another folder: STORE_ROOT=$HOME/rmqstore"
                )
        with (self.settings.run / "lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                log.warning("Another start in %s is not finished; waiting for it.", folder)
                fcntl.flock(lock, fcntl.LOCK_EX)
            yield

    @contextmanager
    def _launched(self, nodes: Sequence[Node], known: Collection[str]) -> Iterator[None]:
        """Start nodes; end them again if the block fails or is interrupted."""
        self._check_ports(nodes)
        before = self.settings.stored()
        self.settings.save()
        for node in nodes:
            self._pid_file(node).unlink(missing_ok=True)
        try:
            for node in nodes:
                if not node.conf.exists() or self.settings.extra_conf or node.name not in known:
                    node.conf.touch()
                    node.conf.chmod(0o600)  # EXTRA_CONF may have passwords
                    node.conf.write_text(conf_text(self.settings, node))
                self._launch(node)
            yield
            self._wait_for_proxy(nodes)
        except BaseException as e:
            with processes.interrupts_held():
                self._undo(nodes)
                if known:
                    before.save()
            if isinstance(e, KeyboardInterrupt):
                log.warning("Interrupted: all processes of this start were stopped again.")
            raise

    def _check_ports(self, nodes: Sequence[Node]) -> None:
        # A member that starts gets the group address's sockets from one that runs.
        shared = _ports(self.running())
        wanted = {port: label for port, label in _ports(nodes).items() if port not in shared}
        check_ports(self.settings.host, wanted)

    def spawn(self, nodes: Iterable[Node]) -> None:
        """Start those that do not run, with the configuration that they had; return at once."""
        for node in nodes:
            if not self.pid(node):
                self._launch(node)

    def _launch(self, node: Node) -> None:
        node.logs.mkdir(parents=True, exist_ok=True)
        output = node.logs / "stdout.log"
        output.write_bytes(b"")
        command = [sys.executable, "-P", "-m", node.module, "-c", str(node.conf)]
        processes.start(command, output, self._pid_file(node), self._environment(node))

    def _environment(self, node: Node) -> dict[str, str]:
        return environment_of_processes() | {"ROCKETMQ_LOG_HOME": str(node.logs)}

    def _undo(self, nodes: Sequence[Node]) -> None:
        started = {node.name: self._started_pid(node) for node in nodes}
        processes.end_all({name: pid for name, pid in started.items() if pid}, _UNDO_S)
        for node in nodes:
            self._pid_file(node).unlink(missing_ok=True)

    def _started_pid(self, node: Node) -> int | None:
        """Return the pid of a node of this start; it may not show its command line yet."""
        return processes.read_pid(self._pid_file(node))

    def _wait_registered(
        self, awaited: Sequence[Node], started: Collection[Node], leader_s: float, all_s: float
    ) -> bool:
        """Wait until the nodes' groups have leaders, then until all nodes are registered.

        Returns:
            False if a leader is missing after `leader_s`; nodes may be missing after `all_s`.
        """

        def led() -> Groups | None:
            self._check_alive(started)
            groups = self._groups()
            if groups is None or not all(0 in groups.get(node.group, {}) for node in awaited):
                return None
            return groups

        def complete() -> Groups | None:
            groups = led() or {}
            listed = {port_of(address) for ids in groups.values() for address in ids.values()}
            return groups if listed >= {node.port for node in awaited} else None

        if wait_for(led, leader_s) is None:
            return False
        wait_for(complete, all_s)
        return True

    def _wait_for_proxy(self, started: Iterable[Node]) -> None:
        """Wait until mqproxy and the relay listen, if they were started."""
        host = without_brackets(self.settings.host)

        def listens(node: Node) -> bool | None:
            self._check_alive([node])
            return has_listener(host, node.port) or None

        for node in (node for node in started if node.name in {PROXY, RELAY}):
            if not wait_for(partial(listens, node), START_TIMEOUT_S):
                raise TrialError(
                    f"{node.name} does not listen within {START_TIMEOUT_S:.0f} s."
                    f" Its log folder: {node.logs}\n{_UNDONE}"
                )

    def _check_alive(self, started: Collection[Node]) -> None:
        for node in started:
            if processes.has_ended(self._started_pid(node) or 0):
                lines = (node.logs / "stdout.log").read_text(errors="replace").splitlines()
                raise TrialError(
                    "\n".join(
                        [
                            f"{node.name} ended during the start. Its last output:",
                            *lines[-_SHOWN_LINES:],
                            f"Its log folder: {node.logs}",
                            _UNDONE,
                        ]
                    )
                )

    # --- kill and stop ------------------------------------------------------------------------

    def kill_leader(self, group: str = FIRST_GROUP) -> Killed:
        """Kill a group's leader with SIGKILL.

        Raises:
            NotRunningError: no node of the group runs.
            TrialError: it has no leader, or the process is another user's.
        """
        node = self.require_leader(group)
        pid = self.pid(node)
        if pid is None:
            raise TrialError(f"{node.name}, the leader of {group}, has just ended.")
        killed = Killed(node, pid, datetime.now().astimezone(), time.monotonic())
        self.kill([node])
        return killed

    def kill(self, nodes: Iterable[Node]) -> None:
        """Kill nodes at once with SIGKILL, if they run, and wait until they have ended.

        Raises:
            TrialError: a process belongs to another user.
        """
        processes.kill_all(self._pids(nodes))

    def send_signal(self, nodes: Iterable[Node], number: signal.Signals) -> None:
        """Send a signal to nodes, if they run."""
        for name, pid in self._pids(nodes).items():
            processes.send_signal(name, pid, number)

    def _pids(self, nodes: Iterable[Node]) -> dict[str, int]:
        return {node.name: pid for node in nodes if (pid := self.pid(node))}

    def stop(self) -> list[Node]:
        """Stop all processes and return the nodes that ran; the data stays.

        Raises:
            TrialError: a process belongs to another user.
        """
        running = self.running()
        ids = self.broker_ids() if running else {}
        # Stop leaders after their followers; otherwise they would hand over leadership to each
        # other in turn. Stop the name server last, so that the brokers can unregister.
        turns: dict[int, dict[str, int]] = {0: {}, 1: {}, 2: {}}
        for node in running:
            turn = 2 if node.name == NAME_SERVER else 1 if ids.get(node.name) == 0 else 0
            turns[turn][node.name] = self.pid(node) or 0
        for pids in turns.values():
            processes.end_all(pids)
        # The stored settings stay: `status` shows the last deployment.
        for file in (*self.settings.run.glob("*.pid"), self.settings.run / "venv"):
            file.unlink(missing_ok=True)
        self._name_server.close()
        return running

    def _pid_file(self, node: Node) -> Path:
        return self.settings.run / f"{node.name}.pid"


def _ports(nodes: Sequence[Node]) -> dict[int, str]:
    """Return the ports that nodes listen on, each with a description."""
    labels: dict[int, str] = {}
    for node in nodes:
        labels[node.port] = node.name
        labels[node.metrics_port] = f"{node.name}, for Prometheus"
        if node.group or node.name == RELAY:
            labels[node.port - 2] = f"{node.name}, for old clients"
        if node.role != "SLAVE" and any(n.role == "SLAVE" and n.group == node.group for n in nodes):
            labels[node.port + 1] = f"{node.name}, for its slave"
        if node.raft_port:
            labels[node.raft_port] = f"{node.name}, Raft"
        if node.group_port:
            labels[node.group_port] = f"{node.group}, its group address"
            labels[node.group_port - 2] = f"{node.group}, its group address for old clients"
    return labels


def wait_for(look: Callable[[], _Found | None], timeout_s: float) -> _Found | None:
    """Return the first value of `look` that is not None; None after the timeout."""
    end = time.monotonic() + timeout_s
    while (found := look()) is None and time.monotonic() < end:
        time.sleep(_PAUSE_S)
    return found
