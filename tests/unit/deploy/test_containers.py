"""deploy/container: the files fit the published schemas, and their brokers form a group."""

import subprocess
import sys
from pathlib import Path

import kubernetes_validate
import pytest
import yaml

from ledgermq.broker.config.load import BrokerConfig, read_config
from ledgermq.proxy.config import read_config as read_proxy

FOLDER = Path(__file__).resolve().parents[3] / "deploy" / "container"
COMPOSE = yaml.safe_load((FOLDER / "compose.yaml").read_text())
KUBERNETES = list(yaml.safe_load_all((FOLDER / "kubernetes.yaml").read_text()))
OUTSIDE = yaml.safe_load((FOLDER / "kubernetes-outside.yaml").read_text())


def named(kind: str, name: str) -> dict:
    return next(d for d in KUBERNETES if (d["kind"], d["metadata"]["name"]) == (kind, name))


BROKERS = named("StatefulSet", "broker")
BROKER = BROKERS["spec"]["template"]["spec"]["containers"][0]


def patch_by(key: str, items: list[dict], patches: list[dict]) -> None:
    """Change a list as `kubectl patch` does."""
    merged = {item[key]: item for item in items}
    for patch in patches:
        merged.setdefault(patch[key], {}).update(patch)
    items[:] = merged.values()


def started_with(folder: Path, script: str, **env: str) -> BrokerConfig:
    """Run a start command with another `mqbroker`; return the configuration of its broker."""
    (folder / "mqbroker").write_text('#!/bin/sh\nexec cp "$2" started.conf\n')
    (folder / "mqbroker").chmod(0o755)
    path = {"PATH": f"{folder}:/usr/bin:/bin"}
    subprocess.run(["sh", "-c", script], cwd=folder, env=path | env, check=True)
    reading = read_config(folder / "started.conf", {}, env)
    assert (reading.problems, reading.warnings) == ([], [])
    return reading.config


def test_image_gets_all_packages() -> None:
    ignored = (FOLDER / "Dockerfile.dockerignore").read_text().splitlines()
    packages = {
        link.name for link in (FOLDER.parents[1] / "ledgermq").iterdir() if link.is_symlink()
    }
    assert {f"!{name}" for name in packages} <= set(ignored)


def test_compose_file_fits_its_schema() -> None:
    words = ["-m", "check_jsonschema", "--builtin-schema", "vendor.compose-spec"]
    subprocess.run([sys.executable, *words, FOLDER / "compose.yaml"], check=True)


@pytest.mark.parametrize(
    "document", KUBERNETES, ids=lambda d: f"{d['kind']} {d['metadata']['name']}"
)
def test_manifests_fit_their_schemas(document: dict) -> None:
    if document["kind"] == "EndpointSlice":
        # The schema requires this field; the API server does not (tests/drill/test_kubernetes.py).
        assert "endpoints" not in document
        document = document | {"endpoints": []}
    kubernetes_validate.validate(document, "1.31", strict=True)


def test_patch_for_clients_outside_fits_too() -> None:
    changes = OUTSIDE["spec"]["template"]["spec"]["containers"][0]
    assert changes.pop("name") == BROKER["name"]
    patch_by("name", BROKER["env"], changes.pop("env"))
    patch_by("containerPort", BROKER["ports"], changes.pop("ports"))
    assert not changes
    kubernetes_validate.validate(BROKERS, "1.31", strict=True)


@pytest.mark.parametrize("name", ["n0", "n1", "n2"])
def test_broker_of_the_compose_file(tmp_path: Path, name: str) -> None:
    service = COMPOSE["services"][name]
    script = service["command"][2].replace("$$", "$")
    config = started_with(tmp_path, script, HOSTNAME=service["hostname"], **service["environment"])
    assert config.dleger_self_id == name
    assert {host for host, _ in config.dleger_peers.values()} <= COMPOSE["services"].keys()
    ports = [config.listen_port, config.listen_port - 2]
    assert service["ports"] == [f"${{HOST_IP:-127.0.0.1}}:{port}:{port}" for port in ports]


@pytest.mark.parametrize("number", range(BROKERS["spec"]["replicas"]))
def test_each_broker_has_a_service_of_its_own(number: int) -> None:
    service = named("Service", f"broker-{number}")["spec"]
    assert service["selector"] == {"statefulset.kubernetes.io/pod-name": f"broker-{number}"}
    assert {p["port"] for p in service["ports"]} < {p["containerPort"] for p in BROKER["ports"]}


# The last one joins a group that runs.
@pytest.mark.parametrize("number", range(BROKERS["spec"]["replicas"] + 1))
def test_broker_of_a_pod(tmp_path: Path, number: int) -> None:
    (tmp_path / "broker.conf.shipped").write_text(
        named("ConfigMap", "ledgermq")["data"]["broker.conf"]
    )
    script = BROKER["command"][2].replace("/etc/ledgermq/broker.conf", "broker.conf.shipped")
    servers = next(e["value"] for e in BROKER["env"] if e["name"] == "NAMESRV_ADDR")
    env = {"HOSTNAME": f"broker-{number}", "NAMESRV_ADDR": servers}
    env[f"BROKER_{number}_SERVICE_HOST"] = "10.0.0.7"  # by Kubernetes, from the service broker-N
    env["BROKER_LEADER_SERVICE_HOST"] = "10.0.0.9"
    config = started_with(tmp_path, script, **env)
    assert config.group_address == "10.0.0.9:10911"
    assert config.group_address_command == "mqaddress service broker-leader"
    assert config.broker_ip1 == "10.0.0.7"
    for_clients_outside = started_with(tmp_path, script, BROKER_IP="192.168.0.11", **env)
    assert for_clients_outside.broker_ip1 == "192.168.0.11"
    assert not for_clients_outside.has_group_address
    assert config.dleger_peers[config.dleger_self_id] == (f"broker-{number}.broker", 40911)
    assert len(config.dleger_peers) == max(BROKERS["spec"]["replicas"], number + 1)
    assert len(config.namesrv_addr) == named("StatefulSet", "namesrv")["spec"]["replicas"]


def test_endpoints_for_grpc_clients(tmp_path: Path) -> None:
    (tmp_path / "mqproxy").write_text('#!/bin/sh\nexec cp "$2" started.conf\n')
    (tmp_path / "mqproxy").chmod(0o755)
    script = COMPOSE["services"]["proxy"]["command"][2]
    env = {"PATH": f"{tmp_path}:/usr/bin:/bin", "HOST_IP": "192.168.0.11"}
    subprocess.run(["sh", "-c", script], cwd=tmp_path, env=env, check=True)
    config, warnings = read_proxy(tmp_path / "started.conf", {}, {}).checked()
    assert (config.host, config.port, warnings) == ("192.168.0.11", 8081, [])

    (tmp_path / "pod.conf").write_text(named("ConfigMap", "ledgermq")["data"]["proxy.conf"])
    in_pod, warnings = read_proxy(tmp_path / "pod.conf", {}, {}).checked()
    [port] = named("Service", "mqproxy")["spec"]["ports"]
    assert (in_pod.port, warnings) == (port["port"], [])
    for found in (config, in_pod):
        assert found.rocketmq_cluster_name == "RaftCluster"
