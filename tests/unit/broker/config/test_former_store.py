"""A node of a shipped file, whose store is still in /tmp/rmqstore."""

import os
import subprocess
from pathlib import Path

import pytest

from ledgermq.base.config import store_folders
from ledgermq.broker.config.load import read_config
from ledgermq.broker.config.machine import ThisMachine, check_machine
from tests.unit.shell import sh

SHIPPED = sh.ROOT / "conf" / "dledger"


@pytest.fixture(autouse=True)
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "my home"))
    monkeypatch.setattr(store_folders, "FORMER_FOLDER", tmp_path / "former")
    (log := tmp_path / "former/node00/dledger-n0").mkdir(parents=True)
    for name in "identity.json", "lock":
        (log / name).touch()


def problems(file: Path) -> list[str]:
    reading = read_config(file, {}, {})
    return check_machine(reading.config, reading.place, ThisMachine()).problems


def test_the_node_starts_after_the_command_in_its_error() -> None:
    [problem] = problems(SHIPPED / "broker-n0.conf")
    subprocess.run(["sh", "-c", problem.split("move it: ")[1]], check=True)
    assert (Path.home() / "rmqstore/node00/dledger-n0/identity.json").exists()
    assert not problems(SHIPPED / "broker-n0.conf")


def test_a_node_of_a_local_cluster_does_not_start_empty_either() -> None:
    (written := Path.home() / "rmqstore/conf/n0.conf").parent.mkdir(parents=True)
    written.write_text((SHIPPED / "broker-n0.conf").read_text())
    [problem] = problems(written)
    assert "has no store, but this node has one in" in problem


def test_other_nodes_and_users_start(monkeypatch: pytest.MonkeyPatch) -> None:
    assert not problems(SHIPPED / "broker-n1.conf")
    other_user = os.geteuid() + 1
    monkeypatch.setattr(os, "geteuid", lambda: other_user)
    assert not problems(SHIPPED / "broker-n0.conf")
