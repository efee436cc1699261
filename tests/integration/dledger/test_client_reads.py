"""Reads for clients: they block no others, and entries may be removed meanwhile."""

import asyncio
import threading
from pathlib import Path

from ledgermq.dledger.store import entry
from ledgermq.dledger.store.snapshots import Snapshot
from tests.integration.dledger.group import Group, Member
from tests.support import until
from tests.support.disks import FaultyDisk


async def filled(group: Group, count: int = 300) -> tuple[Member, int]:
    """A leader whose log fills several files, read from the disk but for its end."""
    for member in group:
        member.cache_bytes = 1000
    await asyncio.gather(*(m.start() for m in group))
    leader = await group.leader()
    index = leader.put(*[b"x" * 1000 for _ in range(count)])
    await group.committed(index)
    return leader, index


async def test_a_follower_catches_up_while_clients_wait_for_the_disk(tmp_path: Path) -> None:
    disk = FaultyDisk()
    group = Group(tmp_path, 3, disk=disk)
    leader, _ = await filled(group, 10)
    away = group.followers(leader)[0]
    await away.close()
    index = leader.put(*[b"x" * 1000 for _ in range(300)])
    await group.committed(index)
    disk.hold(name="pread", when=lambda _: threading.current_thread().name.startswith("pull"))
    reads = [asyncio.ensure_future(leader.log.read_entry(i)) for i in range(50)]
    await away.start()
    await group.committed(index)
    assert not any(read.done() for read in reads)
    disk.release()
    assert all(await asyncio.gather(*reads))
    await asyncio.gather(*(m.close() for m in group))


async def test_entry_removed_during_its_read_is_not_damage(tmp_path: Path) -> None:
    disk = FaultyDisk()
    group = Group(tmp_path, 1, disk=disk)
    leader, index = await filled(group)
    log = leader.log
    await log.save_snapshot(Snapshot(index, log.core.term, b"s", complete=True))
    first = log.ledger.segment_begins()[2][1]
    disk.hold(name="pread", when=lambda call: call.is_in_thread)
    passed, kept = (asyncio.ensure_future(log.read_entry(i)) for i in (first - 1, first))
    await until(lambda: disk.waiting)
    log.move_begin(first)
    disk.release()
    data = await kept
    assert data is not None
    assert entry.decode(data).log_index == first
    assert await passed is None
    assert await log.read_entry(first - 1) is None
    assert not log.stopped
    await leader.close()
