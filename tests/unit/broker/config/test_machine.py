"""Checks of a configuration against a machine: folders, addresses, ports, other brokers."""

import errno
import os
import socket
from pathlib import Path

import pytest

from ledgermq.base.errors import CallerError
from ledgermq.broker.config.machine import (
    Findings,
    ThisMachine,
    check_in_use,
    check_machine,
    replace_marker_folders,
)
from ledgermq.dledger.disk import OsDisk
from tests.golden.captured import rebuild
from tests.support.ports import reserve_port

from .config_files import GROUP, read_standalone, short


class Machine:
    """A machine with the address 10.0.0.7, and with the used ports and locks that a test sets."""

    def __init__(self) -> None:
        self.taken: dict[int, str] = {}
        self.asked: set[tuple[str, int]] = set()
        self.locked: set[Path] = set()

    def has_address(self, ip: str) -> bool:
        return ip in {"10.0.0.7", "127.0.0.1", "0.0.0.0"}

    def is_elsewhere(self, host: str) -> bool:
        return host.startswith("10.") and not self.has_address(host)

    def port_trouble(self, ip: str, port: int) -> str:
        self.asked.add((ip, port))
        return self.taken.get(port, "")

    def is_locked(self, path: Path) -> bool:
        return path in self.locked


@pytest.fixture
def machine() -> Machine:
    return Machine()


@pytest.fixture
def root(tmp_path: Path) -> Path:
    folder = tmp_path / "store"
    folder.mkdir()
    return folder


def check(tmp_path: Path, machine: Machine, text: str = "") -> Findings:
    """Check a standalone broker's file with `text` in it and the root folder <test>/store."""
    reading = read_standalone(tmp_path, f"storePathRootDir={tmp_path}/store\n{text}")
    assert reading.problems == []
    found = check_machine(reading.config, reading.place, machine)
    return Findings(short(tmp_path, found.problems), short(tmp_path, found.warnings))


def group_text() -> str:
    return "".join(f"{k}={v}\n" for k, v in GROUP.items())


def test_accepts_a_standalone_broker(tmp_path: Path, machine: Machine, root: Path) -> None:
    assert check(tmp_path, machine) == ([], [])
    (root / "abort").touch()
    (root / "checkpoint").touch()
    (root / "commitlog").mkdir()
    assert check(tmp_path, machine, "brokerIP1=127.0.0.1") == ([], [])
    assert check(tmp_path, machine, f"storePathCommitLog={tmp_path}/elsewhere") == ([], [])


# --- folders in place of marker files ---------------------------------------------------------


@pytest.mark.parametrize(
    ("key", "name"), [("storeCheckpoint", "checkpoint"), ("abortFile", "abort")]
)
def test_empty_folder_warns_and_is_removed(
    tmp_path: Path, machine: Machine, root: Path, key: str, name: str
) -> None:
    (root / name).mkdir()
    [warning] = check(tmp_path, machine, f"{key}={root}/{name}").warnings
    assert f"{key} is store/{name}, which must be a file" in warning
    [by_default] = check(tmp_path, machine).warnings
    assert by_default.startswith(f"configuration: {key} is ")
    config = read_standalone(tmp_path, f"storePathRootDir={root}").config
    [replaced] = replace_marker_folders(config)
    assert f"{root}/{name}" in replaced
    assert not (root / name).exists()
    assert replace_marker_folders(config) == []


def test_folder_with_content_is_refused_and_kept(
    tmp_path: Path, machine: Machine, root: Path
) -> None:
    (root / "abort" / "mine").mkdir(parents=True)
    [problem] = check(tmp_path, machine).problems
    assert "abortFile is store/abort, which must be a file" in problem
    config = read_standalone(tmp_path, f"storePathRootDir={root}").config
    with pytest.raises(CallerError, match="abortFile"):
        replace_marker_folders(config)
    assert (root / "abort" / "mine").exists()


def test_group_node_keeps_a_folder_named_checkpoint(tmp_path: Path, root: Path) -> None:
    for name in ("checkpoint", "abort"):
        (root / name).mkdir()
    config = read_standalone(tmp_path, f"storePathRootDir={root}\n{group_text()}").config
    assert len(replace_marker_folders(config)) == 1
    assert (root / "checkpoint").exists()


# --- folders ----------------------------------------------------------------------------------


def test_refuses_a_file_in_place_of_the_root_folder(tmp_path: Path, machine: Machine) -> None:
    (tmp_path / "store").write_text("")
    [problem] = check(tmp_path, machine).problems
    assert problem.startswith("broker.conf:1: storePathRootDir is store, ")
    assert "Not a directory" in problem


def test_refuses_a_folder_without_write_permission(
    tmp_path: Path, machine: Machine, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = tmp_path / "other"
    other.mkdir()
    monkeypatch.setattr(os, "access", lambda path, _mode: path != other)
    [problem] = check(tmp_path, machine, f"storePathIndex={other}/a/b").problems
    assert problem.startswith("broker.conf:2: storePathIndex is other/a/b, ")
    assert "other: Permission denied" in problem


@pytest.mark.parametrize("lock", ["lock", "dledger-n0/lock"])
def test_log_in_the_store_of_another_broker(
    tmp_path: Path, machine: Machine, root: Path, lock: str
) -> None:
    other = tmp_path / "b"
    (other / "config").mkdir(parents=True)
    (other / lock).parent.mkdir(exist_ok=True)
    (other / lock).touch()
    line = f"storePathCommitLog={other}/commitlog"
    [warning] = check(tmp_path, machine, line).warnings
    assert "storePathCommitLog is b/commitlog, in the store " in warning
    machine.locked = {other / lock}
    [problem] = check(tmp_path, machine, line).problems
    assert "which is running" in problem


def test_store_of_the_other_kind_of_broker(tmp_path: Path, machine: Machine, root: Path) -> None:
    (root / "dledger-n0").mkdir()
    [problem] = check(tmp_path, machine).problems
    assert "holds the store of a group's node, n0" in problem
    (root / "commitlog").mkdir()
    assert check(tmp_path, machine, group_text()) == ([], [])
    (root / "commitlog" / ("0" * 20)).touch()
    [warning] = check(tmp_path, machine, group_text()).warnings
    assert "a group's node does not read its messages" in warning


def test_refuses_the_store_of_a_java_group(tmp_path: Path, machine: Machine, root: Path) -> None:
    """Otherwise its messages are not read, and its topics and offsets are overwritten."""
    rebuild("dledger-4.9.5/clean", root)
    text = group_text().replace("dLegerSelfId=n0", "dLegerSelfId=n1")
    [problem] = check(tmp_path, machine, text).problems
    assert "dledger-n1 holds the log of a Java broker's group" in problem
    # A node of ours has used the folder since.
    (root / "dledger-n1" / "identity.json").touch()
    assert check(tmp_path, machine, text).problems == []


# --- address and ports ------------------------------------------------------------------------


def test_broker_ip1_of_another_machine_warns(tmp_path: Path, machine: Machine) -> None:
    [warning] = check(tmp_path, machine, "brokerIP1=10.0.0.8").warnings
    assert "brokerIP1 is 10.0.0.8, no address of this machine" in warning
    assert check(tmp_path, machine, "brokerIP1=10.0.0.7").warnings == []


def test_refuses_a_bind_address_of_another_machine(tmp_path: Path, machine: Machine) -> None:
    assert check(tmp_path, machine, "bindAddress=10.0.0.7") == ([], [])
    [problem] = check(tmp_path, machine, "bindAddress=10.0.0.8").problems
    assert "bindAddress is 10.0.0.8, no address of this machine" in problem


def test_checks_ports_on_the_addresses_that_the_broker_uses(
    tmp_path: Path, machine: Machine
) -> None:
    reading = read_standalone(tmp_path, "listenPort=20911\nbindAddress=10.0.0.7\n" + group_text())
    assert check_in_use(reading.config, reading.place, machine) == ([], [])
    assert machine.asked == {("10.0.0.7", 20911), ("10.0.0.7", 20909), ("127.0.0.1", 40911)}


def test_reports_ports_in_use(tmp_path: Path, machine: Machine) -> None:
    reading = read_standalone(tmp_path, "listenPort=20911\n" + group_text())
    machine.taken = {20909: "taken by pid 7", 20922: "taken", 40911: "Permission denied"}
    vip, raft = check_in_use(reading.config, reading.place, machine).problems
    assert "listenPort - 2 (VIP) is 20909" in vip
    assert "taken by pid 7" in vip
    assert "write listenPort=20931" in vip, "20922 is taken, too"
    assert "dLegerSelfId in dLegerPeers is 40911" in raft
    assert "Permission denied" in raft


def test_a_master_without_the_port_of_slaves_is_warned(tmp_path: Path, machine: Machine) -> None:
    reading = read_standalone(tmp_path, "listenPort=20911\nhaListenPort=20999")
    machine.taken = {20999: "taken by pid 7"}
    problems, [warning] = check_in_use(reading.config, reading.place, machine)
    assert problems == []
    assert "haListenPort is 20999, " in warning
    assert "taken by pid 7" in warning


@pytest.mark.parametrize("group", [False, True])
def test_reports_a_store_in_use(
    tmp_path: Path, machine: Machine, root: Path, *, group: bool
) -> None:
    text = f"storePathRootDir={root}\n" + (group_text() if group else "")
    reading = read_standalone(tmp_path, text)
    machine.locked = {root / "dledger-n0/lock" if group else root / "lock"}
    [problem] = check_in_use(reading.config, reading.place, machine).problems
    assert "storePathRootDir is " in problem
    assert "is in use by" in problem


def test_reports_what_two_slaves_share(tmp_path: Path, machine: Machine) -> None:
    """As with the files of a guide, whose slaves have the same paths, but no storePathRootDir."""
    shared = tmp_path / "shared"
    text = (
        "brokerName=b (or c)\nbrokerId=1\nbrokerRole=SLAVE\n"
        f"storePathCommitLog={shared}/log\nstoreCheckpoint={shared}/checkpoint\n"
    )
    reading = read_standalone(tmp_path, text)
    config = reading.config
    machine.locked = {config.store_path_root_dir / "lock", config.commit_log_dir}
    root, others = check_in_use(config, reading.place, machine).problems
    assert f"{config.store_path_root_dir}, the default, and is in use" in root
    assert root.endswith(f"storePathRootDir={config.store_path_root_dir}-b-1")
    assert f"{shared} is in use" in others
    assert "Remove storePathCommitLog, storeCheckpoint" in others


# --- this machine -----------------------------------------------------------------------------


def test_this_machine_knows_its_addresses() -> None:
    here = ThisMachine()
    assert here.has_address("127.0.0.1")
    assert here.has_address("0.0.0.0")
    assert not here.has_address("203.0.113.7")


def test_machine_without_ipv6_has_no_ipv6_address(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> socket.socket:
        raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")

    monkeypatch.setattr(socket, "socket", refuse)
    assert not ThisMachine().has_address("::1")


def test_detects_a_port_in_use() -> None:
    here, port = ThisMachine(), reserve_port()
    with socket.create_server(("127.0.0.1", port)):
        trouble = f"{os.strerror(errno.EADDRINUSE)} by pid {os.getpid()} ("
        assert here.port_trouble("127.0.0.1", port).startswith(trouble)
        assert here.port_trouble("0.0.0.0", port).startswith(trouble)
        if here.has_address("127.0.0.2"):  # not on macOS
            assert here.port_trouble("127.0.0.2", port) == ""
    assert here.port_trouble("0.0.0.0", port) == ""


def test_detects_a_lock_and_does_not_keep_it(tmp_path: Path) -> None:
    here = ThisMachine()
    lock = tmp_path / "lock"
    assert not here.is_locked(lock)
    assert not lock.exists(), "the check creates no file"
    disk = OsDisk()
    holder = disk.lock(lock)
    assert here.is_locked(lock)
    disk.close(holder)
    assert not here.is_locked(lock)
    disk.close(disk.lock(lock))
