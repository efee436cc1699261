"""The chart with the real image, on a kubelet with containerd, kube-proxy and CoreDNS."""

import json
import time
from contextlib import ExitStack

import pytest

from tests.drill.containers.clients import fetch_clients
from tests.drill.guest import SLOW_SENDS, needs
from tests.drill.guest.machine import PATIENCE_S
from tests.drill.guest.node import PROGRAMS, GuestPlane
from tests.drill.kubernetes import CONTROL_PLANE
from tests.interop.group_address.conftest import check_messages
from tests.interop.traffic import Traffic
from tests.support import releases

pytestmark = needs("helm", "coredns", *PROGRAMS, *CONTROL_PLANE)

# For one slow machine: no anti-affinity, small requests, rare probes and slow elections.
RARELY = {"initialDelaySeconds": 60, "periodSeconds": 300, "timeoutSeconds": 60}
VALUES = {
    "image": {"repository": "ledgermq", "tag": "latest", "pullPolicy": "Never"},
    "broker": {
        "antiAffinity": {"host": "none"},
        "resources": {"requests": {"cpu": "200m", "memory": "256Mi"}},
        "settings": {"electionTimeoutMinMs": 2500, "electionTimeoutMaxMs": 4000},
        "minReadySeconds": 3,
        "readinessProbe": {"periodSeconds": 25, "timeoutSeconds": 30},
        "livenessProbe": RARELY,
    },
    "namesrv": {"livenessProbe": RARELY},
    "proxy": {"replicas": 1, "livenessProbe": RARELY},
}
TIMEOUT = f"--timeout={PATIENCE_S}s"


@pytest.fixture(scope="module", autouse=True)
def _clients(tmp_path_factory):
    fetch_clients(tmp_path_factory.mktemp("clients"))


@pytest.fixture
def plane(guest, tmp_path):
    with ExitStack() as stack:
        plane = GuestPlane(guest, tmp_path)
        plane.start(stack)
        yield plane
        (tmp_path / "pods.log").write_text(guest.run("grep -r '' /var/log/pods"))


def settle(plane):
    for workload in ("deployment/broker-updater", "statefulset/namesrv", "deployment/mqproxy"):
        plane.kubectl("rollout", "status", workload, TIMEOUT)


def pods(plane):
    return json.loads(plane.kubectl("get", "pods", "--selector=app=broker", "-ojson"))["items"]


def leader(plane):
    [ip] = plane.endpoints("broker-leader")
    return next(pod["metadata"]["name"] for pod in pods(plane) if pod["status"].get("podIP") == ip)


def replace(plane, pod):
    plane.kubectl("delete", "pod", pod)
    for condition in ("create", "condition=Ready"):
        plane.kubectl("wait", f"--for={condition}", f"pod/{pod}", TIMEOUT)


def test_upgrades_and_a_deleted_leader_refuse_no_connection(plane, tmp_path):
    releases.extract(releases.RELEASES[-1], tmp_path, "deploy/helm")
    plane.upgrade(VALUES, "--set=image.tag=old", chart=tmp_path / "deploy/helm/ledgermq")
    settle(plane)
    steps = {
        "upgrade from the last release": lambda: plane.upgrade(VALUES),
        "upgrade": lambda: plane.upgrade(VALUES, "--set=broker.settings.fileReservedTime=168"),
        "deleted leader": lambda: replace(plane, leader(plane)),
    }
    name_server = plane.get("service", "ledgermq")["spec"]["clusterIP"] + ":9876"
    with Traffic(name_server, tmp_path) as traffic:
        traffic.start("java5-send", "java5-push", **SLOW_SENDS)
        traffic.settle()
        java = traffic.writers["java5-send"]
        for name, step in steps.items():
            before = {pod["metadata"]["uid"] for pod in pods(plane)}
            step()
            settle(plane)
            traffic.wait_steady()
            replaced = len(before - {pod["metadata"]["uid"] for pod in pods(plane)})
            print(time.strftime("%T"), f"{name}: {len(java.acked)} sends so far;", java.errors)
            assert replaced == (3 if "upgrade" in name else 1)
        check_messages(traffic)
        assert java.errors == []
