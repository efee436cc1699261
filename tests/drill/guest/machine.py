"""One emulated CPU at the switch of `Hosts`.

Its clock counts instructions, so its timeouts hold however busy this machine is. Under load it runs
about ten times slower than real time: counts are valid, times are not.
"""

import socket
import subprocess
from contextlib import suppress

from tests.support import wait_until
from tests.support.podman import output

ADDRESS = "10.77.0.100"
# Longest wait for anything in the guest, in real time.
PATIENCE_S = 1800
_END = "exit code of the script: "
_KERNEL = (
    "console=ttyS0 quiet mitigations=off norandmaps init_on_alloc=0 apparmor=0 audit=0"
    " tsc=reliable no_timer_check cryptomgr.notests panic=1"
)


class Guest:
    """The caller must be inside the host `client`."""

    def __init__(self, hosts, system, folder):
        self.hosts, self.outside = hosts, hosts.addresses["client"]
        self._system, self._folder, self._root = system, folder, folder / "root.qcow2"
        self._qemu = None
        output("qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", system / "root", self._root)
        for line in ("ip tuntap add tap0 mode tap", "ip link set tap0 master br0 up"):
            output(*hosts.command("switch", *line.split()))

    def boot(self, *disks):
        """Start the machine. The disks become /dev/vdb, /dev/vdc and so on."""
        words = [
            "qemu-system-x86_64", "-accel", "tcg,tb-size=1024", "-icount", "shift=0,sleep=on",
            "-cpu", "Westmere", "-m", "4096", "-nodefaults", "-display", "none", "-no-reboot",
            "-serial", f"file:{self._folder}/console.log",
            "-kernel", self._system / "vmlinuz", "-initrd", self._system / "initrd",
            "-append", f"{_KERNEL} ADDRESS={ADDRESS} OUTSIDE={self.outside}",
            "-netdev", "tap,id=n,ifname=tap0,script=no,downscript=no",
            "-device", "virtio-net-pci,netdev=n,romfile=",
        ]  # fmt: skip
        for disk in (self._root, *disks):
            words += "-drive", f"file={disk},format={disk.suffix[1:]},if=virtio"
        self._qemu = subprocess.Popen(self.hosts.command("switch", *words))
        wait_until(self._is_up, PATIENCE_S, "the guest's start")

    def _is_up(self):
        assert self._qemu.poll() is None, f"qemu has ended; see {self._folder}/console.log"
        with suppress(OSError):
            return self.run("echo up")

    def cut_power(self):
        if self._qemu:
            self._qemu.kill()
            self._qemu.wait()

    def run(self, script):
        """Return the output of a script for `bash -e`, which must succeed."""
        text = ""
        with socket.create_connection((ADDRESS, 2222), 10) as link:
            link.settimeout(PATIENCE_S)
            link.sendall(f'(set -e\n{script}\n) </dev/null; echo "{_END}$?"; exit\n'.encode())
            with link.makefile(errors="replace") as lines:
                while _END not in text and (line := lines.readline()):
                    text += line
        text, _, code = text.partition(_END)
        assert code == "0\n", f"{script}\n{text}"
        return text

    def write(self, path, text):
        self.run(f"mkdir -p $(dirname {path}); cat >{path} <<'END'\n{text}\nEND")

    def spawn(self, name, command):
        """Start a server, whose output goes to /run/NAME.log."""
        self.run(f"setsid {command} >/run/{name}.log 2>&1 &")

    def until(self, condition):
        self.run(f"until {condition}; do sleep 0.2; done")
