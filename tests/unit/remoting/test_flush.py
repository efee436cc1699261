"""Flushes on macOS, with a stand-in for its fcntl, and on other systems."""

import errno
import os
import re
import stat
from types import SimpleNamespace

import pytest

from ledgermq.base import flush
from ledgermq.base.flush import replace_durably
from ledgermq.dledger.disk import OsDisk, replace_file
from tests.test_tidy import shown, source_files

F_FULLFSYNC = 51


@pytest.fixture
def system(monkeypatch):
    """macOS: `calls` has the flushes, and F_FULLFSYNC fails with the errno `error` if it is set."""
    state = SimpleNamespace(calls=[], error=0)

    def record(name, fd):
        state.calls.append((name, "folder" if stat.S_ISDIR(os.fstat(fd).st_mode) else "file"))

    def fcntl(fd, command):
        assert command == F_FULLFSYNC
        if state.error:
            raise OSError(state.error, os.strerror(state.error))
        record("full", fd)

    state.fcntl = fcntl
    monkeypatch.setattr(flush, "fcntl", state)
    monkeypatch.setattr(flush, "_FULL_FSYNC", F_FULLFSYNC)
    monkeypatch.setattr(flush, "_HAS_FDATASYNC", True)
    monkeypatch.setattr(os, "fsync", lambda fd: record("fsync", fd))
    monkeypatch.setattr(os, "fdatasync", lambda fd: record("fdatasync", fd), raising=False)
    return state


def test_macos_empties_the_drives_cache_for_files_and_folders(system, tmp_path):
    replace_file(OsDisk(), tmp_path / "a", b"x")
    replace_durably(tmp_path / "a", tmp_path / "b")
    assert system.calls == [("full", "file"), ("full", "folder"), ("full", "folder")]


@pytest.mark.parametrize("error", [errno.ENOTSUP, errno.ENOTTY, errno.EINVAL])
def test_file_system_without_full_fsync_gets_fsync(system, tmp_path, error):
    system.error = error
    replace_file(OsDisk(), tmp_path / "a", b"x")
    assert system.calls == [("fsync", "file"), ("fsync", "folder")]


@pytest.mark.parametrize("error", [errno.EIO, errno.ENOSPC])
def test_failed_full_fsync_is_not_hidden_by_fsync(system, tmp_path, error):
    system.error = error
    with pytest.raises(OSError, match=os.strerror(error)):
        replace_file(OsDisk(), tmp_path / "a", b"x")
    assert not system.calls


def test_other_systems_flush_the_data_of_files(system, tmp_path, monkeypatch):
    monkeypatch.setattr(flush, "_FULL_FSYNC", 0)
    replace_file(OsDisk(), tmp_path / "a", b"x")
    assert system.calls == [("fdatasync", "file"), ("fsync", "folder")]


def test_no_other_module_flushes_by_itself():
    call = re.compile(r"\bos\.f(data)?sync\b")
    assert [shown(p) for p in source_files() if call.search(p.read_text())] == [
        "ledgermq/base/flush.py"
    ]
