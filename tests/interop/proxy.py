"""RocketMQ's own proxy in front of a cluster."""

import json
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.interop import jvm
from tests.support import wait_until
from tests.support.cluster import CLUSTER_NAME, HOST, Cluster
from tests.support.ports import reserve_port

VERSION = "5.3.3"
START_S = 90


def class_path(version: str = VERSION) -> str:
    """Return the class path of the proxy.

    Raises:
        JavaMissingError: its jars are not available.
    """
    return jvm.class_path(version, "rocketmq-proxy")


@contextmanager
def java_proxy(
    cluster: Cluster, home: Path, flags: Iterable[str] = jvm.QUICK_FLAGS, version: str = VERSION
) -> Iterator[tuple[str, int]]:
    """Address and process id of a proxy in front of the cluster, for gRPC clients.

    Raises:
        JavaMissingError: its jars are not available.
    """
    ports = {"grpcServerPort": reserve_port(), "remotingListenPort": reserve_port()}
    # Beyond the cluster's name, the time in which it finds a new leader.
    settings = {
        "rocketMQClusterName": CLUSTER_NAME,
        "topicRouteServiceCacheRefreshSeconds": 1,
        **ports,
    }
    conf, output = home / "rmq-proxy.json", home / "proxy.txt"
    home.mkdir()
    conf.write_text(json.dumps(settings), "utf-8")
    argv = ["java", *flags, "-Xmx384m", *jvm.isolation(home)]
    argv += ["-cp", class_path(version), "org.apache.rocketmq.proxy.ProxyStartup"]
    argv += ["-n", cluster.name_server, "-pc", str(conf)]
    with output.open("wb") as log:
        process = subprocess.Popen(
            argv,
            cwd=home,
            env=jvm.environment() | {"RMQ_PROXY_HOME": str(home)},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
        )
    try:
        wait_until(lambda: "startup successfully" in output.read_text(), START_S, "the proxy")
        yield f"{HOST}:{ports['grpcServerPort']}", process.pid
    finally:
        process.kill()
        process.wait()
