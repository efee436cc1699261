"""Hosts with systemd on one network, in namespaces of this machine, for commands typed as root.

A host sees this machine's files, and what it writes is its own. Its terminal begins in the folder
of the checkout, /srv/ledgermq. This needs root and systemd.
"""

import os
import shutil
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from tests.support import wait_until

NETWORK = "192.168.0"
# What systemd starts on a host: its journal, and what a test enables.
_WANTED = {
    "sysinit": ["systemd-journald.service"],
    "sockets": ["systemd-journald.socket", "systemd-journald-dev-log.socket"],
}
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def missing() -> str:
    """Why this machine cannot run hosts, "" if it can."""
    if os.geteuid():
        return "needs root"
    lacks = [tool for tool in ("ip", "unshare", "nsenter", "pgrep") if not shutil.which(tool)]
    if not Path("/lib/systemd/systemd").exists():
        lacks.append("systemd")
    if not lacks and subprocess.run(["unshare", "-n", "true"], check=False).returncode:
        lacks.append("the right to make namespaces")
    return f"needs {', '.join(lacks)}" if lacks else ""


def run(*command: str | Path) -> str:
    return subprocess.run(
        command, check=True, timeout=60, stdout=subprocess.PIPE, text=True
    ).stdout  # fmt: skip


class Lan:
    """The network, and the hosts in it by their addresses."""

    def __init__(self, folder: Path, env: dict[str, str], prepare: Callable[[Path], None]) -> None:
        """Use the folder for the hosts' files; `prepare` gets the root of each new host."""
        self._folder, self._env, self._prepare = folder, env, prepare
        self._undo = ExitStack()
        self._name = f"mq{os.getpid()}"
        self._add_namespace(self._name)
        self._ip(self._name, "link", "add", "lan", "type", "bridge")
        self._ip(self._name, "link", "set", "lan", "up")
        self._hosts: dict[str, Host] = {}

    def host(self, address: str) -> Host:
        """The host with that address; booted on first use."""
        if address not in self._hosts:
            number = address.removeprefix(f"{NETWORK}.")
            name = f"{self._name}-{number}"
            self._connect(name, number, address)
            root = self._root(name)
            self._prepare(root)
            self._hosts[address] = host = Host(name, root, self._env)
            self._undo.callback(host.power_off)
        return self._hosts[address]

    def _add_namespace(self, name: str) -> None:
        run("ip", "netns", "add", name)
        self._undo.callback(run, "ip", "netns", "del", name)
        self._ip(name, "link", "set", "lo", "up")

    def _connect(self, name: str, number: str, address: str) -> None:
        self._add_namespace(name)
        cable = ("type", "veth", "peer", "name", "eth0", "netns", name)
        run("ip", "link", "add", f"to{number}", "netns", self._name, *cable)
        self._ip(self._name, "link", "set", f"to{number}", "master", "lan", "up")
        self._ip(name, "addr", "add", f"{address}/24", "dev", "eth0")
        self._ip(name, "link", "set", "eth0", "up")

    @staticmethod
    def _ip(namespace: str, *words: str) -> None:
        run("ip", "-n", namespace, *words)

    def _root(self, name: str) -> Path:
        """A root folder that shows this machine's files and keeps changes apart."""
        own, work, root = (self._folder / name / part for part in ("own", "work", "root"))
        for folder in (own, work, root):
            folder.mkdir(parents=True)
        layers = f"lowerdir=/,upperdir={own},workdir={work}"
        run("mount", "-t", "overlay", name, "-o", layers, root)
        self._undo.callback(run, "umount", "--recursive", root)
        for units in (root / "etc/systemd/system", root / "lib/systemd/system"):
            for wants in units.glob("*.wants"):
                shutil.rmtree(wants)
        for target, wanted in _WANTED.items():
            wants = root / f"lib/systemd/system/{target}.target.wants"
            wants.mkdir()
            for unit in wanted:
                (wants / unit).symlink_to(f"../{unit}")
        default = root / "etc/systemd/system/default.target"
        default.unlink(missing_ok=True)
        default.symlink_to("/lib/systemd/system/multi-user.target")
        (root / "etc/fstab").write_text("")
        return root

    def close(self) -> None:
        """Switch everything off."""
        self._undo.close()


class Host:
    """A machine with a terminal, whose shell keeps folder and variables between blocks."""

    def __init__(self, name: str, root: Path, env: dict[str, str]) -> None:
        self._name, self.root = name, root
        self._env = {"HOME": "/srv", "PATH": _PATH} | env
        groups = Path("/sys/fs/cgroup")
        self._group = (groups / "systemd" if (groups / "systemd").exists() else groups) / name
        self.power_on()

    def power_on(self) -> None:
        self._group.mkdir(exist_ok=True)
        join = f'echo $$ >"{self._group}/cgroup.procs" && exec "$@"'
        apart = ["unshare", "-C", "-m", "-p", "-u", "-i", "--fork", "--kill-child"]
        boot = [Path(__file__).with_name("boot_host.sh"), self.root, self._name]
        self._power = subprocess.Popen(
            ["nsenter", f"--net=/run/netns/{self._name}", "sh", "-c", join, "sh", *apart, *boot],
            start_new_session=True, stdin=subprocess.DEVNULL,
        )  # fmt: skip
        wait_until(self._is_up, 30, f"{self._name} boots")
        self._terminal = subprocess.Popen(
            [*self._inside(), "sh", "-e"], cwd="/", env=self._env, start_new_session=True,
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        )  # fmt: skip
        self.type("cd /srv/ledgermq", "the checkout")

    def _inside(self) -> list[str]:
        return ["nsenter", "-t", run("pgrep", "-P", str(self._power.pid)).strip(), "-a"]

    def _is_up(self) -> bool:
        try:
            state = [*self._inside(), "systemctl", "is-system-running"]
        except subprocess.CalledProcessError:
            return False
        shown = subprocess.run(state, check=False, capture_output=True, text=True, timeout=20)
        return shown.stdout.strip() in {"running", "degraded"}

    def power_off(self) -> None:
        """Cut the power: every process ends at once."""
        if not self._group.exists():
            return
        self._power.kill()
        self._power.wait()
        # Closes its pipes, too.
        self._terminal.communicate()
        wait_until(self._is_gone, 20, f"the end of {self._name}")

    def _is_gone(self) -> bool:
        try:
            for group in sorted([self._group, *self._group.rglob("*/")], reverse=True):
                group.rmdir()
        except OSError:  # one of its processes has not ended yet
            return False
        return True

    def type(self, text: str, where: str) -> str:
        """Type lines and return what they print; a command that fails ends the test."""
        assert self._terminal.stdin
        assert self._terminal.stdout
        self._terminal.stdin.write(f"{text}\necho typed\n")
        self._terminal.stdin.flush()
        shown = ""
        for line in self._terminal.stdout:
            if line == "typed\n":
                return shown
            shown += line
        raise AssertionError(f"{where}: {shown}")
