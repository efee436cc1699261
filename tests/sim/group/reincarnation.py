"""At the end of a run, the group is restored from an early backup, and other machines return."""

from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, NamedTuple

from ledgermq.dledger.disk import Disk, ensure_folder, replace_file
from ledgermq.dledger.ids import Standing
from ledgermq.dledger.store.hard_state import HardState
from tests.sim.invariants import require
from tests.sim.world import MS, S
from tests.sim.world.inode import Image

from .member import Member
from .replacer import take_address
from .unwatched import Unwatched

if TYPE_CHECKING:
    from .group import Group

# What `backupStore` copies.
_NAMES = ("hardstate", "mark", "begin", "snapshot", "index", "data")


class Backup(NamedTuple):
    """The files of a store, and the machines that its list names; none: those in dLegerPeers."""

    files: dict[Path, Image]
    machines: list[Member]


class Reincarnation:
    """Takes a backup while the group runs, and restores it when the run is over."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._rng = Random(group.seed ^ 0x6261636B)
        self._backup: Backup | None = None

    def start(self) -> None:
        """Take the backup at a random time, as soon as a node is fit for it."""
        self._group.world.schedule(self._rng.randint(1, 8000) * MS, self.back_up)

    def back_up(self) -> None:
        """Copy the store of the leader, as a kill would leave it."""
        group, leader = self._group, self._group.leader()
        if leader is None or group.is_replacing or not leader.whole or leader.hidden_damage:
            group.world.schedule(100 * MS, self.back_up)
            return
        root, files = leader.config.dledger_dir, {}
        for name, inode in leader.machine.disk.names.files(durable=False):
            path = Path(name)
            if path.is_relative_to(root) and path.relative_to(root).parts[0] in _NAMES:
                files[path.relative_to(root)] = inode.cache.copy()
        is_logged = leader.replica.log.members.newest.is_logged
        self._backup = Backup(files, group.all if is_logged else [])

    def run(self, *, is_early: bool) -> None:
        """Check that the restored group keeps its entries, whatever the other machines have.

        With `is_early`, one of them runs already when the restored ones start, one by one.
        """
        group, world = self._group, self._group.world
        if self._backup is None:
            return
        restored = self._backup.machines or group.all
        nodes = Unwatched(group, "restores_stay")
        peers = {member.id: member.config.raft_address for member in restored}
        others = [member for member in group.members.values() if member not in restored]
        if is_early and others:
            nodes.start(early := others.pop(0), early.config, may_stop=True)
        for member in restored:
            world.run(300 * MS)
            member.machine.disk.wipe()
            take_address(group, member)
            prepare = partial(_restore, self._backup, member.config.dledger_dir)
            nodes.start(member, replace(member.config, dleger_peers=peers), prepare=prepare)
        leader = nodes.await_leader(restored)
        world.run(1 * S)
        index = nodes.replicas[leader].log.core.commit
        entry = nodes.read(leader, index)
        for member in others:
            nodes.start(member, member.config, may_stop=True)
        for _ in range(2):
            world.run(2 * S)
            leader.machine.process.pause(4 * S)
            world.run(5 * S)
            leader = nodes.await_leader(restored)
            require(nodes.read(leader, index) == entry, "restores_stay", f"entry {index} is lost")
        group.operations["groups restored"] += 1


def _restore(backup: Backup, root: Path, disk: Disk) -> None:
    for name, image in backup.files.items():
        ensure_folder(disk, (root / name).parent)
        replace_file(disk, root / name, bytes(image.data))
        file = disk.open(root / name)
        disk.truncate(file, image.length)
        disk.close(file)
    with closing(HardState(root, disk)) as state:
        state.save(state.term, None, Standing.LOST)
