"""RocketMQ 5.5 with state in RocksDB: refused by name, and the advice of the refusal works."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from ledgermq.broker.standalone.java_features import unreadable_parts
from ledgermq.sync import Admin, Producer, SimpleConsumer
from tests.interop.java_client import mqadmin
from tests.interop.java_peer import RELAXED, JavaLauncher
from tests.support import wait_until
from tests.support.cluster import ROOT, NodeFailedError, PythonLauncher
from tests.support.masters import Masters

pytestmark = [pytest.mark.interop, pytest.mark.timeout(600)]

VERSION = "5.5.0"
WAIT_S = 60
INVISIBLE_S = 45
BODIES = {b"m%d" % n for n in range(5)}
STATE_KEYS = (
    "popConsumerKVServiceEnable",
    "popConsumerKVServiceInit",
    "timerRocksDBEnable",
    "transRocksDBEnable",
)


def java_master(folder: Path, conf: dict[str, str]) -> Masters:
    return Masters(folder, ["broker-a"], extra_conf=RELAXED | conf, launcher=JavaLauncher(VERSION))


def move(java: Masters, *words: str) -> tuple[int, str]:
    argv = [sys.executable, "-m", "ledgermq", "move", *words, "-n", java.name_server]
    done = subprocess.run(
        argv, cwd=ROOT, check=False, capture_output=True, text=True, timeout=2 * WAIT_S
    )
    return done.returncode, done.stdout + done.stderr


def test_pops_in_rocksdb_are_not_lost(jdk: None, tmp_path: Path) -> None:
    with java_master(tmp_path / "java", dict.fromkeys(STATE_KEYS, "true")) as java:
        node, where = java.nodes[0], java.name_server
        with Admin(where, timeout=WAIT_S) as admin:
            admin.create_topic("T", queues=1)
            admin.create_topic("Urgent", attributes={"message.type": "PRIORITY"})
        code, shown = move(java, "look")
        assert code == 0, "state in RocksDB needs care, and does not prevent a migration"
        assert all(key in shown for key in STATE_KEYS), shown
        assert "topics: 2," in shown, "system topics are not counted"
        drain = ("drain", "-b", "broker-a", "--anyway")
        code, shown = move(java, *drain, "--watch")
        assert code == 1
        assert all(f"{key}=false" in shown for key in STATE_KEYS), shown

        with Producer("P", where, timeout=WAIT_S) as producer:
            for body in BODIES:
                producer.send("T", body)
        with SimpleConsumer("G", "T", where, start="earliest", timeout=WAIT_S) as consumer:
            assert {m.body for m in consumer.receive(invisible=INVISIBLE_S)} == BODIES
            assert consumer.receive(timeout=0) == []  # now Java commits the offset
        off = [f"updateBrokerConfig -b {node.address} -k {key} -v false" for key in STATE_KEYS]
        engine, export = (
            f"{c} -b {node.address}" for c in ("switchTimerEngine -e F", "exportPopRecord")
        )
        mqadmin(VERSION, where, tmp_path, engine, off[0], export, *off[1:])
        counted = f"{len(BODIES)} timer messages are not due"
        wait_until(lambda: move(java, *drain)[1].splitlines()[:-1] == [counted], 30, counted)

        java.terminate(node)
        java.launcher = PythonLauncher()
        with pytest.raises(NodeFailedError, match="kvStore: unacknowledged pops"):
            java.restart(node)
        for name in ("kvStore", "rocksdbstore"):
            shutil.rmtree(node.folder / "store" / name)
        java.restart(node)
        again: set[bytes] = set()
        with SimpleConsumer("G", "T", where, timeout=WAIT_S) as consumer:

            def has_all() -> bool:
                again.update(m.body for m in consumer.receive(timeout=1))
                return again == BODIES

            wait_until(has_all, INVISIBLE_S + WAIT_S, "the popped messages")


@pytest.mark.parametrize("setting", ["storeType=defaultRocksDB", "configManagerVersion=v2"])
def test_tables_in_rocksdb_are_found(jdk: None, tmp_path: Path, setting: str) -> None:
    key, _, value = setting.partition("=")
    with java_master(tmp_path, {key: value}) as java:
        assert "a store in RocksDB at broker-a" in move(java, "look")[1]
    assert setting in str(unreadable_parts(java.nodes[0].folder / "store"))
