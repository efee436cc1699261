"""ledgermq: a group of three or a single master. Java RocketMQ is started in the same way."""

import hashlib
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path
from typing import Self

from ledgermq.broker.archive.local_log import PIECE_BYTES
from ledgermq.remoting.acl.credentials import ACCESS_KEY_VARIABLE, SECRET_KEY_VARIABLE, Credentials
from ledgermq.remoting.bodies.route import ARCHIVE_BEHIND_BYTES
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.send import SendMessageRequestV2
from tests.support import go, wait_until
from tests.support.cluster import ROOT, Cluster, Launcher, Node, PythonLauncher, ask
from tests.support.masters import Masters
from tests.support.requests import DEFAULT_TOPIC, topic_request
from tests.support.s3 import Minio

from . import PeerError

# The defaults of both sides: log files of 1 GiB, queue files of 300,000 entries. Both create them
# as sparse files of full size.
SIZES = {"mappedFileSizeCommitLog": str(1 << 30), "mappedFileSizeConsumeQueue": "6000000"}
READY_TOPIC = "BenchReady"
TOPIC_TIMEOUT_S = 30.0
# Without a group address a stopped leader forwards sends for 35 s.
STOP_TIMEOUT_S = 60.0
_UPLOAD_TIMEOUT_S = 120


class InstalledLauncher(PythonLauncher):
    """Starts nodes from a copy of the package with compiled bytecode, as after `pip install`.

    With PYTHONDONTWRITEBYTECODE a checkout would be compiled at each start, and edits of the
    checkout would affect a running benchmark.
    """

    def __init__(self, checkout: Path = ROOT, *, pure: bool = True) -> None:
        """`pure`: without the compiled twins."""
        if not pure:
            require_compiled(checkout)
        self._pure = pure
        self._packages = installed(checkout)

    def env(self, node: Node) -> dict[str, str]:
        """Return the environment of a node."""
        return super().env(node) | {
            "PYTHONPATH": str(self._packages),
            "LEDGERMQ_PURE": "1" if self._pure else "0",
        }


@cache
def installed(checkout: Path) -> Path:
    """Return a folder with a copy of a checkout's package, as it was at the first call."""
    # Older checkouts have symbolic links to their packages.
    files = sorted(
        Path(folder, name)
        for folder, _, names in os.walk(checkout / "ledgermq", followlinks=True)
        for name in names
        if not name.endswith(".pyc")
    )
    digest = hashlib.sha256(sys.version.encode())
    for path in files:
        digest.update(b"\0%s\0%s" % (bytes(path.relative_to(checkout)), path.read_bytes()))

    def copy(package: Path) -> None:
        shutil.copytree(checkout / "ledgermq", package, ignore=shutil.ignore_patterns("*.pyc"))
        subprocess.run([sys.executable, "-m", "compileall", "-q", str(package)], check=True)

    return go.built(f"ledgermq-{digest.hexdigest()[:16]}", "ledgermq", copy).parent


@cache
def require_compiled(checkout: Path) -> None:
    """Raise PeerError unless a checkout has compiled modules that are as new as their sources."""
    compiled = checkout / "ledgermq" / "compiled"
    built = [path.stat().st_mtime for path in compiled.glob(f"*{EXTENSION_SUFFIXES[0]}")]
    sources = [path.stat().st_mtime for path in compiled.glob("*.p[xy][dx]")]
    if not built or min(built) < max(sources, default=0):
        raise PeerError(
            f"the compiled modules in {compiled} are missing or older than their sources;"
            f" run `{sys.executable} -m hatch_build` in {checkout}"
        )


def version() -> str:
    """Return the version that the measured brokers print, with "compiled" or "pure Python"."""
    env = os.environ | {"PYTHONPATH": str(installed(ROOT)), "LEDGERMQ_PURE": "0"}
    # -P: not the checkout, if it is the current folder.
    argv = [sys.executable, "-P", "-m", "ledgermq.broker", "-v"]
    return subprocess.run(argv, env=env, check=True, capture_output=True, text=True).stdout.strip()


class RemotingPeer:
    """A cluster that uses RocketMQ's protocol.

    Args:
        name: title in tables.
        cluster: must not be started yet.

    Attributes:
        start_s: seconds from the start of the name server to the first acknowledged message.
        proxy_address: where gRPC clients connect, if there is a proxy.
        proxy_pid: its process.
    """

    def __init__(self, name: str, cluster: Cluster) -> None:
        self.name = name
        self.start_s = 0.0
        self.cluster = cluster
        self.proxy_address = ""
        self.proxy_pid: int | None = None

    @property
    def name_server(self) -> str:
        """Address of the name server."""
        return self.cluster.name_server

    @property
    def processes(self) -> Mapping[str, int]:
        """Ids of the running processes by name, including name servers and a proxy."""
        nodes = [*self.cluster.nodes, *self.cluster.name_servers]
        proxy = {} if self.proxy_pid is None else {"proxy": self.proxy_pid}
        return {node.name: node.pid for node in nodes if node.alive} | proxy

    @property
    def brokers(self) -> Mapping[str, int]:
        """Ids of the running brokers by name."""
        return {node.name: node.pid for node in self.cluster.nodes if node.alive}

    def leader(self) -> str:
        """Return the name of the broker that accepts writes."""
        return self._leader().name

    def leaders(self) -> list[str]:
        """Return the name of that broker, as `groups.Groups` does for several groups."""
        return [self.leader()]

    def leader_address(self) -> str:
        """Return the address of that broker."""
        return self._leader().address

    def follower_address(self) -> str:
        """Return the address of another broker of the group."""
        leader = self._leader()
        return next(node.address for node in self.cluster.nodes if node is not leader)

    def wait_for_uploads(self) -> None:
        """Wait until the archive lacks less than a piece, if there is an archive."""

        def has_caught_up() -> bool:
            reply = ask(self.leader_address(), request(RequestCode.GET_BROKER_RUNTIME_INFO))
            return int(json.loads(reply.body)["table"].get(ARCHIVE_BEHIND_BYTES, 0)) < PIECE_BYTES

        # Seldom, because the request costs the leader CPU time.
        for _ in range(_UPLOAD_TIMEOUT_S * 2):
            if has_caught_up():
                return
            time.sleep(0.5)
        raise PeerError(f"the archive of {self.name} is behind after {_UPLOAD_TIMEOUT_S} s")

    def kill9(self, name: str) -> None:
        """Kill a process and wait for its end."""
        self.cluster.kill9(self._node(name))

    def terminate(self, name: str) -> None:
        """Send SIGTERM to a process and wait for its end."""
        self.cluster.terminate(self._node(name), STOP_TIMEOUT_S)

    def restart(self, name: str) -> None:
        """Start a process again, and wait until the name server lists it."""
        self.cluster.restart(self._node(name))

    def create_topic(self, topic: str, queues: int) -> None:
        """Create a topic, and wait until clients find it.

        Raises:
            PeerError: the broker refused the topic.
        """
        reply = ask(self.leader_address(), topic_request(topic, queues), TOPIC_TIMEOUT_S)
        if reply.code:
            raise PeerError(f"{self.name} refused topic {topic}: {reply.code} {reply.remark}")
        wait_until(lambda: self._queues(topic) == queues, TOPIC_TIMEOUT_S, f"a route of {topic}")

    def __enter__(self) -> Self:
        begin = time.monotonic()
        timeout_s = self.cluster.launcher.start_timeout_s
        try:
            for node in self.cluster.name_servers:
                self.cluster.spawn(node)
            self._until(self._name_server_answers, timeout_s)
            for node in self.cluster.nodes:
                self.cluster.spawn(node)
            self._until(self.accepts, timeout_s)
            self.start_s = time.monotonic() - begin
            self.cluster.wait_ready(timeout_s)
        except BaseException:
            self.cluster.stop(grace_s=0)
            raise
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        nodes = [*self.cluster.nodes, *self.cluster.name_servers]
        ended = [node for node in nodes if not node.alive and not node.told_to_end]
        failures = "\n".join(f"{node.name} ended by itself\n{node.log_tail()}" for node in ended)
        self.cluster.stop(grace_s=0)
        if failures and error is None:
            raise PeerError(f"{self.name}: {failures}")
        if failures and error is not None:
            error.add_note(f"{self.name}: {failures}")

    def _until(self, met: object, timeout_s: float) -> None:
        """Wait like the cluster does, which also detects processes that have ended."""
        self.cluster._wait(met, timeout_s, f"{self.name} ready")

    def _name_server_answers(self) -> bool:
        with suppress(OSError):
            ask(self.name_server, request(RequestCode.GET_BROKER_CLUSTER_INFO))
            return True
        return False

    def accepts(self) -> bool:
        """Return whether a leader acknowledges a message."""
        with suppress(OSError, PeerError):
            return ask(self.leader_address(), first_message()).code == 0
        return False

    def _leader(self) -> Node:
        # Not from a route, whose id 0 may be a group address.
        brokers = self.cluster._broker_table()
        addresses = {ids.get(0) for ids in brokers.values()}
        for node in self.cluster.nodes:
            if node.address in addresses:
                return node
        raise PeerError(f"{self.name} has no leader: {brokers}")

    def _node(self, name: str) -> Node:
        nodes = [*self.cluster.nodes, *self.cluster.name_servers]
        return next(node for node in nodes if node.name == name)

    def _queues(self, topic: str) -> int:
        queues = (self.cluster.route(topic) or {}).get("queueDatas", [])
        return sum(q["writeQueueNums"] for q in queues)


def first_message() -> RemotingCommand:
    """Make a send request for a topic that the broker creates automatically."""
    header = SendMessageRequestV2(
        producer_group="bench",
        topic=READY_TOPIC,
        default_topic=DEFAULT_TOPIC,
        default_topic_queue_nums=1,
        queue_id=0,
        sys_flag=0,
        born_timestamp=int(time.time() * 1000),
        flag=0,
        properties="",
    )
    return request(RequestCode.SEND_MESSAGE_V2, header.to_ext(), b"x")


def group(
    folder: Path,
    *,
    flush: str = "ASYNC_FLUSH",
    conf: Mapping[str, str] | None = None,
    launcher: Launcher | None = None,
    name: str = "ledgermq",
) -> RemotingPeer:
    """Make a name server and a replicating group; flush: "SYNC_FLUSH" or "ASYNC_FLUSH"."""
    extra = settings(flush, conf)
    launcher = launcher or InstalledLauncher()
    cluster = Cluster(folder, brokers=3, extra_conf=extra, launcher=launcher)
    return RemotingPeer(f"{name} group {flush}", cluster)


def variables_of(keys: Credentials) -> dict[str, str]:
    """Return the environment with which clients and the load generator use an account."""
    return {ACCESS_KEY_VARIABLE: keys.access_key, SECRET_KEY_VARIABLE: keys.secret_key}


@contextmanager
def group_with_archive(
    folder: Path, launcher: Launcher, *, in_bucket: bool
) -> Iterator[RemotingPeer]:
    """A group with an archive in a folder, or in MinIO, which must be in PATH."""
    place = folder / "archive"
    place.mkdir(parents=True)
    with ExitStack() as stack:
        conf = {"tieredStoreFilePath": str(place)}
        if in_bucket:
            if not shutil.which("minio"):
                raise PeerError("minio is not in PATH; see tests/support/s3.py")
            conf = stack.enter_context(Minio(place)).settings
        yield stack.enter_context(group(folder, conf=conf, launcher=launcher))


def single(folder: Path, launcher: Launcher) -> RemotingPeer:
    """Make a name server and one master without replication (brokerRole ASYNC_MASTER)."""
    masters = Masters(folder, ["broker-a"], extra_conf=settings("ASYNC_FLUSH"), launcher=launcher)
    return RemotingPeer("ledgermq single ASYNC_FLUSH", masters)


def settings(flush: str, conf: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return the settings of a measured broker without its addresses; `conf` overrides them."""
    return SIZES | {"flushDiskType": flush} | dict(conf or {})
