"""The service's user, the installation that it runs, and its systemd units."""

import grp
import os
import pwd
import shutil
import stat
import subprocess
import sys
import sysconfig
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import ledgermq
from ledgermq.tooling.errors import CommandError

from . import drop_ins
from .bundle import BrokerConf, Files, values_in
from .confs import BROKER_CONF, INSTALL, STATE, kind_of

USER: Final = "ledgermq"
UNIT_FOLDER: Final = Path("/etc/systemd/system")
DROP_IN: Final = UNIT_FOLDER / "ledgermq-broker@broker.service.d/floating-ip.conf"
# ProtectHome= hides these folders from the services.
HIDDEN: Final = tuple(Path("/", name) for name in ("home", "root", "run/user"))
_EXAMPLE_IP: Final = b"192.168.0.100"
_COMMAND_S, _LOG_LINES = 120, 12
_SBIN: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# By default, uv installs into the home folder, which the services cannot see.
PYTHON_ADVICE: Final = (
    "Ubuntu 26.04 and Fedora have a package of it. Elsewhere, run as root:"
    " UV_PYTHON_INSTALL_DIR=/opt/python UV_PYTHON_BIN_DIR=/usr/local/bin uv python install 3.14"
)
INSTALL_ADVICE: Final = (
    f"Install ledgermq with a Python outside the home folders: python3.14 -m venv {INSTALL}-1, and"
    f" then {INSTALL}-1/bin/pip install. See docs/installation.md and docs/deploy.md."
)


def has_systemd() -> bool:
    """Whether systemd manages this machine; sd_booted(3) has the same test."""
    return Path("/run/systemd/system").is_dir()


def unit_of(name: str) -> str:
    """Return the unit of the server with this configuration file."""
    kind = kind_of(name)
    return f"ledgermq-broker@{Path(name).stem}" if kind == "broker" else f"ledgermq-{kind}"


def is_unit_of(path: Path, name: str) -> bool:
    """Whether a unit's file, or a drop-in, concerns the server with this configuration file."""
    if path.suffix == ".service":
        return unit_of(name).startswith(path.stem)
    return path.parent.name == f"{unit_of(name)}.service.d"


def shipped_folder() -> Path:
    """Return the folder with this installation's units."""
    package = Path(ledgermq.__file__).parent
    # A wheel has them in the package, and a checkout in deploy/.
    shipped = next((f for f in (package / "units", package.parent / "deploy") if f.is_dir()), None)
    if shipped is None:
        raise CommandError(f"This installation has no systemd units. {INSTALL_ADVICE}")
    return shipped


def unit_files(confs: Files, shipped: Path) -> dict[Path, bytes | None]:
    """Return by their places the units in a folder, and the drop-ins for these configurations.

    None stands for a drop-in that must not exist.
    """
    files: dict[Path, bytes | None] = {DROP_IN: None}
    files |= {UNIT_FOLDER / unit.name: unit.read_bytes() for unit in shipped.glob("*.service")}
    if floating_ip := BrokerConf(values_in(confs.get(BROKER_CONF, b""))).floating_ip:
        text = (shipped / DROP_IN.name).read_bytes()
        files[DROP_IN] = text.replace(_EXAMPLE_IP, floating_ip.encode())
    for name, conf in confs.items():
        place = UNIT_FOLDER / f"{unit_of(name)}.service.d" / drop_ins.FILE
        files[place] = drop_ins.text_of(name, values_in(conf))
    return files


def last_lines(unit: str) -> str:
    """Return the end of a unit's journal."""
    return run(["journalctl", "--no-pager", "-o", "cat", "-n", str(_LOG_LINES), "-u", unit])[1]


def hidden_path(paths: Iterable[Path]) -> Path | None:
    """Return the first of these paths that the services cannot see."""
    places = (place for path in paths for place in (path.absolute(), path.resolve()))
    return next((p for p in places if any(map(p.is_relative_to, HIDDEN))), None)


def own_installation() -> Path:
    """Return the folder whose bin/ has this installation's servers.

    Raises:
        CommandError: the units could not run them.
    """
    scripts = Path(sysconfig.get_path("scripts"))
    parts = (scripts, Path(ledgermq.__file__).parent, Path(sys.executable), Path(sys.base_prefix))
    if hidden := hidden_path(parts):
        raise CommandError(
            f"The services cannot see home folders, and this installation needs {hidden}."
            f" {INSTALL_ADVICE}"
        )
    if not (scripts / "mqbroker").is_file():
        raise CommandError(f"{scripts} has no mqbroker. {INSTALL_ADVICE}")
    if os.path.lexists(INSTALL) and (INSTALL / "bin").resolve() != scripts.resolve():
        raise CommandError(
            f"The services run {INSTALL}, and this is another installation. Use {INSTALL}/bin/"
            f"ledgermq, or change the link first: ln -sfT {scripts.parent} {INSTALL}"
        )
    return scripts.parent


def service_user() -> pwd.struct_passwd:
    """Return the service's user; create it and its group if they are missing."""
    try:
        grp.getgrnam(USER)
    except KeyError:
        require(["groupadd", "--system", USER])
    with suppress(KeyError):
        return pwd.getpwnam(USER)
    shell = shutil.which("nologin", path=_SBIN) or "/bin/false"
    require(
        ["useradd", "--system", "--gid", USER, "--home-dir", str(STATE), "--shell", shell, USER]
    )
    return pwd.getpwnam(USER)


def closed_installation() -> str:
    """Return the cause and the repair if other users cannot read this installation; else ""."""
    files = Path(sysconfig.get_path("scripts"), "mqbroker"), Path(ledgermq.__file__)
    for path in (place for file in files for place in (*reversed(file.parents), file)):
        if not (mode := path.stat().st_mode) & (stat.S_IXOTH if path.is_dir() else stat.S_IROTH):
            return (
                f"{path} has the mode {stat.S_IMODE(mode):o}, probably from a strict umask. Make"
                f" the installation readable: chmod -R a+rX {sys.prefix}"
            )
    return ""


def run(
    command: Sequence[str], user: pwd.struct_passwd | None = None, env: Mapping[str, str] = {}
) -> tuple[int, str]:
    """Run a command in its HOME, without the caller's variables; return exit code and output.

    Raises:
        CommandError: it cannot be started, or does not end.
    """
    path = f"{os.environ.get('PATH', '')}:{_SBIN}".lstrip(":")
    env = {"PATH": path, "LC_ALL": "C.UTF-8", "HOME": "/", **env}
    try:
        done = subprocess.run(
            command, check=False, timeout=_COMMAND_S, text=True, errors="replace",
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            env=env, cwd=env["HOME"] if Path(env["HOME"]).is_dir() else "/",
            user=user.pw_uid if user else None, group=user.pw_gid if user else None,
            extra_groups=os.getgrouplist(user.pw_name, user.pw_gid) if user else None,
        )  # fmt: skip
    except OSError as e:
        who = f" as the user {USER}" if user else ""
        advice = f" {closed_installation() or INSTALL_ADVICE}" if user else ""
        raise CommandError(f"Cannot run {command[0]}{who}: {e.strerror}.{advice}") from e
    except subprocess.TimeoutExpired as e:
        raise CommandError(f"{' '.join(command)} did not end within {_COMMAND_S} s.") from e
    return done.returncode, done.stdout.strip()


def require(command: Sequence[str]) -> str:
    """Run a command as `run` does, and return its output; raises CommandError if it fails."""
    code, output = run(command)
    if code:
        raise CommandError(f"{' '.join(command)} has failed:\n{output}")
    return output
