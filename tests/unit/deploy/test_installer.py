"""What `apply` does with a machine's installations; /opt and /proc are temporary folders."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from ledgermq.deploy import service
from ledgermq.deploy.apply import installer, link, units
from ledgermq.deploy.apply.standalone import standalone_in
from ledgermq.tooling.errors import CommandError


@pytest.fixture(params=["opt", "data"])
def opt(request, tmp_path, monkeypatch) -> Path:
    """It is a folder, or a link to one."""
    for name in request.param, "bin", "proc":
        (tmp_path / name).mkdir()
    if not (opt := tmp_path / "opt").exists():
        opt.symlink_to(request.param)
    monkeypatch.setattr(installer, "LINK", opt / "ledgermq")
    monkeypatch.setattr(installer, "_COMMANDS", [tmp_path / "bin"])
    monkeypatch.setattr(installer, "_PROCESSES", tmp_path / "proc")
    return opt


@pytest.fixture
def oldest(opt) -> Path:
    """The first of three installations, after an upgrade from the second to the third."""
    first, second, third = folders = [opt / f"ledgermq-{n}" for n in (1, 2, 3)]
    for folder in folders:
        (folder / "bin").mkdir(parents=True)
        (folder / "pyvenv.cfg").touch()
        os.utime(folder / "pyvenv.cfg", (1, 1))
    (second / "previous").symlink_to(first)
    (third / "previous").symlink_to(second)
    (opt / "ledgermq").symlink_to(third)
    return first


def process(opt: Path, maps: str = "", cmdline: str = "", cwd: str = "/") -> Path:
    (folder := opt.parent / "proc/7").mkdir()
    (folder / "maps").write_text(maps)
    (folder / "cmdline").write_text(cmdline)
    (folder / "cwd").symlink_to(cwd)
    return folder


def test_the_last_two_installations_stay(opt, oldest):
    process(opt, maps="/opt/ledgermq-10/lib/a.so")
    (opt.parent / "proc/8").mkdir()  # It has ended.
    assert installer.remove_old() == [str(oldest.resolve())]
    installer.discard(str(opt / "ledgermq-2"))
    installer.discard(str(opt / "ledgermq-3"))
    assert sorted(path.name for path in opt.iterdir()) == ["ledgermq", "ledgermq-2", "ledgermq-3"]


@pytest.mark.parametrize("use", ["maps", "cmdline", "cwd"])
def test_an_installation_that_a_process_uses_stays(opt, oldest, use):
    process(opt, **{use: f"/another mount/{oldest.name}/bin"})
    assert installer.remove_old() == []


@pytest.mark.parametrize(("command", "removed"), [("python3 job.py", 0), ("/sbin/init", 1)])
def test_a_python_that_cannot_be_examined_keeps_all_installations(opt, oldest, command, removed):
    (maps := process(opt, cmdline=command) / "maps").unlink()
    maps.mkdir()
    assert len(installer.remove_old()) == removed


@pytest.mark.parametrize("place", ["opt/stable", "bin/mqadmin", "opt/ledgermq-3/bin/python"])
def test_an_installation_that_a_link_uses_stays(opt, oldest, place):
    """`apply` looks for links in `/opt`, `/usr/bin` and `/usr/local/bin`."""
    (opt.parent / place).symlink_to(oldest / "bin")
    assert installer.remove_old() == []


def test_a_server_in_an_unknown_state_does_not_count_as_stopped(monkeypatch):
    monkeypatch.setattr(service, "run", lambda _: (1, "Connection timed out"))
    with pytest.raises(CommandError, match=r"(?s)systemctl show.*timed out"):
        units.state_of("ledgermq-proxy")


def installed(folder: Path, lib: str = "lib", python: str = "exit 0") -> Path:
    """Write an installation whose Python is a script."""
    info = folder / lib / "python3.15/site-packages/ledgermq-1.2.3.dist-info"
    for each in info, folder / "bin":
        each.mkdir(parents=True)
    (info / "METADATA").touch()
    if python:
        (folder / "bin/python").write_text(f"#!/bin/sh\n{python}\n")
        (folder / "bin/python").chmod(0o755)
    return folder


@pytest.mark.parametrize(
    ("lib", "python", "runs"),
    [("lib64", "exit 0", True), ("lib", "exit 1", False), ("lib", "", False)],
)
def test_an_installation_is_found_and_tried(tmp_path, lib, python, runs):
    """An installation whose Python is gone is installed again."""
    found = installer._tried(installed(tmp_path, lib, python))
    assert (found.version, found.runs) == ("1.2.3", runs)


def test_a_build_keeps_its_temporary_files_beside_the_upload(tmp_path, monkeypatch):
    monkeypatch.setattr(installer, "_uploads", [tmp_path])
    installer._run(["sh", "-c", f'test "$TMPDIR" = {tmp_path}'], "")


@pytest.mark.skipif(not shutil.which("ssh"), reason="needs ssh")
@pytest.mark.parametrize(
    ("lines", "limit"),
    [
        ("", ["ConnectTimeout=10"]),
        ("ProxyJump bastion", ["ConnectTimeout=180"]),
        ("ProxyCommand false", ["ConnectTimeout=180"]),
        ("ProxyJump bastion\nConnectTimeout 300", []),
    ],
)
def test_the_users_own_limit_for_a_connection_stays(tmp_path, monkeypatch, lines, limit):
    """Without `ConnectTimeout`, a machine gets 10 s to respond, or 180 s behind a bastion."""
    (tmp_path / "config").write_text(lines)
    (tmp_path / "ssh").write_text(
        f'#!/bin/sh\nexec {shutil.which("ssh")} -F {tmp_path}/config "$@"'
    )
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert link._connect_limit("machine")[1:] == limit


@pytest.mark.parametrize(("prefix", "code"), [("/usr", 0), ("/homer", 0), ("/home/you/.local", 1)])
def test_a_python_in_a_home_folder_does_not_count(prefix, code):
    program = f"import sys; sys.executable = '/usr/bin/none'; sys.base_prefix = {prefix!r}"
    command = [sys.executable, "-IS", "-c", f"{program}; {installer.PROBE}"]
    assert subprocess.run(command, check=False).returncode == code


def standalone(folder: Path, script: str) -> Path:
    (python := folder / "cpython-3.14.1-linux/bin/python3").parent.mkdir(parents=True)
    python.write_text(f"#!/bin/sh\n{script}\n")
    python.chmod(0o700)
    return python


def test_a_folder_has_at_most_one_python_whose_name_follows_its_content(tmp_path):
    """Another Python in the folder leads to a new installation and a rolling restart."""
    assert standalone_in(tmp_path) is None
    python = standalone(tmp_path, "")
    name = standalone_in(tmp_path).name
    (tmp_path / "cpython-3.14-linux").symlink_to("cpython-3.14.1-linux")
    python.with_name("__pycache__").mkdir()
    python.with_name("__pycache__").joinpath("a.pyc").touch()
    assert standalone_in(tmp_path).name == name
    python.write_text("other")
    assert standalone_in(tmp_path).name != name
    (tmp_path / "cpython-3.15.0.tar.gz").touch()
    with pytest.raises(CommandError, match="Keep one Python"):
        standalone_in(tmp_path)


@pytest.mark.parametrize(
    ("script", "cut", "runs"), [("echo ran", 0, 1), ("exit 1", 0, 0), ("", 90, 0)]
)
def test_only_a_whole_python_that_runs_stays_on_the_machine(tmp_path, script, cut, runs):
    standalone(tmp_path, script)
    archive, place = standalone_in(tmp_path).archive, tmp_path / "opt/ledgermq-python-1"
    sent = b"%d\n%b" % (len(archive), archive[: len(archive) - cut])
    command = ["sh", "-c", link._UNPACK, "sh", place]
    done = subprocess.run(command, input=sent, capture_output=True, check=False)
    assert list(place.parent.iterdir()) == [place] * runs
    assert (b"does not run" in done.stderr) != runs
    if runs:
        assert (place / "bin/python3").stat().st_mode & 0o777 == 0o755
        assert subprocess.check_output(command, input=b"") == b"ran\nran\n"


def test_a_python_stays_while_an_installation_uses_it(opt, oldest):
    for name in "used", "unused":
        (opt / f"ledgermq-python-{name}/bin").mkdir(parents=True)
    (oldest / "bin/python3.14").symlink_to(opt / "ledgermq-python-used/bin/python3.14")
    installer._remove_unused_pythons()
    assert [path.name for path in opt.glob("*-[pu]*")] == ["ledgermq-python-used"]
