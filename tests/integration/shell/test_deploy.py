"""The shipped configuration files and systemd units."""

import configparser
import sys
from pathlib import Path

import pytest

from ledgermq.broker.config.load import load_config, read_config
from ledgermq.namesrv.config import read_config as read_namesrv
from ledgermq.proxy.config import read_config as read_proxy
from tests.unit.shell import sh

CONF = sh.ROOT / "conf"
UNITS = sorted((sh.ROOT / "deploy").glob("*.service"))
MASTERS = ("broker.conf", "single/broker.conf", "2m-noslave/broker-a.properties",
           "2m-noslave/broker-b.properties")  # fmt: skip


# --- configuration files --------------------------------------------------------------------------


@pytest.mark.parametrize("name", MASTERS)
def test_shipped_masters_have_no_group(name: str) -> None:
    config, _ = load_config(CONF / name, {}, {"HOME": "/home"})
    assert not config.enable_dleger_commit_log
    assert config.broker_id == 0
    assert config.broker_role == "ASYNC_MASTER"
    assert config.flush_disk_type == "SYNC_FLUSH"
    assert (config.delete_when, config.file_reserved_hours) == (("04",), 48)
    assert config.broker_cluster_name == "DefaultCluster"
    assert "dleger" not in (CONF / name).read_text().lower()


@pytest.mark.parametrize(
    ("folder", "role"), [("2m-2s-async", "ASYNC_MASTER"), ("2m-2s-sync", "SYNC_MASTER")]
)
def test_shipped_slaves_and_masters_can_share_a_machine(folder: str, role: str) -> None:
    paths = sorted((CONF / folder).iterdir())
    found = [load_config(path, {}, {})[0] for path in paths]
    ports = [p for c in found for p in (c.listen_port - 2, c.listen_port, c.ha_port)]
    assert len(set(ports)) == 3 * len(found) == 12
    assert [(c.broker_name, c.broker_role, c.broker_id) for c in found] == [
        (name, *kind) for name in ("broker-a", "broker-b") for kind in (("SLAVE", 1), (role, 0))
    ]


def test_shipped_masters_can_share_a_machine() -> None:
    both = [load_config(CONF / name, {}, {})[0] for name in MASTERS[2:]]
    ports = [p for c in both for p in (c.listen_port - 2, c.listen_port, c.listen_port + 1)]
    assert len(set(ports)) == 6
    stores = [c.store_path_root_dir for c in both]
    assert not stores[0].is_relative_to(stores[1])
    assert not stores[1].is_relative_to(stores[0])
    assert [c.broker_name for c in both] == ["broker-a", "broker-b"]


@pytest.mark.parametrize("path", sorted(CONF.rglob("broker*.*")), ids=lambda path: path.name)
def test_shipped_files_cause_no_warning(path: Path) -> None:
    reading = read_config(path, {"namesrvAddr": "127.0.0.1:9876"}, {"HOME": "/home"})
    assert [*reading.problems, *reading.warnings] == []


@pytest.mark.parametrize("name", ["single/namesrv.conf", "dledger/namesrv.conf"])
def test_shipped_name_server_files_are_valid(name: str) -> None:
    config, warnings = read_namesrv(CONF / name).checked()
    assert config.listen_port == 9876
    assert not warnings


@pytest.mark.parametrize("folder", ["single", "dledger"])
def test_shipped_proxy_files_fit_the_other_ones(folder: str) -> None:
    config, warnings = read_proxy(CONF / folder / "proxy.conf", {}, {}).checked()
    assert (config.port, config.name_servers, warnings) == (8081, ["127.0.0.1:9876"], [])
    broker = read_config(next((CONF / folder).glob("broker*.conf")), {}, {}).config
    assert config.rocketmq_cluster_name == broker.broker_cluster_name


# --- systemd --------------------------------------------------------------------------------------


def unit(path: Path) -> dict[str, dict[str, str]]:
    """Section -> key -> value; the last value of a repeated key."""
    parser = configparser.RawConfigParser(strict=False, delimiters=("=",), comment_prefixes="#")
    parser.optionxform = str  # type: ignore[assignment,method-assign]
    parser.read_string(path.read_text())
    return {section: dict(parser[section]) for section in parser.sections()}


@pytest.mark.thorough
@pytest.mark.parametrize("path", UNITS, ids=lambda path: path.name)
def test_units_start_existing_programs(path: Path) -> None:
    service = unit(path)["Service"]
    program, *subcommand, option, conf = service["ExecStart"].split()
    assert Path(program).parent == Path("/opt/ledgermq/bin")
    name = Path(program).name
    command = (sys.executable, "-m", name) if subcommand else ("sh", sh.ROOT / "bin" / name)
    shown = sh.run(*command, *subcommand, "-h").stdout
    assert f" {option}," in shown
    assert conf.startswith("/etc/ledgermq/")
    assert conf.endswith(".conf")


@pytest.mark.parametrize("path", UNITS, ids=lambda path: path.name)
def test_units_restart_and_have_restricted_rights(path: Path) -> None:
    sections = unit(path)
    service = sections["Service"]
    assert service["User"] == "ledgermq"
    assert service["Restart"] == "on-failure"
    assert service["KillSignal"] == "SIGTERM"
    assert int(service["TimeoutStopSec"]) >= 20
    assert int(service["LimitNOFILE"]) >= 65536
    assert service["NoNewPrivileges"] == service["ProtectHome"] == "true"
    assert service["ProtectSystem"] == "strict"
    assert service["CapabilityBoundingSet"] == ""
    # systemd removes a private /tmp at each stop, also a store that a file has put there.
    assert "PrivateTmp" not in service
    # The service writes only to the folders that it may write to.
    assert service["WorkingDirectory"] == f"%S/{service['StateDirectory']}"
    text = path.read_text()
    assert f"Environment=JAVA_OPT=-Duser.home=%S/{service['StateDirectory']}\n" in text
    assert f"Environment=ROCKETMQ_LOG_HOME=%L/{service['LogsDirectory']}\n" in text
    assert sections["Install"]["WantedBy"] == "multi-user.target"


def test_units_differ_only_in_program_and_folders() -> None:
    first, *others = (unit(path)["Service"] for path in UNITS)
    for other in others:
        differ = {key for key in other if first.get(key) != other[key]}
        assert differ <= {"ExecStart", "StateDirectory", "LogsDirectory", "WorkingDirectory",
                          "Environment", "TimeoutStopSec", "ExecStartPre"}  # fmt: skip
        # The proxy changes no configuration files, and the dashboard serves no other machine.
        assert set(first) - set(other) <= {"ReadWritePaths", "ExecStartPre"}
    for service in (first, *others):
        if "dashboard" not in str(service["ExecStart"]):
            assert "--check-access" in str(service["ExecStartPre"])
