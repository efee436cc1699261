"""Who may reach a broker's Raft port, and read its files."""

import stat

import pytest

from ledgermq.base import private_files
from ledgermq.broker.config import fields, machine
from ledgermq.broker.config.access import close_store
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.config.load import read_config
from ledgermq.process import log_file

from .test_machine import Machine

GROUP = "enableDLegerCommitLog=true\ndLegerGroup=G\ndLegerSelfId=n0\n"
PEERS = f"{GROUP}dLegerPeers=n0-10.0.0.7:1;n1-10.0.0.8:1;n2-10.0.0.9:1\n"
INNER = 'innerClientAuthenticationCredentials={"accessKey":"servers","secretKey":"of-servers"}\n'


def read(folder, text):
    (folder / "broker.conf").write_text(f"storePathRootDir={folder}/store\n{text}")
    return read_config(folder / "broker.conf", {}, {}, local_ip=lambda: "10.0.0.7")


def check(folder, text):
    reading = read(folder, text)
    return machine.check_machine(reading.config, reading.place, Machine())


def mode(path):
    return stat.S_IMODE(path.stat().st_mode)


@pytest.mark.parametrize(
    ("text", "named"),
    [
        (PEERS, "broker.conf:5: dLegerPeers names 10.0.0.8"),
        ("namesrvAddr=10.0.0.7:1;10.0.0.9:1\n", "broker.conf:2: namesrvAddr names 10.0.0.9"),
        ("namesrvAddr=http://10.0.0.9:1/a\n", "addressServerUrl names 10.0.0.9"),
    ],
)
def test_a_closed_broker_refuses_a_file_with_other_machines(tmp_path, text, named):
    """A broker whose name servers or peers are elsewhere does not start closed."""
    [problem] = check(tmp_path, text).problems
    assert named in problem
    assert "bindAddress=0.0.0.0" in problem
    for line in ("bindAddress=0.0.0.0\n", f"authenticationEnabled=true\n{INNER}"):
        assert check(tmp_path, text + line).problems == []


def test_a_group_at_this_machines_own_address_needs_no_line(tmp_path):
    text = f"{GROUP}dLegerPeers=n0-10.0.0.7:1;n1-10.0.0.7:2;n2-10.0.0.7:3\nnamesrvAddr=10.0.0.7:4\n"
    assert check(tmp_path, text).problems == []


@pytest.mark.parametrize(
    ("own", "bound", "listens"),
    [
        ("10.0.0.7", "10.0.0.7", "10.0.0.7"),
        ("mq0", "10.0.0.7", "10.0.0.7"),
        ("10.0.0.7", "10.0.1.7", "0.0.0.0"),
        ("10.0.0.7", "127.0.0.1", "0.0.0.0"),
        ("10.0.0.7", "", "0.0.0.0"),
    ],
)
def test_the_raft_port_follows_its_own_bind_address(monkeypatch, own, bound, listens):
    monkeypatch.setattr(fields, "ips_of", lambda host: {"10.0.0.7" if host == "mq0" else host})
    peers = {"n0": (own, 1), "n1": ("10.0.0.8", 1)}
    config = BrokerConfig(dleger_peers=peers, dleger_self_id="n0", bind_address=bound)
    assert config.raft_bind_address == listens


def test_a_store_and_its_parts_elsewhere_are_closed_but_not_to_the_group(tmp_path):
    root, log = tmp_path / "store", tmp_path / "disk/log"
    for folder in (root, log):
        folder.mkdir(parents=True)
        folder.chmod(0o2775)
    log.parent.chmod(0o755)
    close_store(BrokerConfig(store_path_root_dir=root, store_path_commit_log=log))
    assert (mode(root), mode(log), mode(log.parent)) == (0o2770, 0o2770, 0o755)


@pytest.mark.parametrize("rights", [0o1777, 0o755])
def test_a_folder_that_others_need_stays_open(tmp_path, monkeypatch, rights):
    """In `/tmp`, a home folder or above one, a broker closes only its own folders."""
    tmp_path.chmod(rights)
    if rights == 0o755:
        monkeypatch.setenv("HOME", str(tmp_path / "anna"))
    close_store(BrokerConfig(store_path_root_dir=tmp_path))
    assert mode(tmp_path) == rights
    closed = {path.name for path in tmp_path.iterdir() if not mode(path) & 0o007}
    assert closed == {"commitlog", "config", "consumequeue", "index"}


def test_a_folder_that_cannot_be_closed_is_a_warning(tmp_path, monkeypatch, caplog):
    def refuse(*_):
        raise PermissionError(1, "Operation not permitted")

    tmp_path.chmod(0o755)
    monkeypatch.setattr(type(tmp_path), "chmod", refuse)
    private_files.close_folder(tmp_path)
    assert f"other users may read {tmp_path}: Operation not permitted" in caplog.text


def test_log_files_are_closed_and_their_folder_is_not(tmp_path):
    """The folder of the log files stays open, because it may be `/var/log`."""
    tmp_path.chmod(0o755)
    for name in ("broker.log.1", "other.log"):
        (tmp_path / name).touch()
        (tmp_path / name).chmod(0o644)
    log_file.LogFile(tmp_path / "broker.log").close()
    assert [path.name for path in tmp_path.iterdir() if mode(path) & 0o007] == ["other.log"]
    assert mode(tmp_path) == 0o755


def test_a_readable_file_with_secrets_is_a_warning(tmp_path, monkeypatch):
    monkeypatch.setattr(machine, "is_readable_by_others", lambda file: mode(file) & 0o004)
    assert check(tmp_path, "").warnings == []
    (tmp_path / "broker.conf").chmod(0o644)
    [warning] = check(tmp_path, INNER).warnings
    assert warning.startswith(f"{tmp_path}/broker.conf has secrets")
    (tmp_path / "broker.conf").chmod(0o640)
    assert check(tmp_path, INNER).warnings == []
