"""compose.yaml and the fixture for Testcontainers, on Docker's own engine."""

import time

import pytest

from ledgermq import sync
from tests.drill.containers.clients import check_fixture, check_grpc, fetch_clients
from tests.drill.containers.engine import COMPOSE, Engine, leader_of
from tests.drill.guest import SLOW_SENDS, disks, needs
from tests.drill.guest.machine import ADDRESS, PATIENCE_S
from tests.interop.group_address.conftest import ONE_ROUTE, check_messages
from tests.interop.traffic import Traffic
from tests.support import podman, releases, wait_until

pytestmark = needs("docker", "docker-compose")

RESTARTS = 5
NAME_SERVER = f"{ADDRESS}:9876"
OVERLAYS = "-f deploy/container/compose.relay.yaml -f deploy/container/compose.relay-vip.yaml"


@pytest.fixture(scope="module", autouse=True)
def _clients(tmp_path_factory):
    fetch_clients(tmp_path_factory.mktemp("clients"))


@pytest.fixture
def engine(guest, tmp_path):
    guest.boot(disks.with_images(tmp_path / "images.raw", podman.IMAGE, disks.OLD_IMAGE))
    start_docker(guest)
    guest.run("docker load </dev/vdb; sync")
    engine = Engine(tmp_path, ADDRESS, PATIENCE_S)
    engine.env["DOCKER_HOST"] = f"tcp://{ADDRESS}:2375"
    yield engine
    (tmp_path / "compose.log").write_text(engine.run(f"{COMPOSE} logs").stdout)


def start_docker(guest):
    guest.spawn("dockerd", f"dockerd -H unix:// -H tcp://{ADDRESS}:2375 --tls=false")
    guest.until("grep -qs 'API listen' /run/dockerd.log")


def restart_docker(guest, engine, *, is_reboot):
    """Restart it, and wait until all containers are healthy without help."""
    count = len(engine.type("docker ps --quiet").split())
    if is_reboot:
        guest.run("sync")
        guest.cut_power()
        guest.boot()
    else:
        guest.run("pid=$(cat /run/docker.pid); kill $pid; tail --pid $pid -f /dev/null")
    start_docker(guest)

    def are_healthy():
        states = engine.type("docker ps --all --format '{{.Names}} {{.Status}}'")
        assert states.count(" Up ") == count, states
        return states.count("(healthy)") == count or time.sleep(5)

    wait_until(are_healthy, PATIENCE_S, "healthy containers")
    print(time.strftime("%T"), f"all {count} containers are back")


def test_volumes_of_the_last_release_through_restarts(guest, engine, tmp_path):
    send = f"{COMPOSE} exec n0 mqadmin sendMessage -t Orders -p order-"
    releases.extract(releases.RELEASES[-1], tmp_path / "old", "deploy/container")
    engine.type("docker tag ledgermq ledgermq:new; docker tag ledgermq:old ledgermq")
    engine.type(f"cd old; {COMPOSE} up --detach")
    for name in ("n0", "n1", "n2"):
        engine.wait_until_healthy(f"ledgermq-{name}-1")
    engine.type(f"{COMPOSE} exec n0 mqadmin updateTopic -c RaftCluster -t Orders")
    assert "SEND_OK" in engine.type(f"{send}old")

    engine.type(f"docker tag ledgermq:new ledgermq; {COMPOSE} down; {COMPOSE} up --detach --wait")
    for number in range(RESTARTS):
        restart_docker(guest, engine, is_reboot=number == 0)
        assert "SEND_OK" in engine.type(f"{send}{number}")
    stored = engine.type(f"{COMPOSE} exec n0 mqadmin printMsg -t Orders")
    assert [n for n in ("old", *range(RESTARTS)) if f"order-{n}" not in stored] == []
    change = "mqadmin updateBrokerConfig -b 127.0.0.1:10921 -k fileReservedTime -v 100"
    engine.type(f"{COMPOSE} exec n0 {change}")


def test_host_ip_and_overlays_through_restarts_and_a_killed_leader(guest, engine, tmp_path):
    (tmp_path / "deploy/container/.env").write_text(f"HOST_IP={ADDRESS}\n")
    engine.type(f"{COMPOSE} {OVERLAYS} up --detach --wait")
    restart_docker(guest, engine, is_reboot=True)
    check_grpc(NAME_SERVER, f"{ADDRESS}:8081", tmp_path)
    for port in (8090, 8088):
        with sync.Producer("shop", f"{ADDRESS}:{port}", timeout=60) as producer:
            producer.send("Orders", "order")
    with Traffic(NAME_SERVER, tmp_path) as traffic:
        traffic.start("java5-chosen", "java5-push", **ONE_ROUTE, **SLOW_SENDS)
        traffic.settle()
        leader, killed_s = leader_of(engine), time.monotonic()
        engine.type(f"docker kill ledgermq-{leader}-1")
        traffic.wait_steady()
        print("pauses in real time:", traffic.pauses_s(killed_s))
        check_messages(traffic)
    engine.type(f"docker start ledgermq-{leader}-1")
    for _ in range(RESTARTS - 1):
        restart_docker(guest, engine, is_reboot=False)


def test_fixture_for_testcontainers(engine):
    assert "usage" in engine.type("docker run --rm ledgermq ./mqnamesrv -h")
    check_fixture(engine, **SLOW_SENDS)
