"""deploy/container: the Compose file fits its schema, and its brokers form a group."""

import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from ledgermq.broker.config.load import BrokerConfig, read_config
from ledgermq.proxy.config import read_config as read_proxy

FOLDER = Path(__file__).resolve().parents[3] / "deploy" / "container"
COMPOSE = yaml.safe_load((FOLDER / "compose.yaml").read_text())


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
    subprocess.run([sys.executable, *words, *FOLDER.glob("compose*.yaml")], check=True)


@pytest.mark.parametrize("name", ["n0", "n1", "n2"])
def test_broker_of_the_compose_file(tmp_path: Path, name: str) -> None:
    service = COMPOSE["services"][name]
    script = service["command"][2].replace("$$", "$")
    config = started_with(tmp_path, script, **service["environment"])
    assert config.dleger_self_id == name
    assert f"sockets:{config.group_address_socket_dir}" in service["volumes"]
    ports = [port - less for port in (config.listen_port, config.group_place[1]) for less in (0, 2)]
    published = COMPOSE["services"]["network"]["ports"] + service["ports"]
    assert {f"${{HOST_IP:-127.0.0.1}}:{port}:{port}" for port in ports} <= set(published)
    hosts = service["environment"]["LEDGERMQ_LOOPBACK_HOSTS"].split()
    assert {f"{name}.:{config.listen_port}", f"{name}.:{config.raft_address[1]}"} <= set(hosts)


def test_no_service_needs_another_container_or_lacks_a_health_check() -> None:
    """Docker restarts containers in any order, and `up --wait` of Compose 2 needs the checks."""
    for file in FOLDER.glob("compose*.yaml"):
        for service in yaml.safe_load(file.read_text())["services"].values():
            assert service.get("network_mode") in {None, "host"}
            assert "disable" not in service.get("healthcheck", {})


def test_endpoints_for_grpc_clients(tmp_path: Path) -> None:
    (tmp_path / "mqproxy").write_text('#!/bin/sh\nexec cp "$2" started.conf\n')
    (tmp_path / "mqproxy").chmod(0o755)
    script = COMPOSE["services"]["proxy"]["command"][2]
    env = {"PATH": f"{tmp_path}:/usr/bin:/bin", "PROXY_PORT": "9081"}
    subprocess.run(["sh", "-c", script], cwd=tmp_path, env=env, check=True)
    config, warnings = read_proxy(tmp_path / "started.conf", {}, {}).checked()
    assert (config.port, warnings) == (9081, [])
    assert config.rocketmq_cluster_name == "RaftCluster"


@pytest.mark.thorough
@pytest.mark.parametrize("address", ["", "192.0.2.7:80"])
def test_relay_advertises_the_published_address(tmp_path: Path, address: str) -> None:
    services = yaml.safe_load((FOLDER / "compose.relay.yaml").read_text())["services"]
    vip = yaml.safe_load((FOLDER / "compose.relay-vip.yaml").read_text())["services"]
    ports = [[port[-5:-1] for port in one["relay"]["ports"]] for one in (services, vip)]
    assert ports == [["8090"], ["8088"]]
    script = services["relay"]["command"][2].replace("$$", "$").rstrip()
    env = {"PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin", "RELAY_ADDRESS": address}
    printed = subprocess.check_output(
        ["sh", "-c", f"{script} -p"], cwd=tmp_path, env=env, text=True
    )
    expected = {"remotingListenPort=8090", f"remotingAccessAddr={address or '127.0.0.1'}"}
    assert expected | {"enableGrpc=false"} <= set(printed.split())
