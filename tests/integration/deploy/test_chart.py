"""The parts of the Helm chart that need no helm; tests/drill/kubernetes has the rest."""

import json
import runpy
import subprocess
import sys
from pathlib import Path

import jsonschema
import pytest
import yaml

from ledgermq import __version__
from ledgermq.base.config.values import Secret
from ledgermq.broker.config.load import BrokerConfig, read_config
from ledgermq.remoting.acl.credentials import Credentials

ROOT = Path(__file__).resolve().parents[3]
CHART = ROOT / "deploy/helm/ledgermq"
POD = {
    "NAMESRV_ADDR": "namesrv-0.namesrv:9876",
    "SETTING_enableDLegerCommitLog": "true",
    "SETTING_dLegerGroup": "RaftNode01",
    "SETTING_listenPort": "10921",
    "INITIAL_REPLICAS": "3",
    "POD_NAME": "broker-g1-1",
    "LEADER_SERVICE": "broker-g1-leader",
    "BROKER_G1_1_SERVICE_HOST": "10.0.0.7",
    "BROKER_G1_LEADER_SERVICE_HOST": "10.0.0.9",
}


def start(folder: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run start.py with an `mqbroker` that only prints its arguments."""
    (folder / "mqbroker").write_text('#!/bin/sh\necho "$@"\n')
    (folder / "mqbroker").chmod(0o755)
    words = [sys.executable, "-S", CHART / "files/start.py", "mqbroker", "broker.conf"]
    env = POD | variables | {"PATH": str(folder)}
    return subprocess.run(words, cwd=folder, env=env, capture_output=True, text=True, check=False)


def started(folder: Path, **variables: str) -> BrokerConfig:
    assert start(folder, **variables).stdout == "-c broker.conf\n"
    reading = read_config(folder / "broker.conf", {}, POD)
    assert (reading.problems, reading.warnings) == ([], [])
    return reading.config


def test_values_fit_their_schema_and_the_version_is_the_packages() -> None:
    schema = json.loads((CHART / "values.schema.json").read_text())
    jsonschema.validate(yaml.safe_load((CHART / "values.yaml").read_text()), schema)
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == __version__


def test_broker_knows_itself_its_peers_and_its_addresses(tmp_path: Path) -> None:
    config = started(tmp_path)
    assert (config.dleger_self_id, config.broker_ip1) == ("n1", "10.0.0.7")
    assert config.dleger_peers == {f"n{n}": (f"broker-g1-{n}.broker-g1", 40911) for n in range(3)}
    assert config.group_address == "10.0.0.9:10921"
    assert config.group_address_command == "mqaddress service broker-g1-leader"


def test_added_node_lists_itself_too(tmp_path: Path) -> None:
    config = started(tmp_path, POD_NAME="broker-g1-4", BROKER_G1_4_SERVICE_HOST="10.0.0.8")
    assert list(config.dleger_peers) == ["n0", "n1", "n2", "n4"]


def test_ipv6_services(tmp_path: Path) -> None:
    services = {"BROKER_G1_1_SERVICE_HOST": "fd00::7", "BROKER_G1_LEADER_SERVICE_HOST": "fd00::9"}
    config = started(tmp_path, **services)
    assert (config.broker_ip1, config.group_address) == ("fd00::7", "[fd00::9]:10921")


def test_clients_outside_get_the_machine_and_no_group_address(tmp_path: Path) -> None:
    config = started(tmp_path, BROKER_IP="192.168.0.11")
    assert (config.broker_ip1, config.has_group_address) == ("192.168.0.11", False)


def test_values_of_secrets_stay_text(tmp_path: Path) -> None:
    secret = 'a "b" \\n $(c) ä  # default'
    archive = {"Bucket": "mq", "AccessKey": "mq", "SecretKey": "a\\b\nlistenPort=1\n"}
    settings = {f"SETTING_objectStore{key}": value for key, value in archive.items()}
    config = started(tmp_path, SERVER_PASSWORD=secret, **settings)
    assert config.inner_client_authentication_credentials == Credentials("ledgermq-servers", secret)
    assert config.object_store_secret_key == Secret("a\\b\nlistenPort=1")
    assert (tmp_path / "broker.conf").stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    ("variables", "error"),
    [
        ({"POD_NAME": "broker-g1-2"}, "the Service broker-g1-2 did not exist"),
        ({"SERVER_PASSWORD": "from a file\n"}, "the key serverPassword of the Secret"),
    ],
)
def test_errors_name_the_cause(tmp_path: Path, variables: dict[str, str], error: str) -> None:
    done = start(tmp_path, **variables)
    assert (done.returncode, done.stdout) == (1, "")
    assert error in done.stderr


UPDATE = runpy.run_path(str(CHART / "files/update.py"))
# (running, ready, available): stopped, unready, ready for a short time, available.
STATES = {"s": (0, 0, 0), "u": (1, 0, 0), "r": (1, 1, 0), "a": (1, 1, 1)}


def next_step(states: str, *, may_pause: bool = False) -> str:
    """Plan for pods 0, 1, … with these states; capital letters are current pods."""
    pods = [UPDATE["Pod"](str(n), s.islower(), *STATES[s.lower()]) for n, s in enumerate(states)]
    found = UPDATE["plan"](pods, may_pause=may_pause)
    return found if isinstance(found, str) else found.name


@pytest.mark.parametrize(
    ("states", "step"),
    [
        ("aaa", "2"),
        ("aaA", "1"),
        ("AAA", "all pods are current and ready"),
        ("AUA", "waiting for 1"),
        ("aaR", "1 is next; waiting for 2"),
        ("Saa", "2 is next; waiting for 0"),
        ("aaaaS", "3 is next; waiting for 4"),
        # The update may repair these.
        ("saa", "0"),
        ("uaa", "0"),
        ("ssS", "1"),
        ("uuaaa", "1"),
        # An unready pod may still vote.
        ("Sua", "1 is next; waiting for 0"),
        ("uuu", "2 is next; waiting for 0, 1"),
        ("a", "0"),
        ("aa", "a group of two pauses while a node restarts. To accept that, delete 1"),
    ],
)
def test_update_keeps_the_majority(states: str, step: str) -> None:
    assert next_step(states) == step


def test_group_of_two_without_a_budget_is_updated() -> None:
    assert next_step("aa", may_pause=True) == "1"


@pytest.mark.parametrize(
    ("stored", "variables", "mib"),
    [
        (None, {"FIRST_VOLUME_SIZE": "2Gi"}, 256),
        (None, {"FIRST_VOLUME_SIZE": "0.1G"}, 16),
        (None, {"FIRST_VOLUME_SIZE": "4Gi"}, 1024),
        (None, {"FIRST_VOLUME_SIZE": "2Gi", "SETTING_mapedFileSizeCommitLog": "8388608"}, 8),
        (1024, {"FIRST_VOLUME_SIZE": "2Gi"}, 1024),
        (256, {}, 256),
    ],
)
def test_only_an_empty_volume_gets_files_that_fit(tmp_path: Path, stored, variables, mib) -> None:
    if stored:
        (tmp_path / "dledger-n1").mkdir()
        identity = json.dumps({"segmentBytes": stored << 20})
        (tmp_path / "dledger-n1/identity.json").write_text(identity)
    variables |= {"SETTING_storePathRootDir": str(tmp_path)}
    config = started(tmp_path, PYTHONPATH=str(ROOT), **variables)
    assert config.mapped_file_size_commit_log == mib << 20
    if stored:  # also with an image that lacks the function
        assert started(tmp_path, **variables).mapped_file_size_commit_log == mib << 20


def test_an_older_image_guesses_no_size_for_a_small_volume(tmp_path: Path) -> None:
    assert "set mappedFileSizeCommitLog" in start(tmp_path, FIRST_VOLUME_SIZE="2Gi").stderr
