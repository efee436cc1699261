"""The store's tools and `--bootstrap`, started by root beside a service with a user of its own."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.golden.captured import rebuild
from tests.support import wait_until
from tests.support.disks import fresh_folder
from tests.support.ports import reserve_port

pytestmark = [pytest.mark.slow, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]

SERVICE = 54321  # It has no account, as in many containers.
BIN = Path(sys.executable).parent


class Machine:
    """A group of one node, whose configuration and secret only root can read."""

    def __init__(self, folder: Path) -> None:
        folder.chmod(0o755)
        self.folder, self.conf, self.store = folder, folder / "broker.conf", folder / "data/store"
        self.store.parent.mkdir()
        (folder / "secret").write_text("s" * 32)
        self.conf.write_text(
            f"brokerName=G\nbrokerIP1=127.0.0.1\nlistenPort={reserve_port(-2, 1)}\n"
            f"storePathRootDir={self.store}\nmappedFileSizeCommitLog=65536\n"
            "enableDLegerCommitLog=true\ndLegerGroup=G\ndLegerSelfId=n0\n"
            f"dLegerPeers=n0-127.0.0.1:{reserve_port()}\npeerSecretFile={folder}/secret\n"
            "diskSpaceEnoughFreeBytes=1000000\n"
        )
        for name in "secret", "broker.conf":
            (folder / name).chmod(0o600)

    def run_broker(self, *options: str) -> dict[str, str]:
        """Start and stop the broker; return what /proc has shown of it."""
        output, env = self.folder / "output", os.environ | {"HOME": str(self.folder)}
        with output.open("w") as file:
            words = [BIN / "mqbroker", "-c", self.conf, *options]
            broker = subprocess.Popen(words, stdout=file, stderr=file, env=env)
        try:
            wait_until(lambda: broker.poll() or "boot success" in output.read_text(), 60, "a start")
            assert broker.poll() is None, output.read_text()
            wait_until(lambda: any(self.store.glob("*/data/0*")), 60, "a log file")
            lines = Path(f"/proc/{broker.pid}/status").read_text().splitlines()
        finally:
            broker.terminate()
        assert broker.wait(60) == 0, output.read_text()
        return {key: " ".join(rest.split()) for key, _, rest in (x.partition(":") for x in lines)}

    def mqadmin(self, command: str, *words: str | Path, prefix: tuple[str, ...] = ()) -> str:
        line = [*prefix, BIN / "mqadmin", command, "-c", self.conf, *words]
        done = subprocess.run(line, capture_output=True, text=True, timeout=60, check=False)
        assert done.returncode == 0, done.stderr
        return done.stderr

    def empty_folder(self, name: str, owner: int) -> Path:
        (path := self.folder / name).mkdir(0o700)
        return give(path, owner)


def give(folder: Path, owner: int = SERVICE) -> Path:
    for path in (folder, *folder.rglob("*")):
        os.chown(path, owner, owner)
    return folder


def owners(folder: Path) -> set[int]:
    found = [path.stat() for path in (folder, *folder.rglob("*"))]
    return {number for each in found for number in (each.st_uid, each.st_gid)}


@pytest.fixture
def machine() -> Iterator[Machine]:
    with fresh_folder() as folder:
        yield Machine(folder)


def test_only_a_bootstrap_switches_to_the_owner_of_the_log(machine: Machine) -> None:
    """The switch changes no file's owner.

    After the switch, the broker writes a log file only if that user can write `ROCKETMQ_LOG_HOME`;
    otherwise it prints its warnings.
    """
    machine.run_broker()
    give(machine.store)
    (notes := machine.store / "dledger-n0/notes").touch(0o600)
    machine.folder.chmod(0o700)
    status = machine.run_broker("--bootstrap")
    assert set(status["Uid"].split()) == set(status["Gid"].split()) == {str(SERVICE)}
    assert (status["Groups"], int(status["CapPrm"], 16).bit_count()) == ("", 1)
    notes.unlink()
    assert owners(machine.store) == {SERVICE}
    assert machine.run_broker()["Uid"] == "0 0 0 0"


def test_the_store_of_a_containers_root_stays_usable(machine: Machine) -> None:
    """A command stays root if the owner cannot write a store that root's broker has used."""
    give(machine.store.parent)
    machine.run_broker()
    assert machine.run_broker("--bootstrap")["Uid"] == "0 0 0 0"
    assert owners(machine.store) == {0}
    machine.mqadmin("backupStore", "-d", machine.folder / "backup")
    shutil.rmtree(machine.store)
    machine.mqadmin("restoreStore", "-d", machine.folder / "backup")
    machine.run_broker()  # Now the log files are the volume owner's, and later files are root's.
    machine.run_broker("--bootstrap")
    machine.mqadmin("backupStore", "-d", machine.empty_folder("again", SERVICE), "--keep", "1")


def test_copies_are_the_owners_unless_only_root_can_write_their_folder(machine: Machine) -> None:
    """`backupStore` and `exportStore` keep only the owner's rights.

    They stay root, with a warning, if the owner cannot write the output folder or read the store.
    """
    machine.run_broker()
    give(machine.store.parent)
    own, closed = machine.empty_folder("own", SERVICE), machine.empty_folder("closed", 0)
    for folder in own, closed:
        said = machine.mqadmin("backupStore", "-d", folder, "--keep", "1")
        assert (f"{SERVICE} lacks access to {folder}" in said) == (folder == closed)
        machine.mqadmin("backupStore", "-d", folder / "monday")
        machine.mqadmin("exportStore", "-d", folder / "java")
    assert (owners(own), owners(closed), owners(machine.store)) == ({SERVICE}, {0}, {SERVICE})
    shutil.rmtree(machine.store)
    machine.mqadmin("restoreStore", "-d", closed / "monday", "--fence-old")
    assert owners(machine.store) == {SERVICE}


def test_an_import_reads_a_store_of_root(machine: Machine) -> None:
    rebuild("dledger-4.9.5/clean", java := machine.empty_folder("java", 0) / "store")
    (java / "lock").touch(0o600)
    give(machine.store.parent)
    machine.mqadmin("importStore", "-d", java)
    assert owners(machine.store) == {SERVICE}


@pytest.mark.skipif(not shutil.which("setpriv"), reason="needs setpriv")
@pytest.mark.parametrize(("dropped", "owner"), [("dac_read_search", SERVICE), ("setuid", 0)])
def test_a_restore_in_a_container_with_fewer_capabilities(
    machine: Machine, dropped: str, owner: int
) -> None:
    """A restore still reads root's keys and backups after the switch.

    It keeps `CAP_DAC_READ_SEARCH`, or `CAP_DAC_OVERRIDE` in a container without it. It stays root
    in a container that forbids the switch.
    """
    machine.run_broker()
    machine.mqadmin("backupStore", "-d", backup := machine.empty_folder("closed", 0) / "monday")
    shutil.rmtree(machine.store)
    give(machine.store.parent)
    machine.mqadmin("restoreStore", "-d", backup, prefix=("setpriv", f"--bounding-set=-{dropped}"))
    assert owners(machine.store) == {owner}
