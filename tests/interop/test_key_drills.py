"""What the official gRPC clients get from groups by key and lite topics; see `key_drills/`.

"a3#2" is message 3 of the key a, in its second delivery. Java's broker 5.5.1 gives the same lite
results, but ignores "last 1" for a new subscriber and does not count the expired lease of h1.
"""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ledgermq.admin import mqadmin
from tests.interop import jvm
from tests.interop.conftest import unavailable
from tests.interop.grpc_clients import PYTHON
from tests.interop.old_clients import ClientMissingError, python_package
from tests.support.cluster import CLUSTER_NAME, Cluster

pytestmark = pytest.mark.interop

FOLDER = Path(__file__).with_name("key_drills")
JAVA_VERSION = "5.2.2"
JAVA_LITE = """\
sent before the subscription: [a1#1, a2#1]
a3 fails once: [a3#1, a3#2, a4#1, b1#1]
a5 is suspended: [a5#1, b2#1] then [a5#1, a6#1]
after unsubscribing: []
another member continues: [a7#1]
exclusive, first owner: [c1#1]
exclusive, new and old: [c2#1, c3#1] []; the old one has []
from first, end, offset 2, last 1: [d0#1, d1#1, d2#1, d3#1, e4#1, f2#1, f3#1, g3#1]
again from offset 3: [d3#1]
simple, h1 is not acknowledged: [h1#1] [i1#1]
after its invisible time: [h1#2, h2#1]
"""
PYTHON_LITE = """\
sent before the subscription: [a1#1 a2#1]
a3 fails once: [a3#1 a3#1 a4#1 b1#1]
after unsubscribing: []
another member continues: [a5#1]
exclusive, new and old: [c1#1 c2#1] []
"""
OTHER_KEYS = [f"k{key}{number}#1" for key in range(10, 49) for number in range(5)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("keys")) as cluster:
        cluster.add_proxy()
        yield cluster


def create(cluster: Cluster, topic: str, *, is_lite: bool) -> None:
    bound = f"+lite.bind.topic={topic}"
    lite = {"shared": bound, "exclusive": f"{bound},+lite.sub.model=Exclusive"}
    lite["all"] = f"{bound},+lite.sub.wildcard=true"
    lines = [f"updateTopic -t {topic} -a +message.type={'LITE' if is_lite else 'FIFO'}"]
    for name, attributes in (lite if is_lite else {"keys": "+order.by=key"}).items():
        lines.append(f"updateSubGroup -g {topic}{name} --attributes {attributes}")
    for line in lines:
        where = ["-n", cluster.name_server, "-c", CLUSTER_NAME]
        mqadmin.main([*line.split(), *where], standalone_mode=False)


def output(cluster: Cluster, language: str, drill: str) -> str:
    topic, home = f"{language}-{drill}_", cluster.folder
    variables = jvm.environment() | {"HOME": str(home)}
    try:
        if language == "java":
            jvm.require_tools()
            libraries = jvm.class_path(JAVA_VERSION, "rocketmq-client-java")
            argv = ["java", *jvm.QUICK_FLAGS, *jvm.isolation(home), "-cp", libraries]
            argv.append(str(FOLDER / "KeyDrills.java"))
        else:
            variables["PYTHONPATH"] = str(python_package(PYTHON, with_dependencies=True))
            argv = [sys.executable, "-P", str(FOLDER / "key_drills.py")]
    except (jvm.JavaMissingError, ClientMissingError) as e:
        unavailable(str(e))
    create(cluster, topic, is_lite=drill.startswith("lite"))
    argv += [cluster.proxies[0].address, topic, drill]
    return subprocess.check_output(argv, env=variables, text=True, timeout=240)


@pytest.mark.parametrize("language", ["java", "python"])
def test_lite_consumers_get_their_names(cluster: Cluster, language: str) -> None:
    assert output(cluster, language, "lite") == (JAVA_LITE if language == "java" else PYTHON_LITE)


@pytest.mark.parametrize("way", ["java push", "java push-parallel", "java lite-all", "python push"])
def test_a_handler_that_hangs_blocks_no_other_key(cluster: Cluster, way: str) -> None:
    assert output(cluster, *way.split()).split() == OTHER_KEYS
