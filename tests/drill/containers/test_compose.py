"""deploy/container/compose.yaml."""

import shlex
import ssl
import subprocess
import time
import urllib.request
from contextlib import closing, suppress
from functools import partial

import pytest
import yaml

from ledgermq import sync
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.tooling.servers import Server
from tests.drill.containers.clients import check_grpc
from tests.drill.containers.engine import COMPOSE, leader_of, page_block
from tests.interop.group_address.conftest import ONE_ROUTE, available, check_messages
from tests.interop.grpc_clients import PYTHON
from tests.interop.old_clients import python_package
from tests.interop.traffic import CLIENTS, Traffic
from tests.support import podman, wait_until
from tests.support.cluster import ROOT
from tests.support.deploys import of_java
from tests.support.releases import RELEASES

pytestmark = [pytest.mark.slow, pytest.mark.timeout(2400)]

NAME_SERVER = "127.0.0.1:9876"
SERVERS = ("namesrv", "n0", "n1", "n2", "proxy")


@pytest.fixture(scope="module")
def grpc():
    """Fetches the client before the test enters a host without a route out."""
    python_package(PYTHON, with_dependencies=True)


@pytest.fixture(scope="module")
def official_clients(tmp_path_factory):
    """The same for Java and Go."""
    for name in ("java5", "go"):
        available(CLIENTS[name], NAME_SERVER, tmp_path_factory.mktemp(name))


def mqadmin(engine, line):
    return engine.type(f"{COMPOSE} exec namesrv mqadmin {line}")


def ids(engine):
    names = ("network", *SERVERS)
    return {name: engine.inspect(f"ledgermq-{name}-1")["Id"] for name in names}


def test_cluster_with_dashboard_for_this_machine_and_for_others(grpc, engine):
    start = page_block("--wait dashboard")
    assert start.splitlines()[0] in (ROOT / "README.md").read_text("utf-8")
    assert engine.type(start).count("RaftNode00") == 3
    check_grpc(NAME_SERVER, "127.0.0.1:8081", engine.folder)
    # Java's gRPC client uses TLS by default, and accepts the certificate that mqproxy creates.
    assert "BEGIN CERTIFICATE" in ssl.get_server_certificate(("127.0.0.1", 8081), timeout=60)
    browser = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def dashboard_shows_the_group():
        with browser.open("http://localhost:8080") as response:
            return b"RaftNode00" in response.read()

    wait_until(dashboard_shows_the_group, 60)

    engine.type(page_block("HOST_IP=").replace("192.168.0.11", engine.address))
    assert mqadmin(engine, "clusterList").count(f"{engine.address}:109") == 3
    check_grpc(f"{engine.address}:9876", f"{engine.address}:8081", engine.folder)
    assert [engine.inspect(f"ledgermq-{s}-1")["RestartCount"] for s in SERVERS] == [0] * 5


@pytest.mark.interop
def test_java_and_go_follow_a_killed_leader_and_an_upgrade(official_clients, engine, tmp_path):
    engine.type(f"{COMPOSE} up --detach --wait")
    with Traffic(NAME_SERVER, tmp_path) as traffic:
        traffic.clients = {name: partial(available, make) for name, make in CLIENTS.items()}
        # Java keeps its first route, so only the group address can lead it to the next leader.
        traffic.start("java5-chosen", "java5-orderly", **ONE_ROUTE)
        traffic.start("go-send", "go-push")
        traffic.wait_steady()
        leader, killed_s = leader_of(engine), time.monotonic()
        engine.type(f"docker kill ledgermq-{leader}-1")
        traffic.wait_steady()
        print(pauses_s := traffic.pauses_s(killed_s))
        assert pauses_s["java5-orderly"] < 10
        engine.type(f"docker start ledgermq-{leader}-1")
        engine.wait_until_healthy(f"ledgermq-{leader}-1")

        before = ids(engine)
        newer = podman.output("buildah", "from", "--pull-never", podman.IMAGE).strip()
        podman.output("buildah", "commit", "--rm", "--format=docker", newer, podman.IMAGE)
        engine.type(page_block("--no-deps"))
        assert {name for name, new in ids(engine).items() if new != before[name]} == set(SERVERS)
        traffic.wait_steady()
        assert traffic.writers["go-send"].errors == []
        check_messages(traffic)


def test_any_order_of_starts_and_changes_from_any_broker(engine):
    engine.type(f"{COMPOSE} up --detach --wait; {COMPOSE} stop")
    for name in ("proxy", "n2", "n1", "n0", "namesrv"):
        engine.type(f"docker start ledgermq-{name}-1")

    def lists(address):
        """Only other languages get the group address."""
        query = of_java(request(RequestCode.GET_ROUTEINFO_BY_TOPIC, {"topic": "TBW102"}))
        with suppress(OSError), closing(Server(NAME_SERVER)) as server:
            return address.encode() in server.ask(query).body

    wait_until(lambda: lists("127.0.0.1:10911") and not lists("127.0.0.1:10917"))
    for verb in ("start", "restart"):
        engine.type(f"docker {verb} ledgermq-network-1")
        ask = f"{COMPOSE} exec n0 mqadmin brokerStatus -b localhost:10917"
        assert "groupAddressProblem" not in wait_until(lambda ask=ask: engine.run(ask).stdout)
        wait_until(lambda: lists("127.0.0.1:10917"))
    # A node that started before its peers may still be connecting to them.
    wait_until(lambda: not engine.run(f"{COMPOSE} exec n0 mqadmin doctor").returncode, 60)
    change = "mqadmin updateBrokerConfig -b 127.0.0.1:10921 -k fileReservedTime -v 100"
    engine.type(f"{COMPOSE} exec n0 {change}")
    assert "own machine" in engine.run(f"{COMPOSE} exec proxy {change} 2>&1").stdout


def test_relay_and_the_sidecar_of_the_manual(engine):
    engine.type(f"{COMPOSE} -f deploy/container/compose.relay.yaml up --detach --wait")
    with sync.Producer("shop", "localhost:8090") as producer:
        producer.send("Orders", "order 1")

    example = (ROOT / "docs/containers.md").read_text("utf-8").partition("### Sidecar")[2]
    pod = yaml.safe_load(example.split("```")[1].removeprefix("yaml"))
    [sidecar] = pod["spec"]["initContainers"]
    # It shares the machine's network here, in which its own port is taken.
    command = shlex.join(sidecar["command"]).replace("9876", "9000")
    options = f"--network host --env NAMESRV_ADDR={NAME_SERVER}"
    engine.type(f"docker run --detach --name sidecar {options} {sidecar['image']} {command}")
    probe = sidecar["startupProbe"]["exec"]["command"]
    wait_until(lambda: not podman.run("podman", "exec", "sidecar", *probe).returncode, 60)
    assert "order 1" in engine.type(
        "docker exec sidecar mqadmin printMsg -n 127.0.0.1:9000 -t Orders"
    )


def test_volumes_of_the_released_compose_file_keep_their_messages(engine):
    file = engine.folder / "deploy/container/compose.yaml"
    current = file.read_text()
    words = ["git", "show", f"{RELEASES[-1]}:deploy/container/compose.yaml"]
    file.write_bytes(subprocess.check_output(words, cwd=ROOT))
    engine.type(f"{COMPOSE} up --detach")
    route = f"{COMPOSE} exec namesrv mqadmin topicRoute -n localhost:9876 -t TBW102"
    wait_until(lambda: "RaftNode00" in engine.run(route).stdout, 120, "the group's route")
    with sync.Producer("shop", NAME_SERVER) as producer:
        producer.send("Orders", "order 1")
    file.write_text(current)
    engine.type(f"{COMPOSE} up --detach --wait")
    with sync.Consumer("mail", "Orders", NAME_SERVER, start="earliest") as consumer:
        assert next(iter(consumer)).body == b"order 1"
