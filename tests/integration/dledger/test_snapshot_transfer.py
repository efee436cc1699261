"""A follower whose log is replaced by a snapshot of several pieces."""

import asyncio
import shutil
from pathlib import Path

from ledgermq.dledger.ids import NodeId
from ledgermq.dledger.raft.messages import InstallSnapshotReply, Message
from ledgermq.dledger.snapshot_transfer import PIECE_BYTES
from ledgermq.dledger.store.snapshots import Snapshot, SnapshotStore
from tests.integration.dledger.group import Group


async def test_lost_snapshot_reply_only_needs_a_new_session(
    tmp_path: Path,
) -> None:
    group = Group(tmp_path, 3)
    await asyncio.gather(*(m.start() for m in group))
    leader = await group.leader()
    index = leader.put(*[b"x" * 1000 for _ in range(300)])
    await group.committed(index)
    payload = b"s" * (3 * PIECE_BYTES)
    for member in group:
        log = member.log
        await log.save_snapshot(Snapshot(index, log.core.term, payload, complete=True))
        log.move_begin(log.ledger.segment_begins()[2][1])
    away = group.followers(leader)[0]
    await away.close()
    shutil.rmtree(away.config.folder)
    peers = away.make()._peers
    send, replies = peers.send, 0

    def lose_the_second(peer: NodeId, message: Message) -> None:
        nonlocal replies
        if isinstance(message, InstallSnapshotReply):
            replies += 1
            if replies == 2:
                peers._control[peer].hang_up()
        send(peer, message)

    peers.send = lose_the_second  # type: ignore[method-assign]
    await away.log.start()
    await group.committed(index)
    assert away.installed[0].payload == payload
    assert replies > 3
    await asyncio.gather(*(m.close() for m in group))


async def test_kill_before_log_is_emptied_commits_nothing(tmp_path: Path) -> None:
    group = Group(tmp_path, 3)
    await asyncio.gather(*(m.start() for m in group))
    away = await group.leader()
    others = group.followers(away)
    await asyncio.gather(*(m.close() for m in others))
    away.put(b"never", b"committed")
    await asyncio.sleep(0.05)
    await away.close()
    await asyncio.gather(*(m.start() for m in others))
    leader = await group.leader()
    index = leader.put(*[b"x"] * 40)
    await group.committed(index, others)
    snapshot = Snapshot(index, leader.log.core.term, b"of the leader", complete=False)
    SnapshotStore(away.config.folder / "snapshot").save(snapshot)
    await away.start()
    await group.committed(index)
    assert not away.stops
    assert await away.all_entries(index) == await leader.all_entries(index)
    await asyncio.gather(*(m.close() for m in group))
