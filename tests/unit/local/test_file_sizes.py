"""The sizes of a new broker group's files, and how a local cluster keeps them."""

import shutil
from dataclasses import replace
from types import SimpleNamespace

import pytest

from ledgermq.base.file_sizes import FILE_KEYS, file_settings, fitting_file_bytes
from ledgermq.broker.config.load import BrokerConfig, read_config
from ledgermq.local.cluster.cluster import Cluster
from ledgermq.local.cluster.removal import remove_files
from ledgermq.local.cluster.settings import from_environment

MIB = 1 << 20


@pytest.mark.parametrize(
    ("disk_mib", "message", "mib"),
    [
        (4096, None, 1024),
        (4095, None, 256),
        (1024, None, 128),
        (64, None, 8),
        (20, None, 5),
        (0, "wrong", 5),
        (20, "65536", 2),
        (64, 15 * MIB, 16),
    ],
)
def test_the_size_for_a_disk_is_the_same_in_every_release(disk_mib, message, mib) -> None:
    assert fitting_file_bytes(disk_mib * MIB, message) == mib * MIB


def test_only_very_small_log_files_get_smaller_queue_and_index_files() -> None:
    assert [len(file_settings(mib * MIB)) for mib in (1024, 128, 64)] == [0, 1, 4]
    assert list(file_settings(8 * MIB).values()) == ["8388608", "2000000", "312500", "1250000"]


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Writes the files of a start on a disk of some size; returns each broker's configuration."""

    def configs(disk_mib: int, deployment: str = "dledger", extra: str = "") -> list[BrokerConfig]:
        use = SimpleNamespace(used=0, free=disk_mib * MIB)
        monkeypatch.setattr(shutil, "disk_usage", lambda _path: use)
        settings = from_environment({"STORE_ROOT": str(tmp_path / "c")}).with_deployment(deployment)
        cluster, found = Cluster(replace(settings, extra_conf=extra)), []
        with cluster.locked():
            for node in cluster.brokers:
                cluster._write_conf(node)
                (node.store / "config").mkdir(parents=True, exist_ok=True)
                reading = read_config(node.conf, {}, {})
                assert (reading.problems, reading.warnings) == ([], [])
                found.append(reading.config)
        return found

    return configs


def mibs(configs: list[BrokerConfig]) -> list[int]:
    return [config.mapped_file_size_commit_log // MIB for config in configs]


def test_a_group_keeps_the_files_for_its_share_of_the_first_disk(start, tmp_path) -> None:
    assert mibs(start(192)) == [8] * 3
    shutil.rmtree(tmp_path / "c/node00")
    again = start(1 << 20, "two-groups", f"{FILE_KEYS[2]}=7")
    assert mibs(again) == [8] * 3 + [1024] * 3
    assert (again[0].max_hash_slot_num, again[0].max_index_num) == (7, 1_250_000)
    remove_files(from_environment({"STORE_ROOT": str(tmp_path / "c")}))
    assert not list(tmp_path.rglob("*.sizes"))


def test_a_group_with_the_default_keeps_it_on_a_small_disk(start) -> None:
    assert mibs(start(1 << 20)) == mibs(start(192)) == [1024] * 3


def test_a_later_slave_gets_the_size_of_its_master(start) -> None:
    assert mibs(start(2048, "single")) == [256]
    assert mibs(start(2048, "2m-2s-sync")) == [256, 64, 256, 64]


@pytest.mark.parametrize(
    ("extra", "mib"),
    [
        ("mappedFileSizeCommitLog=33554432", 32),
        ("maxMessageSize=10485760", 11),
        ("storePathDLedgerCommitLog=/elsewhere", 1024),
    ],
)
def test_the_lines_of_the_user_count(start, extra: str, mib: int) -> None:
    assert mibs(start(192, extra=extra)) == [mib] * 3
