"""Other programs read the zlib streams that the Python client writes with ISA-L."""

import os
import random
import subprocess
import sys
import uuid
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from bench.bodies import orders
from ledgermq import sync
from ledgermq.remoting.message import compress_body
from tests.interop import jvm
from tests.interop.conftest import unavailable
from tests.interop.grpc_clients import LANGUAGES, grpc_client
from tests.interop.java_client import JavaClient, mqadmin
from tests.interop.java_peer import RELAXED, JavaLauncher
from tests.interop.old_clients import (
    CPP_VERSIONS,
    GO_VERSIONS,
    ClientMissingError,
    CppClient,
    GoClient,
)
from tests.interop.proxy import java_proxy
from tests.interop.test_java_clients import VERSIONS
from tests.interop.test_proxy import create
from tests.support import go
from tests.support.cluster import Cluster
from tests.support.masters import Masters
from tests.support.releases import RELEASES, ReleaseLauncher

pytestmark = pytest.mark.interop

# The smallest compressed body, many blocks, hardly any matches, and the longest matches.
BODIES = sorted(
    (
        orders(4096).decode(),
        orders(1 << 20).decode(),
        random.Random(1).randbytes(100_000).hex(),
        "x" * 300_000,
    )
)
CLASSIC = [
    *((JavaClient, version) for version in VERSIONS),
    *((GoClient, version) for version in GO_VERSIONS),
    *((CppClient, version) for version in CPP_VERSIONS),
]
READ = """
import sys
from ledgermq import sync
with sync.Consumer("old", sys.argv[1], sys.argv[2], start="earliest") as consumer:
    for _, message in zip(range(int(sys.argv[3])), consumer):
        print(message.body.decode())
"""


@contextmanager
def fetching() -> Iterator[None]:
    try:
        yield
    except (jvm.JavaMissingError, go.GoMissingError, ClientMissingError) as e:
        unavailable(str(e))


def new_topic() -> str:
    return f"Packed_{uuid.uuid4().hex[:8]}"


def fill(cluster: Cluster, topic: str) -> str:
    """Send the bodies, and return the topic."""
    with sync.Producer("packer", cluster.name_server, timeout=30) as producer:
        for body in BODIES:
            producer.send(topic, body)
    return topic


def assert_all(bodies: list[str]) -> None:
    """Compare by checksum, because pytest needs minutes for the difference of such texts."""
    assert [zlib.crc32(b.encode()) for b in sorted(bodies)] == [
        zlib.crc32(b.encode()) for b in BODIES
    ]


def read_by_grpc(cluster: Cluster, language: str, endpoint: str, home: Path) -> list[str]:
    create(cluster, topic := new_topic(), "NORMAL")
    with fetching(), grpc_client(language, endpoint, home) as session:
        session.run(f"consume,topic={topic},group=G_{topic}")
        fill(cluster, topic)
        report = session.report
        session.until(lambda: len(report.of("received", "consume")) >= len(BODIES), 60, "all")
        return report.bodies("received", "consume")


@pytest.mark.parametrize(
    ("kind", "version"), CLASSIC, ids=[f"{kind.__name__}-{version}" for kind, version in CLASSIC]
)
def test_classic_client(cluster: Cluster, kind: type, version: str, tmp_path: Path) -> None:
    topic = fill(cluster, new_topic())
    with fetching():
        client = kind(version, cluster.name_server, tmp_path)
        report = client.run(f"consume,topic={topic},group=G_{topic},count={len(BODIES)}")
    assert_all(report.bodies("received", "consume"))


@pytest.mark.parametrize("language", LANGUAGES)
def test_grpc_client(cluster: Cluster, language: str, tmp_path: Path) -> None:
    proxy = (cluster.proxies or [cluster.add_proxy()])[0]
    assert_all(read_by_grpc(cluster, language, proxy.address, tmp_path))


def test_java_proxy(jdk: None, cluster: Cluster, tmp_path: Path) -> None:
    with java_proxy(cluster, tmp_path / "proxy") as (endpoint, _):
        assert_all(read_by_grpc(cluster, "java", endpoint, tmp_path))


@pytest.mark.parametrize("version", ["4.9.5", "5.3.3"])
def test_java_broker_and_mqadmin(jdk: None, version: str, tmp_path: Path) -> None:
    """The largest body fits the broker's limit only when it is compressed a second time."""
    largest = orders(1 << 20)
    limit = len(zlib.compress(largest, 5)) + 1000
    assert len(compress_body(largest, fast=True)[0]) > limit
    conf = RELAXED | {"maxMessageSize": str(limit)}
    with Masters(tmp_path, ["broker-a"], extra_conf=conf, launcher=JavaLauncher(version)) as java:
        topic = fill(java, new_topic())
        (printed,) = mqadmin(version, java.name_server, tmp_path, f"printMsg -t {topic} -d true")
    assert_all([line.partition(" BODY: ")[2] for line in printed.splitlines() if " BODY: " in line])


def test_servers_and_client_of_the_last_release(tmp_path: Path) -> None:
    old = ReleaseLauncher(RELEASES[-1])
    with Cluster(tmp_path, launcher=old) as cluster:
        topic = fill(cluster, new_topic())
        argv = sys.executable, "-P", "-c", READ, topic, cluster.name_server, str(len(BODIES))
        variables = os.environ | {"PYTHONPATH": old.import_path}
        assert_all(subprocess.check_output(argv, env=variables, text=True, timeout=60).splitlines())
        assert_all(read_by_grpc(cluster, "python", cluster.add_proxy().address, tmp_path / "grpc"))
