"""Several nodes in the test's process."""

import asyncio
import shutil
from dataclasses import replace
from pathlib import Path

from ledgermq.dledger import Node, Rejected
from tests.support import free_ports, until
from tests.support.disks import FaultyDisk

SMALL_FILES = {"file_bytes": 64 << 10, "snapshot_every": 50}


class Sum:
    """Adds the numbers in the entries."""

    def __init__(self):
        self.total = 0

    def apply(self, entry):
        if entry.data == b"no":
            raise Rejected("not a number")
        self.total += int(entry.data)
        return self.total

    def snapshot(self):
        return b"%d" % self.total

    def restore(self, data):
        self.total = int(data)


class Nodes(dict[str, Node]):
    """The nodes by name. Their disks take no time for an fsync, and fail as a test says."""

    def __init__(self, folder: Path, machine=Sum, names="abc", **options):
        self.folder, self.machine, self.options = folder, machine, options
        self.peers = {name: new_address() for name in names}
        self.states, self.disks = {}, {}

    async def open(self, name, **options) -> Node:
        state = self.states[name] = self.machine and self.machine()
        node = Node(name, self.peers, self.folder / name, state, **self.options | options)
        self.disks[name] = FaultyDisk()
        node._host = replace(node._host, disk=self.disks[name])
        self[name] = await node.__aenter__()
        return node

    async def lose(self, *names):
        """Close these nodes, and remove their stores."""
        for name in names:
            await self.pop(name).close()
            shutil.rmtree(self.folder / name)

    async def roles(self) -> list[str]:
        """Wait until the group is healthy; return the leader, and then the others."""

        def agreed():
            found = [node.status() for node in self.values()]
            return len({s.leader for s in found}) == 1 and not any(s.problems for s in found)

        await until(agreed, what="a healthy group")
        await asyncio.gather(*(node.sync() for node in self.values()))
        return sorted(self, key=lambda name: name != self[name].status().leader)

    async def __aenter__(self):
        for name in self.peers:
            await self.open(name)
        await self.roles()
        return self

    async def __aexit__(self, *_):
        await asyncio.gather(*(node.close() for node in self.values()))


def new_address() -> str:
    return f"127.0.0.1:{free_ports(1)[0]}"


async def fill(node: Node, rounds: int = 6) -> int:
    """Append entries of the value 1 until old files are removed; return their number."""
    count = 0
    while count < 60 * rounds or not node.status().first_index:
        count += len(await asyncio.gather(*(node.append(b"1".ljust(500)) for _ in range(60))))
    return count
