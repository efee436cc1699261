"""Features that the official Java clients ask for: one JVM per version, one step per feature."""

import threading
import uuid
from pathlib import Path

import pytest

from ledgermq import sync
from tests.interop.conftest import java_client
from tests.interop.java_client import Report, mqadmin
from tests.support import wait_until
from tests.support.cluster import Cluster

pytestmark = pytest.mark.interop

VERSIONS = ["4.9.5", "5.3.3", "5.5.0"]
KINDS = {"ZLIB": 0x300, "LZ4": 0x100, "ZSTD": 0x200}
RUN = uuid.uuid4().hex[:6]


def _steps(version: str) -> list[str]:
    name = f"{RUN}_{version.replace('.', '_')}"
    return [
        f"select,topic=Sql_{name},group=S_{name},wanted=4,sql=a BETWEEN 3 AND 7 AND a <> 5",
        f"ask,topic=Ask_{name},group=A_{name},count=3",
        f"ask,as=python,topic=Python_{name},group=A_{name},count=3,others=true",
        *(f"pack,as={t},type={t},topic=Packed_{name},size=20000" for t in KINDS),
        f"consume,as=unpack,topic=Packed_{name},group=U_{name},count=6",
        f"select,as=wrong,topic=Sql_{name},group=W_{name},sql=a BETWEEN 3",
    ]


@pytest.fixture(scope="module", params=VERSIONS)
def report(
    request: pytest.FixtureRequest,
    jdk: None,
    cluster: Cluster,
    tmp_path_factory: pytest.TempPathFactory,
) -> Report:
    """The report of one JVM with that client, by step."""
    version = str(request.param)
    home: Path = tmp_path_factory.mktemp(f"features-{version}")
    java = java_client(version, cluster, home)
    name = f"{RUN}_{version.replace('.', '_')}"
    topic = f"Python_{name}"
    for kind in KINDS:
        with sync.Producer("python", cluster.name_server, compress=kind.lower()) as producer:
            producer.send(f"Packed_{name}", f"py {kind}".ljust(20_000, "."))
    with sync.Consumer("python", topic, cluster.name_server, start="earliest") as consumer:
        thread = threading.Thread(target=_answer, args=(consumer,), daemon=True)
        thread.start()
        return java.run(*_steps(version), timeout_s=180)


def _answer(consumer: sync.Consumer) -> None:
    for message in consumer:
        message.reply(b"py: " + message.body)


def test_sql_filter_selects_messages_by_their_properties(report: Report) -> None:
    assert report.bodies("received", "select") == ["3", "4", "6", "7"]


def test_request_gets_the_reply_of_a_consumer(report: Report) -> None:
    assert report.bodies("reply", "ask") == ["re: 0", "re: 1", "re: 2"]
    assert {e["status"] for e in report.of("replied", "ask")} == {"SEND_OK"}


def test_request_gets_the_reply_of_a_python_consumer(report: Report) -> None:
    assert report.bodies("reply", "python") == ["py: 0", "py: 1", "py: 2"]


def test_compressed_messages_of_python_and_java(report: Report, cluster: Cluster) -> None:
    received = report.of("received", "unpack")
    sent = {f"{kind}-0".ljust(20_000, ".") for kind in KINDS}
    assert {e["body"] for e in received} == sent | {f"py {k}".ljust(20_000, ".") for k in KINDS}
    with sync.PullConsumer(
        "unpack", received[0]["topic"], cluster.name_server, start="earliest"
    ) as consumer:
        polled = [m for _ in range(6) for m in consumer.poll(max=1, timeout=10)]
    flags = {(m.body.rstrip(b".").decode(), m.sys_flag) for m in polled}
    assert flags == {
        (text, bits | 1) for k, bits in KINDS.items() for text in (f"{k}-0", f"py {k}")
    }


def test_invalid_sql_filter_is_refused_with_the_place(report: Report) -> None:
    [refused] = report.of("refused", "wrong")
    assert "expected AND and the upper limit" in refused["error"]


@pytest.mark.parametrize("version", VERSIONS)
def test_features_through_a_killed_leader(jdk: None, version: str, tmp_path: Path) -> None:
    """A filter, replies and a reset work with the next leader."""

    def send() -> None:
        for i in range(10):
            producer.send("Sql", f"{i}", properties={"a": f"{i}"})

    with (
        Cluster(tmp_path / "cluster") as cluster,
        sync.Producer("python", cluster.name_server) as producer,
        java_client(version, cluster, tmp_path).session() as session,
    ):
        report = session.report

        def seen(event: str, step: str, count: int) -> None:
            session.until(lambda: len(report.of(event, step)) >= count, 60, f"{count} {event}")

        send()
        session.begin("select,topic=Sql,group=S,count=0,wanted=8,timeout=60,sql=a BETWEEN 3 AND 6")
        session.begin("consume,topic=Sql,group=R,count=0")
        session.begin("ask,topic=Ask,group=A,count=200,pause=500,poll=1000")
        seen("received", "select", 4)
        seen("received", "consume", 10)
        seen("reply", "ask", 3)
        cluster.kill9(wait_until(cluster.leader, 10, "a leader"))
        replies = len(report.of("reply", "ask"))
        send()
        session.wait("select", 60)
        assert report.bodies("received", "select") == sorted([*"3456"] * 2)
        seen("reply", "ask", replies + 5)
        seen("received", "consume", 20)
        mqadmin(version, cluster.name_server, tmp_path, "resetOffsetByTime -g R -t Sql -s 0")
        seen("received", "consume", 40)


def _queues(output: str) -> set[str]:
    """The ids of the queues in a table of mqadmin."""
    return {line.split()[1] for line in output.splitlines() if line.startswith("RaftNode00")}


@pytest.mark.parametrize("version", VERSIONS)
def test_mqadmin_resets_offsets(jdk: None, version: str, cluster: Cluster, tmp_path: Path) -> None:
    name = f"Reset_{RUN}_{version.replace('.', '_')}"
    java = java_client(version, cluster, tmp_path)
    reset = f"resetOffsetByTime -g G_{name} -t {name} -s 0"

    def received(count: int) -> bool:
        return len(session.report.of("received", "consume")) == count

    with java.session() as session:
        session.run(f"produce,topic={name},count=10")
        session.begin(f"consume,topic={name},group=G_{name},count=0")
        session.until(lambda: received(10), 40, "the messages")
        [online] = mqadmin(version, cluster.name_server, tmp_path, reset)
        assert _queues(online) == {"0", "1", "2", "3"}, online
        session.until(lambda: received(20), 40, "the messages once more")
        session.end("consume")
        [offline] = mqadmin(version, cluster.name_server, tmp_path, reset)
        assert _queues(offline) == {"0", "1", "2", "3"}, offline
        session.begin(f"consume,as=late,topic={name},group=G_{name},count=10")
        session.wait("late", 40)
        assert session.report.bodies("received", "late") == [f"produce-{i}" for i in range(10)]
