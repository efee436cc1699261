"""A Java slave follows our master, and our slave a Java master: the same bytes in both logs."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from ledgermq.remoting.bodies.route import ClusterInfo
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.message import decode_records
from tests.interop.conftest import java_client
from tests.interop.java_client import mqadmin
from tests.interop.java_peer import DEFAULT_VERSION, RELAXED, JavaLauncher
from tests.support import wait_until
from tests.support.cluster import HOST, Launcher, Node, PythonLauncher, ask
from tests.support.masters import Masters
from tests.support.requests import pull_request, send_request, topic_request

pytestmark = pytest.mark.interop

MASTER, SLAVE = "broker-a", "broker-a-s"
SEND_OK, SLAVE_NOT_AVAILABLE = 0, 11
FILE_BYTES = 1 << 20
# A Java master tells its slaves brokerIP2, by default another address of this machine.
SMALL = RELAXED | {
    "mappedFileSizeCommitLog": str(FILE_BYTES),
    "timerWheelEnable": "false",
    "brokerIP2": HOST,
    # 5.x refuses pulls at slaves without it.
    "slaveReadEnable": "true",
}
# A Java slave connects every 5 s, and sends its position 5 s later.
JAVA_S = 60.0
PAIRS = [pair for v in ("4.9.5", "5.3.3", "5.5.0") for pair in (("ours", v), (v, "ours"))]


def launcher(program: str) -> Launcher:
    return PythonLauncher() if program == "ours" else JavaLauncher(program)


@pytest.fixture(scope="module", params=PAIRS, ids=" leads ".join)
def programs(request: pytest.FixtureRequest) -> tuple[str, str]:
    return request.param  # type: ignore[no-any-return]


@pytest.fixture
def pair(jdk: None, programs: tuple[str, str], tmp_path: Path) -> Iterator[Masters]:
    """A running master with its name server; the slave is not started."""
    both = Masters(tmp_path, [MASTER, SLAVE], conf="2m-2s-sync", extra_conf=SMALL)
    nodes, both.nodes = both.nodes, both.nodes[:1]
    both.start()
    both.terminate(both[MASTER])
    both.nodes = nodes
    yield both
    both.stop()


def start(pair: Masters, name: str, program: str) -> None:
    pair.launcher = launcher(program)
    pair.restart(pair[name], JAVA_S)


def log_of(node: Node) -> dict[str, bytes]:
    """The files of the log that are not empty."""
    files = (node.folder / "store" / "commitlog").iterdir()
    return {f.name: data for f in files if any(data := f.read_bytes())}


def send(pair: Masters, count: int) -> set[int]:
    """Send messages of 100 KB; return the codes of the answers."""
    address = pair[MASTER].address
    return {ask(address, send_request("T", bytes([i]) * 100_000)).code for i in range(count)}


def registered(pair: Masters) -> dict[int, str]:
    """Return {broker id: address} of the master's name, from our name server."""
    reply = ask(pair.name_server, request(RequestCode.GET_BROKER_CLUSTER_INFO))
    return ClusterInfo.decode(reply.body).broker_addr_table[MASTER].broker_addrs


def test_the_slave_has_the_same_log(pair: Masters, programs: tuple[str, str]) -> None:
    master, slave = pair[MASTER], pair[SLAVE]
    start(pair, MASTER, programs[0])
    assert ask(master.address, topic_request("T", 1)).code == 0
    assert send(pair, 25) <= {SEND_OK, SLAVE_NOT_AVAILABLE}

    start(pair, SLAVE, programs[1])
    wait_until(lambda: log_of(slave) == log_of(master), JAVA_S, "the whole log at the slave")
    assert len(log_of(slave)) >= 3
    both = {0: master.address, 1: slave.address}
    wait_until(lambda: registered(pair) == both, JAVA_S, "both at the name server")
    wait_until(lambda: send(pair, 1) == {SEND_OK}, JAVA_S, "a message that the slave has")
    assert send(pair, 15) == {SEND_OK}
    wait_until(lambda: log_of(slave) == log_of(master), 5, "the new messages at the slave")

    pair.kill9(slave)
    send(pair, 12)
    start(pair, SLAVE, programs[1])
    wait_until(lambda: log_of(slave) == log_of(master), JAVA_S, "what the slave had missed")

    def read() -> bool:
        reply = ask(slave.address, pull_request("T", 50))
        return reply.code == 0 and decode_records(reply.body)[0].queue_offset == 50

    # 5.x copies topics once a minute.
    wait_until(read, 100, "the topic at the slave")
    pair.kill9(master)
    assert read()


class OtherNameServer(JavaLauncher):
    """Starts the name server of a program, and our own brokers."""

    def argv(self, node: Node) -> list[str]:
        return self._of(node).argv(node)

    def env(self, node: Node) -> dict[str, str]:
        return self._of(node).env(node)

    def _of(self, node: Node) -> Launcher:
        return launcher(self.version if node.role == "namesrv" else "ours")


@pytest.mark.parametrize("program", ["ours", "4.9.5", "5.3.3", "5.5.0"])
def test_our_slaves_find_their_masters_at_a_name_server(
    jdk: None, tmp_path: Path, program: str
) -> None:
    names = [MASTER, SLAVE, "broker-b", "broker-b-s"]
    tool = DEFAULT_VERSION if program == "ours" else program
    other = OtherNameServer(program)
    with Masters(tmp_path / "nodes", names, conf="2m-2s-sync", launcher=other) as brokers:
        (shown,) = mqadmin(tool, brokers.name_server, tmp_path / "tool", "clusterList")
        rows = [line.split()[1:4] for line in shown.splitlines() if "DefaultCluster" in line]
        assert rows == [
            [n.name.removesuffix("-s"), "1" if n.name.endswith("-s") else "0", n.address]
            for n in brokers.nodes
        ]
        assert ask(brokers[MASTER].address, topic_request("T", 1)).code == 0
        send(brokers, 3)
        wait_until(
            lambda: ask(brokers[SLAVE].address, pull_request("T", 2)).code == 0, 20, "the message"
        )
        if tool > "5":
            where = [f"haStatus -b {brokers[name].address}" for name in (MASTER, SLAVE)]
            of_master, of_slave = mqadmin(tool, brokers.name_server, tmp_path / "tool", *where)
            assert "#InSyncSlaveNum\t1\n" in of_master
            assert "OK" in of_master.splitlines()[-1].split()
            assert "#MasterAddr\t127.0.0.1:" in of_slave


@pytest.mark.parametrize("version", ["4.9.5", "5.3.3"])
def test_a_java_consumer_goes_on_at_a_slave_and_repeats_nothing(
    jdk: None, tmp_path: Path, version: str
) -> None:
    """Eight messages in two masters, of which one stops: the experiment of a guide."""
    names = [MASTER, SLAVE, "broker-b", "broker-b-s"]
    more = {"slaveReadEnable": "true"}
    with Masters(tmp_path / "nodes", names, conf="2m-2s-async", extra_conf=more) as brokers:
        (tmp_path / "client").mkdir()
        client = java_client(version, brokers, tmp_path / "client")
        with client.session() as session:
            session.run("produce,as=eight,topic=T,count=8,settle=300,timeout=20000")
            assert {e["broker"] for e in session.report.of("sent", "eight")} == {MASTER, "broker-b"}
            slave = brokers[SLAVE].address
            wait_until(
                lambda: all(
                    ask(slave, pull_request("T", 0, queue_id=q)).code == 0 for q in range(4)
                ),
                10,
                "four messages at the slave",
            )
            brokers.kill9(brokers[MASTER])
            session.run("consume,as=away,topic=T,group=G,count=8")
            brokers.restart(brokers[MASTER])
            session.run("produce,as=back,topic=T,count=8,settle=300,timeout=20000")
            session.run("consume,as=later,topic=T,group=G,count=8,linger=1000")
        assert session.report.bodies("received", "away") == sorted(f"eight-{i}" for i in range(8))
        assert session.report.bodies("received", "later") == sorted(f"back-{i}" for i in range(8))
