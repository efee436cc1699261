"""The archive with real processes: old reads, an outage, retention, and the loss of all stores."""

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest

from ledgermq import sync
from ledgermq.remoting.bodies.route import ARCHIVE_BEHIND_BYTES, ARCHIVE_PROBLEM, KVTable
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.chaos.field import LAYOUT, WRAP
from tests.interop.conftest import java_client
from tests.support import wait_until
from tests.support.cluster import CLUSTER_NAME, ROOT, Cluster, Node, PythonLauncher, ask
from tests.support.s3 import SECRET_KEY, Minio

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(600)]

KEPT, SHORT = "Kept", "Short"
CONF = {
    "maxMessageSize": "65536",
    "maxTransferCountOnMessageInDisk": "32",
    "fileReservedTime": "1",
    "deleteWhen": ";".join(f"{hour:02d}" for hour in range(24)),
    "cleanResourceInterval": "50",
    "tieredStoreFileReservedTime": "10000",
    "tieredStoreGroupCommitTimeout": "200",
    "electionTimeoutMinMs": "600",
    "electionTimeoutMaxMs": "900",
    "heartbeatIntervalMs": "100",
}


class Case(NamedTuple):
    is_s3: bool
    messages: int
    file_bytes: int


class Folder:
    """A folder with the methods of `Minio`; `kill` unmounts it."""

    def __init__(self, path: Path) -> None:
        self._path, self.settings = path, {"tieredStoreFilePath": str(path)}
        path.mkdir()

    def kill(self) -> None:
        self._path.rename(self._path.with_name("away"))

    def start(self) -> None:
        self._path.with_name("away").rename(self._path)


class FastClocks(PythonLauncher):
    """Starts processes whose wall clocks the test can advance."""

    def __init__(self, file: Path) -> None:
        self._file, self._ahead_ms = file, 0
        file.write_bytes(LAYOUT.pack(0, 0))

    def env(self, node: Node) -> dict[str, str]:
        wrapped = {"PYTHONPATH": f"{WRAP}:{ROOT}", "CHAOS_MACHINE": str(self._file)}
        return super().env(node) | wrapped

    def advance(self) -> None:
        """Add a minute. Messages do not age by a step of ten minutes."""
        self._ahead_ms += 60_000
        with self._file.open("r+b") as file:
            file.write(LAYOUT.pack(self._ahead_ms, 0))


@contextmanager
def running_store(case: Case, folder: Path) -> Iterator[Minio | Folder]:
    if case.is_s3:
        with Minio(folder) as minio:
            yield minio
    else:
        yield Folder(folder)


def mqadmin(cluster: Cluster, *words: str, code: int = 0) -> str:
    env = cluster.launcher.env(cluster.nodes[0]) | {"NAMESRV_ADDR": cluster.name_server}
    command = [sys.executable, "-m", "ledgermq.admin.mqadmin", *words]
    done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout


def from_leader(cluster: Cluster, code: int, **fields: str) -> dict[str, str]:
    """Return the header fields of the leader's response, or the table in its body."""
    reply = ask(wait_until(cluster.leader).address, request(code, fields), 30)
    assert reply.code == 0, reply.remark
    return KVTable.decode(reply.body).table if reply.body else reply.ext


def status(cluster: Cluster, name: str) -> str:
    return from_leader(cluster, RequestCode.GET_BROKER_RUNTIME_INFO).get(name, "")


def first_offset(cluster: Cluster, topic: str) -> int:
    return int(from_leader(cluster, RequestCode.GET_MIN_OFFSET, topic=topic, queueId="0")["offset"])


def send(cluster: Cluster, topic: str, numbers: range) -> list[str]:
    """Send messages, each at its first attempt; return the bodies."""
    bodies = [f"{n:0100d}" for n in numbers]
    with sync.Producer("archive-test", cluster.name_server) as producer:
        for at in range(0, len(bodies), 100):
            producer.send_batch(topic, bodies[at : at + 100])
        assert producer.stats.retries == 0
    return bodies


def read_by_mqadmin(cluster: Cluster, topic: str) -> list[str]:
    printed = mqadmin(cluster, "consumeMessage", "-t", topic, "-c", "1000000", "--json")
    return sorted(message["body"] for message in json.loads(printed))


def read_by_java(cluster: Cluster, count: int) -> list[str]:
    file = cluster.folder / "consumed"
    step = f"consume,topic={KEPT},group=java,count={count},timeout=120,file={file}"
    java_client("5.3.3", cluster, cluster.folder / "java").run(step, timeout_s=150)
    return sorted(line.split("\t")[0] for line in file.read_text().splitlines())


def is_uploaded(cluster: Cluster) -> bool:
    table = from_leader(cluster, RequestCode.GET_BROKER_RUNTIME_INFO)
    return table[ARCHIVE_BEHIND_BYTES] == "0" and not table[ARCHIVE_PROBLEM]


def restore_all(cluster: Cluster) -> None:
    for node in cluster.nodes:
        cluster.kill9(node)
        shutil.rmtree(node.folder / "store")
    restore = partial(mqadmin, cluster, "restoreStore", "--from-archive", "-c")
    with ThreadPoolExecutor() as pool:
        list(pool.map(restore, [str(node.conf) for node in cluster.nodes]))
    for node in cluster.nodes:
        cluster.spawn(node)
    cluster.wait_ready(60)


@pytest.mark.parametrize(
    "case",
    [
        pytest.param(Case(False, 1000, 128 << 10), id="folder"),
        pytest.param(
            Case(True, 200_000, 4 << 20), id="s3", marks=[pytest.mark.minio, pytest.mark.interop]
        ),
    ],
)
def test_history_outlives_the_local_files_and_all_stores(tmp_path: Path, case: Case) -> None:
    clocks = FastClocks(tmp_path / "clock")
    with running_store(case, tmp_path / "archive") as store:
        conf = CONF | store.settings | {"mappedFileSizeCommitLog": str(case.file_bytes)}
        with Cluster(tmp_path / "cluster", extra_conf=conf, launcher=clocks) as cluster:
            with sync.Admin(cluster.name_server) as admin:
                admin.create_topic(KEPT, queues=4, cluster=CLUSTER_NAME)
                hour = {"reserve.time": "1"}
                admin.create_topic(SHORT, queues=1, cluster=CLUSTER_NAME, attributes=hour)
            send(cluster, SHORT, range(100))
            sent = send(cluster, KEPT, range(case.messages))
            commit = {"topic": KEPT, "queueId": "0", "consumerGroup": "TOOLS_CONSUMER"}
            from_leader(cluster, RequestCode.UPDATE_CONSUMER_OFFSET, **commit, commitOffset="7")

            def has_expired() -> bool:
                clocks.advance()
                first, end = (int(status(cluster, f"commitLog{at}Offset")) for at in ("Min", "Max"))
                return end - first <= case.file_bytes

            def is_swept() -> bool:
                """A sweep can be too early: the group's clock follows a step after a heartbeat."""
                from_leader(cluster, RequestCode.DELETE_EXPIRED_COMMITLOG)
                return first_offset(cluster, SHORT) == 100

            wait_until(has_expired, 120, "the removal of all full log files")
            # Messages that have left the local log just before their time expire by a sweep.
            wait_until(is_swept, 60, "the topic's expiry")
            assert read_by_mqadmin(cluster, KEPT) == sent
            if case.is_s3:
                assert read_by_java(cluster, len(sent)) == sent

            store.kill()
            sent += send(cluster, KEPT, range(len(sent), len(sent) + case.messages // 10))
            if case.is_s3:
                assert "cannot use the archive" in mqadmin(cluster, "doctor", code=1)
            store.start()
            wait_until(partial(is_uploaded, cluster), 60, "the upload of all messages")
            assert "intact" in mqadmin(cluster, "verifyArchive", "-c", str(cluster.nodes[0].conf))

            restore_all(cluster)
            assert read_by_mqadmin(cluster, KEPT) == sent
            assert (first_offset(cluster, KEPT), first_offset(cluster, SHORT)) == (0, 100)
            stored = from_leader(cluster, RequestCode.QUERY_CONSUMER_OFFSET, **commit)
            assert stored["offset"] == "7"
            send(cluster, KEPT, range(1))
    assert not [log for log in cluster.folder.rglob("*.log") if SECRET_KEY in log.read_text()]
