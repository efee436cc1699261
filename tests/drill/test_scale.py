"""A topic is spread over a second broker group, leaders are killed, and the first group retires.

`pytest -s` shows the longest pause and the failed sends of each kind of producer.
"""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib import import_module
from pathlib import Path

import pytest

from ledgermq import sync
from ledgermq.celery_transport.link import links
from tests.drill.celery_workers import APP, Workers
from tests.drill.keyed_load import KEYS, Audit, KeyedLoad, audit
from tests.interop import jvm
from tests.interop.conftest import unavailable
from tests.interop.grpc_clients import grpc_client
from tests.interop.java_client import DefaultJavaClient
from tests.interop.old_clients import ClientMissingError
from tests.support import wait_until
from tests.support.cluster import CLUSTER_NAME, GROUP, ROOT, Cluster

pytestmark = pytest.mark.slow

SECOND, TOPIC, UNORDERED = "RaftNode01", "Steps", "Clicks"
JAVA = "5.3.3"


class TwoGroups:
    """Two broker groups at one name server, and the operator's commands."""

    def __init__(self, folder: Path, nodes: int, stack: ExitStack) -> None:
        self.first = stack.enter_context(Cluster(folder / GROUP, brokers=nodes))
        self.name_server = self.first.name_server
        names = {"brokerName": SECOND, "dLegerGroup": SECOND, "namesrvAddr": self.name_server}
        second = Cluster(folder / SECOND, brokers=nodes, name_servers=0, extra_conf=names)
        self._clusters = {GROUP: self.first, SECOND: stack.enter_context(second)}
        self._output = folder / "mqadmin.log"
        self._wait_for_nodes(SECOND)

    @contextmanager
    def running(self, line: str) -> Iterator[subprocess.Popen[bytes]]:
        """Run mqadmin while the block runs; it is killed if it has not ended by then."""
        argv = [sys.executable, "-m", "ledgermq.admin.mqadmin", *line.split()]
        env = os.environ | {"PYTHONPATH": str(ROOT), "NAMESRV_ADDR": self.name_server}
        with self._output.open("wb") as out:
            process = subprocess.Popen(
                argv, env=env, stdin=subprocess.DEVNULL, stdout=out, stderr=out
            )
        try:
            yield process
        finally:
            process.kill()
            process.wait()

    def run(self, line: str) -> str:
        """Run mqadmin, which must succeed; return its output."""
        with self.running(line) as process:
            assert process.wait(120) == 0, self.output
        return self.output

    @property
    def output(self) -> str:
        """What the last command has printed so far."""
        return self._output.read_text("utf-8")

    def create(self, topic: str, more: str = "") -> None:
        """Create a topic in the first group."""
        self.run(f"updateTopic -b {GROUP} -t {topic} -r 4 -w 4 {more}")
        wait_until(lambda: self.first.route(topic), what=f"the route of {topic}")

    def kill_leader(self, name: str) -> None:
        """Kill the leader of a group, and start it again."""
        cluster, address = self._clusters[name], self.first.broker_ids(name)[0]
        [leader] = [node for node in cluster.nodes if node.address == address]
        cluster.kill9(leader)
        wait_until(lambda: self.first.broker_ids(name).get(0, address) != address, what="failover")
        cluster.spawn(leader)
        self._wait_for_nodes(name)

    def _wait_for_nodes(self, name: str) -> None:
        def is_complete() -> bool:
            ids = self.first.broker_ids(name)
            return 0 in ids and len(ids) == len(self._clusters[name].nodes)

        wait_until(is_complete, what=f"all nodes of {name}")


def test_the_checker_finds_loss_and_disorder() -> None:
    first, second, third, other = (f"a-{n}" for n in (1, 1 + KEYS, 1 + 2 * KEYS, 2))
    assert audit([first, second, other], [other, first, second, first]) == Audit([], [])
    assert audit([first, second, third], [second, first]) == Audit([third], [first])


def test_a_topic_with_a_backlog_is_spread_in_order(tmp_path: Path) -> None:
    with ExitStack() as stack:
        groups = TwoGroups(tmp_path, 1, stack)
        groups.create(TOPIC)
        load = stack.enter_context(KeyedLoad(groups.name_server, TOPIC))
        load.add_python_writer()
        load.wait_for_sends(5 * KEYS)
        groups.run(f"spreadTopic -t {TOPIC} -c {CLUSTER_NAME}")
        load.wait_for_sends()
        load.add_python_reader()
        load.check()
        assert not load.report("spread")


def add_official_clients(
    load: KeyedLoad, groups: TwoGroups, folder: Path, stack: ExitStack
) -> None:
    """Start the Java and the gRPC client, both with their default settings."""
    groups.run(f"updateSubGroup -c {CLUSTER_NAME} -g grpc_reader -o true")
    with sync.Admin(groups.name_server) as admin:
        admin.reset("grpc_reader", TOPIC, "earliest")
    endpoint = groups.first.add_proxy().address
    try:
        jvm.require_tools()
        java = stack.enter_context(DefaultJavaClient(JAVA, groups.name_server, folder).session())
        grpc = stack.enter_context(grpc_client("python", endpoint, folder / "grpc"))
    except (jvm.JavaMissingError, ClientMissingError) as e:
        unavailable(str(e))
    load.add_reader("java_reader", java, "read,kind=orderly,work=2")
    load.add_reader("grpc_reader", grpc, "consume,pause=0.002")
    load.add_writer("java", java, f"send,kind=chosen,keyCount={KEYS},timeout=20000")
    load.add_writer("java_unordered", java, "send,kind=send,timeout=20000", UNORDERED)
    load.add_writer("grpc", grpc, f"stream,groups={KEYS}")


@pytest.mark.interop
def test_java_keeps_the_keys_of_a_fifo_topic_while_a_group_is_down(tmp_path: Path) -> None:
    with ExitStack() as stack:
        groups = TwoGroups(tmp_path, 1, stack)
        groups.run(f"updateTopic -c {CLUSTER_NAME} -t {TOPIC} -r 3 -w 3 -a +message.type=FIFO")
        wait_until(lambda: len((groups.first.route(TOPIC) or {}).get("queueDatas", ())) == 2)
        groups.first.kill9(groups.first.nodes[0])
        wait_until(lambda: not groups.first.broker_ids(), what="a partial route")
        try:
            jvm.require_tools()
            java = DefaultJavaClient(JAVA, groups.name_server, tmp_path).session()
        except jvm.JavaMissingError as e:
            unavailable(str(e))
        load = KeyedLoad(groups.name_server, TOPIC)
        load.add_writer("java", stack.enter_context(java), "send,kind=chosen,keyCount=6")
        wait_until(lambda: len(load.acked("java")) > 6, 120, "Java's sends")
        with sync.Reader(groups.name_server) as reader:
            for queue in reader.queues(TOPIC):
                keys = {message.key for message in reader.read(queue, 0).messages}
                assert keys == {f"key{3 + queue.queue_id}"}


def add_celery(
    load: KeyedLoad, groups: TwoGroups, folder: Path, stack: ExitStack, patch: pytest.MonkeyPatch
) -> Workers:
    """Start a worker and a sender of tasks, whose queue is in the first group only."""
    workers = Workers(folder, f"ledgermq://{groups.name_server}")
    stack.callback(workers.close)
    stack.callback(links.close)
    stack.callback(load.stop)
    workers.start("-P", "threads")
    groups.run(f"spreadTopic -t celery -b {GROUP}")
    for name in ("DRILL_BROKER", "DRILL_NOTES"):
        patch.setenv(name, workers.environment[name])
    patch.delitem(sys.modules, APP, raising=False)
    load.produce("celery", import_module(APP).count.delay, is_keyed=False)
    return workers


@pytest.mark.interop
@pytest.mark.timeout(900)
def test_spread_killed_leaders_and_retire(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with ExitStack() as stack:
        groups = TwoGroups(tmp_path, 3, stack)
        groups.create(TOPIC, "-a +message.type=FIFO")
        groups.create(UNORDERED)
        load = stack.enter_context(KeyedLoad(groups.name_server, TOPIC))
        add_official_clients(load, groups, tmp_path, stack)
        workers = add_celery(load, groups, tmp_path, stack, monkeypatch)
        load.add_python_writer()
        load.add_python_reader()
        load.wait_for_sends()
        load.check()
        load.report("start")

        load.suspend()
        assert "35 s" in groups.run(f"spreadTopic -t {TOPIC} -c {CLUSTER_NAME}")
        for topic in (UNORDERED, "celery"):
            assert "35 s" not in groups.run(f"spreadTopic -t {topic} -c {CLUSTER_NAME}")
        load.wait_for_sends()
        assert load.report("spread") <= {"java"}
        groups.kill_leader(SECOND)
        load.resume()
        load.wait_for_sends()
        load.check()
        assert load.report("killed leader") <= {"java"}

        load.suspend()
        retire = f"retireGroup -b {GROUP} --abandonTopic {UNORDERED}"
        with groups.running(retire):
            wait_until(lambda: "has moved" in groups.output, what="a command to interrupt")
        with groups.running(retire) as retiring:
            wait_until(lambda: "not read by python_reader" in groups.output, 60, "the progress")
            groups.kill_leader(GROUP)
            load.wait_for_sends()
            assert retiring.poll() is None, groups.output
            load.resume()
            assert retiring.wait(240) == 0, groups.output
        assert "may stop now" in groups.output
        for node in groups.first.nodes:
            groups.first.kill9(node)
        load.wait_for_sends()
        load.check()
        assert load.report("retire, with a killed leader") <= {"java"}
        workers.wait_for(len(load.acked("celery")))
        workers.ping()
