"""Starts, kills and stops the processes of a cluster."""

import fcntl
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Self

from ledgermq.base.errors import LedgerMQError
from ledgermq.base.net.addresses import without_brackets
from ledgermq.base.net.tls.settings import FILE_VARIABLE
from ledgermq.base.private_files import close, close_folder
from ledgermq.local.errors import TrialError
from ledgermq.local.machine.ports import check_ports, has_listener, is_free
from ledgermq.local.toxiproxy.api import Api, ApiError
from ledgermq.remoting.bodies.route import MISSING_COPIES
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.headers.broker import TransferLeadershipRequest
from ledgermq.tooling import processes
from ledgermq.tooling.servers import Groups, port_of
from ledgermq.tooling.waiting import wait_for

from .layout import FIRST_GROUP, NAME_SERVER, PROXY, RELAY, TOXIPROXY, Node
from .settings import environment_of_processes
from .state import look
from .view import ClusterView

log = logging.getLogger(__name__)

START_TIMEOUT_S = 60.0
_FOLLOWERS_S = 10.0
# A broker renews its report about missing nodes every 2 s.
_LINKS_S = 5.0
_RESTART_S = 10.0
_HAND_OVER_S = _UNDO_S = 3.0
_SHOWN_LINES = 12
# From the name server's port. With `on_free_ports`, the nearer ones belong to the first broker.
_TOOLS_OFFSET = 8
_UNDONE = "All processes of this start were stopped again."
# The folders whose lock is held, each with the thread that holds it.
_locked: set[tuple[Path, int]] = set()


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


class Cluster(ClusterView):
    """A deployment on this machine, with or without toxiproxy.

    Attributes:
        small: a broker whose disk has faults of its own, which may end it.
    """

    small: Node | None = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    # --- start --------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the nodes that do not run, and wait until each group has a leader or master.

        A configuration file is written, unless its node belongs to the running deployment: then it
        may have lines that the user added. Additional lines of the settings renew it always.
        Pauses and partitions stay, and the nodes that they hinder are not awaited.

        Raises:
            TrialError: a port is taken, a process ended, or a leader is missing after 60 s. All
                processes of this start were stopped again.
        """
        with self.locked():
            before = Cluster(self.settings.stored())
            known = {node.name for node in before.nodes} if before.running() else set()
            missing = [node for node in self.nodes if not self.pid(node)]
            with self._launched(missing, known):
                brokers = self._unhindered(self.brokers)
                for node in (node for node in missing if node.group and node not in brokers):
                    self._wait_listening(node)
                if not self._wait_registered(brokers, missing, START_TIMEOUT_S, _FOLLOWERS_S):
                    role = "leader" if self.settings.has_group else "master"
                    raise TrialError(
                        f"No {role} within {START_TIMEOUT_S:.0f} s. {self.disk_problem()}".rstrip()
                        + f" Logs: {self.settings.folder}/logs\n{_UNDONE}"
                    )

    def restart(self, node: Node) -> bool:
        """Stop a node if it runs and start it; return whether it is registered after 10 s."""
        with self.locked():
            if pid := self.pid(node):
                processes.end_all({node.name: pid})
            with self._launched([node], {node.name}):
                awaited = [node] if node.group else []
                if awaited == self._unhindered(awaited):
                    return self._wait_registered(awaited, [node], _RESTART_S, _RESTART_S)
                self._wait_listening(node)
                return False

    def hand_over(self, node: Node) -> None:
        """Ask a group's leader to hand its role to a member, and wait for that; it may refuse."""
        if (leader := look(self).leader(node.group)) and leader.node != node:
            header = TransferLeadershipRequest(node=node.raft_id).to_ext()
            with suppress(OSError, LedgerMQError):
                self._servers[leader.name].ask(request(RequestCode.TRANSFER_LEADERSHIP, header))
                wait_for(lambda: self.leader(node.group) == node or None, _HAND_OVER_S)

    def wait_for_links(self) -> None:
        """Wait until no broker reports a missing node, but at most for a few seconds."""
        wait_for(
            lambda: all(not self.status(n).get(MISSING_COPIES) for n in self.brokers) or None,
            _LINKS_S,
        )

    def _unhindered(self, brokers: Sequence[Node]) -> list[Node]:
        """Return the brokers that no fault keeps from working in their groups."""
        state = look(self, asked=())
        return [
            node
            for node in brokers
            if (each := state.nodes[node.name]).works
            and (not node.peers or state.reaches_majority(each))
        ]

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Create the folders and wait until no other program starts or stops nodes there."""
        folder = self.settings.folder
        if (held := (folder, threading.get_ident())) in _locked:
            yield
            return
        close_folder(folder)
        for name in ("run", "conf", "logs", NAME_SERVER):
            with suppress(OSError):
                (folder / name).mkdir(parents=True, exist_ok=True)
            if not os.access(folder / name, os.W_OK):
                raise TrialError(
                    f"Cannot write in {folder / name}; it may belong to another user.\n"
                    "Choose another folder with STORE_ROOT."
                )
        self.settings.check_owner()
        close(folder / "logs")  # `folder` stays open if others need it
        with (self.settings.run / "lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                log.warning("Another start or stop in %s is not finished; waiting for it.", folder)
                fcntl.flock(lock, fcntl.LOCK_EX)
            _locked.add(held)
            try:
                yield
            finally:
                _locked.discard(held)

    @contextmanager
    def _launched(self, nodes: Sequence[Node], known: Collection[str]) -> Iterator[None]:
        """Start nodes; end them again if the block fails or is interrupted."""
        self._check_ports(nodes)
        before = self.settings.stored()
        self.settings.save()
        for node in nodes:
            self._pid_file(node).unlink(missing_ok=True)
        try:
            if self.toxiproxy:
                self._open_links(self.toxiproxy, is_due=self.toxiproxy in nodes)
            for node in (node for node in nodes if node.name != TOXIPROXY):
                if not node.conf.exists() or self.settings.extra_conf or node.name not in known:
                    self._write_conf(node)
                self._launch(node)
            yield
            for node in (node for node in nodes if node.name in {PROXY, RELAY}):
                self._wait_listening(node)
        except BaseException as e:
            with processes.interrupts_held():
                self._undo(nodes)
                if known:
                    before.save()
            if isinstance(e, KeyboardInterrupt):
                log.warning("Interrupted: all processes of this start were stopped again.")
            raise

    def _write_conf(self, node: Node) -> None:
        node.conf.touch()
        node.conf.chmod(0o600)  # EXTRA_CONF may have passwords
        tools = f"toolsListenPort={self._free_tools_port()}\n" if node.name == NAME_SERVER else ""
        from .confs import conf_text  # noqa: PLC0415 (slow, and only a start needs it)

        node.conf.write_text(conf_text(self.settings, node, self._size_lines(node)) + tools)

    def _size_lines(self, node: Node) -> str:
        from .file_sizes import size_lines  # noqa: PLC0415 (as above)

        return size_lines(self.settings, self.brokers, node.group) if node.group else ""

    def _free_tools_port(self) -> int:
        """Return the name server's port for web consoles; 0 if something else needs it."""
        settings, port = self.settings, self.settings.namesrv_port + _TOOLS_OFFSET
        linked = {port_of(link.listen) for link in self.links.values()}
        if port > 65535 or port in _ports(self.nodes) or port in linked:
            return 0
        return port if is_free(without_brackets(settings.host), port) else 0

    def _open_links(self, node: Node, *, is_due: bool) -> None:
        """Start toxiproxy if that is due, and create the proxies that it lacks."""
        if is_due:
            self._write_conf(node)
            self._launch(node)

        def proxies() -> Collection[str] | None:
            self._check_alive([node])
            with suppress(ApiError):
                return Api(node.port).proxies()
            return None

        if is_due or self.works(node):
            if (existing := wait_for(proxies, START_TIMEOUT_S)) is None:
                raise TrialError(f"{node.name} does not respond. Its log folder: {node.logs}")
            for link in (link for name, link in self.links.items() if name not in existing):
                link.create()

    def _check_ports(self, nodes: Sequence[Node]) -> None:
        if self.settings.client_links:
            return  # The ports are reserved, and the proxies listen on them too.
        # A member that starts gets the group address's sockets from one that runs.
        shared = _ports(self.running())
        wanted = {port: label for port, label in _ports(nodes).items() if port not in shared}
        if self.toxiproxy in nodes:
            wanted |= {port_of(link.listen): f"link {name}" for name, link in self.links.items()}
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
        env = self._environment(node)
        if node.name == TOXIPROXY and self.settings.toxiproxy:
            from ledgermq.local.toxiproxy import program  # noqa: PLC0415 (slow, rarely needed)

            command = program.command_line(self.settings.toxiproxy, Api(node.port), node.conf)
            env |= program.QUIET
        try:
            processes.start(command, output, self._pid_file(node), env)
        except OSError as e:
            raise TrialError(f"Cannot start {node.name} with {command[0]}: {e.strerror}") from e

    def _environment(self, node: Node) -> dict[str, str]:
        tls = {FILE_VARIABLE: self.settings.tls_file} if self.settings.tls_file else {}
        return environment_of_processes() | tls | {"ROCKETMQ_LOG_HOME": str(node.logs)}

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

    def _wait_listening(self, node: Node) -> None:
        def listens() -> bool | None:
            self._check_alive([node])
            return has_listener(without_brackets(self.settings.host), node.port) or None

        if not wait_for(listens, START_TIMEOUT_S):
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
        # A node that starts meanwhile would survive without its pid file.
        with self.locked() if os.access(self.settings.run, os.W_OK) else nullcontext():
            return self._stop()

    def _stop(self) -> list[Node]:
        running = self.running()
        self.send_signal(running, signal.SIGCONT)
        ids = self.broker_ids() if running else {}
        # Stop leaders after their followers; otherwise they would hand over leadership to each
        # other in turn. The brokers need the name server to unregister, and all need toxiproxy.
        turns: dict[int, dict[str, int]] = {0: {}, 1: {}, 2: {}, 3: {}}
        for node in running:
            turn = 2 if node in self.name_servers else int(ids.get(node.name) == 0)
            turns[3 if node.name == TOXIPROXY else turn][node.name] = self.pid(node) or 0
        for pids in turns.values():
            processes.end_all(pids)
        # The stored settings stay: `status` shows the last deployment.
        for file in (*self.settings.run.glob("*.pid"), self.settings.run / "venv"):
            file.unlink(missing_ok=True)
        self.close()
        return running


def _ports(nodes: Sequence[Node]) -> dict[int, str]:
    """Return the ports that nodes listen on, each with a description."""
    labels: dict[int, str] = {}
    for node in nodes:
        labels[node.port] = node.name
        if node.name != TOXIPROXY:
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
