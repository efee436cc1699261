"""The group of the chaos suite: its clocks and disks can have faults too."""

import os
import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.layout import Node, relay
from ledgermq.local.cluster.settings import LOCAL_HOST, on_free_ports
from ledgermq.local.machine.ports import release_block
from tests.support.cluster import ROOT
from tests.support.ports import reserve_port
from tests.support.toxiproxy import toxiproxy

WRAP = Path(__file__).parent / "wrap"
# Read by wrap/sitecustomize.py: error of the wall clock and additional time of a sync, in ms.
LAYOUT = struct.Struct("<qq")
SMALL_DISK_MIB = 384
# The checker reads all replicas completely, so use large pulls. Check the disk often, so that a
# full one is noticed during the fault. Ask about open transactions within the run.
CONF = """\
maxTransferCountOnMessageInMemory=1000
maxTransferCountOnMessageInDisk=1000
cleanResourceInterval=500
transactionTimeOut=1000
transactionCheckInterval=1000
transactionCheckMax=1000
"""


class Field(Cluster):
    """A group behind toxiproxy; its last broker has a small disk if this user can mount one."""

    def __init__(self, folder: Path, *, size: int = 3, conf: str = "") -> None:
        settings = on_free_ports(folder, extra_conf=CONF + conf)
        super().__init__(
            replace(
                settings, toxiproxy=toxiproxy(), client_links=True, name_servers=2, group_size=size
            )
        )
        # It dials through the clients' links.
        self.relay = replace(relay(self.settings), port=reserve_port(-2, 2))
        for node in self.brokers:
            node.store.mkdir(parents=True)
            self.machine_of(node).write_bytes(LAYOUT.pack(0, 0))
        last = self.brokers[-1]
        options = ["-t", "tmpfs", "-o", f"size={SMALL_DISK_MIB}m", "chaos", str(last.store)]
        if not os.geteuid() and not subprocess.run(["mount", *options], check=False).returncode:
            self.small = last

    def _size_lines(self, node: Node) -> str:
        return ""  # the small disk is a fault, and must fill

    def remount(self, how: str) -> bool:
        """Remount the small disk as "ro" or "rw"; return whether that was possible."""
        assert self.small is not None
        options = ["-o", f"remount,{how}", str(self.small.store)]
        done = subprocess.run(["mount", *options], check=False, capture_output=True)
        return done.returncode == 0

    def start(self) -> None:
        """Start all nodes; after a failure the disk is unmounted."""
        try:
            super().start()
        except BaseException:
            self.stop()
            raise

    def start_relay(self) -> None:
        """Add the relay to the running nodes."""
        self.nodes.append(self.relay)
        assert self.restart(self.relay)

    def stop(self) -> list[Node]:
        """Stop all nodes and unmount the small disk."""
        stopped = super().stop()
        if self.small is not None:
            subprocess.run(["umount", str(self.small.store)], check=True)
            self.small = None
        return stopped

    def machine_of(self, node: Node) -> Path:
        """Return the file that controls a broker's clock and disk faults."""
        return self.settings.folder / f"{node.name}.machine"

    def _environment(self, node: Node) -> dict[str, str]:
        env = super()._environment(node) | {"PYTHONPATH": str(ROOT)}
        if node.group:
            env["PYTHONPATH"] = f"{WRAP}{os.pathsep}{ROOT}"
            env["CHAOS_MACHINE"] = str(self.machine_of(node))
        return env


@contextmanager
def running_field(folder: Path, size: int = 3, conf: str = "") -> Iterator[Field]:
    """Run toxiproxy, which Go builds once, and a group behind it; `conf`: further lines."""
    field = Field(folder, size=size, conf=conf)
    try:
        with field:
            yield field
    finally:
        release_block(field.settings.namesrv_port)


def direct(node: Node) -> str:
    """Return the address of a process behind its proxy."""
    return f"{LOCAL_HOST}:{node.port}"
