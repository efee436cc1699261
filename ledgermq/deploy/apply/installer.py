"""The first program of a connection, as root on the machine: it holds the lock, and installs.

`link.py` sends this file's text, so it uses only the standard library. Each request is a line of
JSON, and so is its reply. Requests for other modules go to the agent of the new installation.
"""

import base64
import fcntl
import hashlib
import json
import os
import queue
import re
import shutil
import signal
import subprocess
import sys
import sysconfig
import tarfile
import tempfile
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

# It precedes each reply, because a login script may print too.
REPLY: Final = "ledgermq-reply "
# Without any request for so long, the connection counts as lost, and the lock ends.
SILENCE_S: Final = 60
PACKAGES: Final = (
    "on Debian and Ubuntu: apt-get install gcc zlib1g-dev, and python3-dev for the system's Python"
)
LINK: Final = Path("/opt/ledgermq")
# Since Python 3.15, lib64 may be a folder of its own.
PACKAGES_IN: Final = "lib*/python*/site-packages"
# The prefix of a folder in /opt with a Python that `--package` has brought.
PYTHONS: Final = "ledgermq-python-"
# It fails in a Python that is too old, or that the units hide from the services.
PROBE: Final = (
    "import os, sys; real = os.path.realpath;"
    ' hidden = tuple(real(each) + "/" for each in ("/home", "/root", "/run/user"));'
    " sys.version_info >= (3, 14) or sys.exit(1);"
    ' any((real(p) + "/").startswith(hidden) for p in (sys.executable, sys.base_prefix))'
    " and sys.exit(1)"
)
# In an installation of ours: one of two marks, and the link to the one before it.
_PARTIAL, _COMPLETE = "partial", "complete"
PREVIOUS: Final = "previous"
# An operator's own links to the commands of an installation are in these folders.
_COMMANDS: Final = tuple(map(Path, ("/usr/bin", "/usr/sbin", "/usr/local/bin", "/usr/local/sbin")))
_UPLOAD: Final = ".ledgermq-upload-"
_PROCESSES: Final = Path("/proc")
_LOCK: Final = Path("/run/ledgermq-apply.lock")
# The agent gets _END_S to remove its topic, and the next connection waits for that.
_END_S, _LOCK_S, _LAST_LINES = 12, 15, 12

_children: list[subprocess.Popen[bytes]] = []
_agents: list[subprocess.Popen[bytes]] = []
_uploads: list[Path] = []
_locks: list[int] = []
_ending = threading.RLock()


class RefusalError(Exception):
    """A request has failed; the text is for the operator."""


class Installation(NamedTuple):
    """A virtual environment with ledgermq; `runs` tells whether the services can start it."""

    folder: str
    version: str
    build: str
    is_compiled: bool
    extras: list[str]
    python: str
    runs: bool = True


class Shelf(NamedTuple):
    """A machine's installations: the linked one, the one before it, and all that `apply` made."""

    current: Installation | None
    previous: Installation | None
    staged: list[Installation]
    can_compile: bool
    authorities: str


def build_of(package: Path) -> str:
    """Return a hash of a package's code, which is the same in a checkout and in an installation."""
    digest = hashlib.sha256()
    for folder, folders, names in os.walk(package, followlinks=True):
        left_out = {"conf", "examples", "source"} if Path(folder) == package else set()
        folders[:] = sorted(set(folders) - left_out)
        for path in (Path(folder, name) for name in sorted(names)):
            if path.suffix in {".py", ".pyx", ".pxd"}:
                digest.update(bytes(path.relative_to(package)) + path.read_bytes())
    return digest.hexdigest()[:12]


def installation_in(folder: Path) -> Installation | None:
    """Return what a folder has, without trying it."""
    infos = folder.glob(f"{PACKAGES_IN}/*.dist-info")
    by_name = {re.sub(r"[._]", "-", info.name.split("-")[0].lower()): info for info in infos}
    if not (info := by_name.get("ledgermq")):
        return None
    package = info.with_name("ledgermq")
    is_compiled = any(package.glob("compiled/*.so"))
    version = info.stem.partition("-")[2]
    extras = extras_in((info / "METADATA").read_text("utf-8"), set(by_name))
    python = str((folder / "bin/python").resolve())
    return Installation(str(folder), version, build_of(package), is_compiled, extras, python)


def _tried(folder: Path) -> Installation | None:
    """An upgrade of the system may have removed an installation's Python, or replaced it."""
    if found := installation_in(folder):
        try:
            _run([str(folder / "bin/python"), "-P", "-c", f"{PROBE}; import ledgermq"], "")
        except RefusalError, OSError:
            return found._replace(runs=False)
    return found


def extras_in(metadata: str, packages: set[str]) -> list[str]:
    """Return a release's extras whose packages are all there, because pip records no extras."""
    needs = re.findall(r"(?m)^Requires-Dist: ([\w-]+).*extra == .(?!test)([\w-]+)", metadata)
    lacking = {extra for name, extra in needs if name not in packages}
    return sorted({extra for _, extra in needs} - lacking)


def _folders() -> list[Path]:
    found = LINK.parent.resolve().glob(f"{LINK.name}-[0-9]*/pyvenv.cfg")
    return sorted(path.parent for path in found if not path.parent.is_symlink())


def begin() -> Shelf:
    """Take the machine's lock until the connection ends, and return its installations."""
    if not Path("/run/systemd/system").is_dir():
        raise RefusalError("It has no systemd. Use `ledgermq join` there.")
    if LINK.exists() and not LINK.is_symlink():
        raise RefusalError(
            f"{LINK} must be a link to an installation. Install the same release into {LINK}-1,"
            " move the folder away, make that link, and restart the servers one at a time."
        )
    lock, end_s = os.open(_LOCK, os.O_CREAT | os.O_WRONLY, 0o600), time.monotonic() + _LOCK_S
    while not _takes(lock):
        if time.monotonic() > end_s:
            raise RefusalError(
                "Another `ledgermq apply` works there. Wait for its end. If its connection was"
                f" lost, that takes {SILENCE_S} s."
            )
        time.sleep(0.2)
    _locks.append(lock)
    staged = (_tried(each) for each in _folders() if (each / _COMPLETE).exists())
    headers = Path(sysconfig.get_path("include"), "Python.h"), Path("/usr/include/zlib.h")
    authorities = Path("/etc/ledgermq/ca.pem")
    return Shelf(
        _tried(LINK.resolve()),
        _tried((LINK / PREVIOUS).resolve()),
        [each for each in staged if each],
        bool(shutil.which("cc")) and all(map(Path.exists, headers)),
        authorities.read_text("latin-1") if authorities.exists() else "",
    )


def _takes(lock: int) -> bool:
    with suppress(BlockingIOError):
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return True
    return False


def upload(part: str) -> None:
    """Append to the tar file for `install`; `part` is in Base64."""
    if not _uploads:
        _uploads.append(Path(tempfile.mkdtemp(prefix=_UPLOAD, dir=LINK.parent)))
    with (_uploads[0] / "upload.tar").open("ab") as file:
        file.write(base64.b64decode(part))


def install(name: str, arguments: list[str]) -> Installation:
    """Run `pip install` among the uploaded files, in a new folder whose name begins like this."""
    [work] = _uploads
    with tarfile.open(work / "upload.tar") as archive:
        for member in archive:
            (path := work / member.name).parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(file.read() if (file := archive.extractfile(member)) else b"")
    for mark in LINK.parent.glob(f"{LINK.name}-*/{_PARTIAL}"):  # what a killed run has left
        shutil.rmtree(mark.parent)
    folder = Path(tempfile.mkdtemp(prefix=f"{LINK.name}-{name}-", dir=LINK.parent.resolve()))
    folder.chmod(0o755)
    (folder / _PARTIAL).touch()
    try:
        package = f"python3.{sys.version_info.minor}-venv"
        _run(
            # venv looks for the standard library beside a link, such as the one that uv creates.
            [os.path.realpath(sys.executable), "-m", "venv", str(folder)],
            f"It needs Python's venv; on Debian and Ubuntu: apt-get install {package}",
        )
        _run(
            [str(folder / "bin/python"), "-m", "pip", "install", "--quiet", *arguments],
            "Without a package index for root, give --package a folder with all wheels.",
            work,
        )
    except RefusalError:
        shutil.rmtree(folder)
        raise
    os.sync()  # A power cut must not leave the link at empty files.
    (folder / _PARTIAL).rename(folder / _COMPLETE)
    found = installation_in(folder)
    assert found
    return found


def _run(command: list[str], advice: str, folder: Path = Path("/")) -> None:
    # A build loads its own tools from TMPDIR, and /tmp may be mounted with noexec.
    env = os.environ | ({"TMPDIR": str(_uploads[0])} if _uploads else {})
    child = subprocess.Popen(
        command, cwd=folder, env=env, start_new_session=True,
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
    )  # fmt: skip
    _children.append(child)
    lines = child.communicate()[0].decode(errors="replace").strip().splitlines()
    if child.returncode:
        output = "\n".join(lines[-_LAST_LINES:])
        raise RefusalError(f"{' '.join(command[:4])} has failed:\n{output}\n{advice}")


def enter(folder: str) -> None:
    """Start the agent of an installation."""
    command = [f"{folder}/bin/python", "-I", "-m", "ledgermq.deploy.apply.agent"]
    agent = subprocess.Popen(command, cwd="/", stdin=subprocess.PIPE, start_new_session=True)
    _children.append(agent)
    _agents.append(agent)
    threading.Thread(target=lambda: (agent.wait(), _end()), daemon=True).start()


def discard(folder: str) -> None:
    """Remove an installation of this run, unless the servers have got it."""
    if not _is_linked(Path(folder)):
        shutil.rmtree(folder)


def remove_old() -> list[str]:
    """Remove and return the installations before the last two, if nothing uses them."""
    if not (previous := LINK / PREVIOUS).is_symlink():
        return []
    old = [
        each
        for each in _folders()
        if (each / "pyvenv.cfg").stat().st_mtime < previous.lstat().st_mtime
        and not (_is_linked(each) or _may_run(each))
    ]
    for each in old:
        shutil.rmtree(each)
    return list(map(str, old))


def _remove_unused_pythons() -> None:
    """Remove those that `--package` has brought for installations that no longer exist."""
    for folder in LINK.parent.glob(f"{PYTHONS}*"):
        if not (_is_linked(folder) or _may_run(folder)):
            # A later run must not find a part of it.
            shutil.rmtree(folder.rename(tempfile.mkdtemp(prefix=_UPLOAD, dir=LINK.parent)))


def _is_linked(folder: Path) -> bool:
    """Whether a link outside a folder of /opt leads into it.

    Both checks compare only the folder's name, because links and mounts give it several paths.
    """
    others = (each / "bin" for each in _folders() if each.name != folder.name)
    places = (place for place in (LINK.parent, *_COMMANDS, *others) if place.is_dir())
    links = [LINK / PREVIOUS, *(path for place in places for path in place.iterdir())]
    return any(
        folder.name in (*link.readlink().parts, *link.resolve().parts)
        for link in links
        if link.is_symlink()
    )


def _may_run(folder: Path) -> bool:
    """Whether another process maps or names a file of a folder, or works in it, or may do so."""
    name = b"/%b/" % os.fsencode(folder.name)
    for process in set(_PROCESSES.glob("[0-9]*")) - {_PROCESSES / str(os.getpid())}:
        command = b"python"
        try:
            command = (process / "cmdline").read_bytes()
            place = b"%b/" % bytes((process / "cwd").readlink())
            if name in command + place + (process / "maps").read_bytes():
                return True
        except FileNotFoundError, ProcessLookupError:  # It has ended.
            continue
        except OSError:  # Even root may not examine every process, and only Python runs our code.
            if name in command or b"python" in command:
                return True
    return False


def retire(units: list[str]) -> None:
    """Stop and disable services; their files stay."""
    _run(["systemctl", "disable", "--now", *units], "Stop them by hand.")


def _end() -> NoReturn:
    _ending.acquire()  # A second thread must not exit while this one removes files.
    for child in _children:
        if child.poll() is None:
            with suppress(OSError, subprocess.TimeoutExpired):
                os.killpg(child.pid, signal.SIGTERM)
                child.wait(_END_S)
            child.kill()
    for folder in _uploads:
        shutil.rmtree(folder, ignore_errors=True)
    with suppress(OSError):
        if _locks:
            _remove_unused_pythons()
    os._exit(0)


def _serve(requests: queue.SimpleQueue[str]) -> None:
    while line := requests.get():
        module, name, arguments = json.loads(line)
        try:
            if module != "installer":
                agent = _agents[-1].stdin
                assert agent
                agent.write(line.encode())
                agent.flush()
                continue
            reply = ["", globals()[name](*arguments)]
        except RefusalError as e:
            reply = [str(e), None]
        except OSError as e:
            place = e.filename or LINK.parent
            reply = [f"Cannot use {place}: {e.strerror}. Correct that, and repeat this.", None]
        sys.stdout.write(f"\n{REPLY}{json.dumps(reply)}\n")
        sys.stdout.flush()


def _main() -> None:
    os.umask(0o022)
    for number in signal.SIGALRM, signal.SIGHUP, signal.SIGTERM:
        signal.signal(number, lambda *_: _end())
    threading.excepthook = lambda fault: (sys.excepthook(*fault[:3]), _end())  # type: ignore[arg-type]
    requests: queue.SimpleQueue[str] = queue.SimpleQueue()
    threading.Thread(target=_serve, args=[requests], daemon=True).start()
    signal.alarm(SILENCE_S)
    for line in sys.stdin:
        signal.alarm(SILENCE_S)
        if line.strip() and line.endswith("\n"):
            requests.put(line)
    _end()


if __name__ == "__main__":
    _main()
