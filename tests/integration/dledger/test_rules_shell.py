"""Duties of the shell: senders of messages, order of writes, state that ends with a role.

Each of these rules was broken by a mutant that no other quick test noticed.
"""

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from ledgermq.base.errors import FrameError
from ledgermq.dledger.disk import Disk
from ledgermq.dledger.errors import DamagedError, InvariantError
from ledgermq.dledger.host import Host
from ledgermq.dledger.ids import NodeId, Standing
from ledgermq.dledger.raft import events as ev
from ledgermq.dledger.raft.effects import ReceiveSnapshot
from ledgermq.dledger.raft.messages import Heartbeat, InstallSnapshot, VoteReply
from ledgermq.dledger.rpc import codec
from ledgermq.dledger.snapshot_transfer import SnapshotReceiver
from ledgermq.dledger.store.member_store import MemberStore
from ledgermq.dledger.store.snapshots import Snapshot
from tests.integration.dledger.group import Group, Member, running
from tests.support.disks import FaultyDisk, PowerCut
from tests.unit.dledger.logs import SEGMENT_BYTES, append, entries

N0, N1, N2 = (NodeId(f"n{i}") for i in range(3))
BODIES = [bytes([65 + i]) * 900 for i in range(10)]


def nothing(*_: Any) -> None:
    return None


def opened(folder: Path, disk: Disk | None = None) -> MemberStore:
    host = Host(disk=disk) if disk is not None else Host()
    return MemberStore(
        folder, None, group="G", self_id="n0", segment_bytes=SEGMENT_BYTES, host=host
    )


# --- leadership -----------------------------------------------------------------------------------


async def test_staged_records_are_dropped_when_leadership_ends(tmp_path: Path) -> None:
    """A record of an earlier term must not be written behind the next leader's entries."""
    async with running(Group(tmp_path)) as group:
        leader = await group.leader()
        end = leader.put(b"before")
        await group.committed(end)
        ledger, term = leader.log.ledger, leader.log.core.term
        other = group.followers(leader)[0].id
        leader.put(b"never written")
        reply = VoteReply(other, term + 1, term + 1, granted=False, pre=False)
        leader.log._step(ev.Received(reply))
        assert not leader.log.is_leader
        assert (ledger.staged_index, ledger.end_index) == (end, end)
        following = await group.leader()
        last = following.put(b"after")
        found = await group.agree(last)
        assert b"never written" not in [body for _, body in found]


async def test_message_of_another_sender_is_refused(tmp_path: Path) -> None:
    async with running(Group(tmp_path)) as group:
        leader = await group.leader()
        me, other = group.followers(leader)
        message = Heartbeat(other.id, 99, -1, 1)
        frame = codec.decode(codec.encode_message(message)[4:])
        with pytest.raises(FrameError, match=f"{leader.id} sent a message of {other.id}"):
            me.log._on_frame(leader.id, frame)
        assert me.log.core.term < 99


def test_frame_with_flipped_bit_is_refused() -> None:
    frame = codec.encode_message(Heartbeat(N1, 4, 7, 2))[4:]
    for at in range(len(frame)):
        for bit in range(8):
            flipped = bytearray(frame)
            flipped[at] ^= 1 << bit
            with pytest.raises(FrameError):
                codec.decode(bytes(flipped))


@pytest.mark.traceback("this node stops: .*a bit has flipped")
async def test_damage_that_stops_a_node_is_known_at_next_start(tmp_path: Path) -> None:
    async with running(Group(tmp_path)) as group:
        leader = await group.leader()
        await group.committed(leader.put(b"x" * 100))
        member = group.followers(leader)[0]
        path = member.log.ledger.data.path_of(0)
        member.log._stop(DamagedError(path, 100, "a bit has flipped"))
        assert [str(e) for e in member.stops] == [f"{path}: damaged at byte 100: a bit has flipped"]
        await member.close()
        again = member.make()
        assert again.core.standing is Standing.DAMAGED
        await again.close()


# --- snapshots and the log's begin ----------------------------------------------------------------


class Core:
    """Records events and has no effects."""

    def __init__(self, commit: int = 9) -> None:
        self.commit = commit
        self.term = 5
        self.standing = Standing.MEMBER
        self.deadline_ms = 1 << 60
        self.events: list[ev.Event] = []

    def step(self, _: int, event: ev.Event) -> tuple[()]:
        self.events.append(event)
        return ()

    def wants_snapshot(self, _: InstallSnapshot) -> bool:
        return True


@asynccontextmanager
async def member_of(folder: Path, core: Core, disk: Disk | None = None) -> AsyncIterator[Member]:
    """A member that never starts, with ten entries unless the store has some."""
    member = Group(folder, segment_bytes=SEGMENT_BYTES).members[N0]
    member.host = Host(disk=disk) if disk is not None else Host()
    log: Any = member.make()
    log.core, log._peers.send = core, nothing
    if log.ledger.end_index < 0:
        append(log.ledger, BODIES)
    try:
        yield member
    finally:
        log.stopped = True
        await log.close()


async def test_snapshot_is_saved_after_its_entries_are_synced(tmp_path: Path) -> None:
    disk = FaultyDisk()
    async with member_of(tmp_path, Core(), disk) as member:
        log = member.log
        await log.save_snapshot(Snapshot(3, 1, b"at 3", complete=True))
        append(log.ledger, BODIES)
        disk.hold()
        order: list[str] = []
        log.snapshots.save = lambda snapshot: order.append(f"saved {snapshot.index}")  # type: ignore[method-assign]
        saving = asyncio.ensure_future(log.save_snapshot(Snapshot(17, 1, b"", complete=True)))
        # A snapshot that did not wait would be saved in one of these turns.
        for _ in range(3):
            await asyncio.get_running_loop().run_in_executor(log._readers, nothing)
        order.append("synced")
        disk.release()
        await saving
        assert order == ["synced", "saved 17"]


@pytest.mark.parametrize(
    ("snapshot", "commit", "moves"),
    [
        pytest.param(None, 9, False, id="no snapshot"),
        pytest.param(2, 9, False, id="one that ends too early"),
        pytest.param(3, 9, True, id="one that ends just before"),
        pytest.param(9, 2, False, id="not committed"),
        pytest.param(9, 3, True, id="just committed"),
    ],
)
async def test_begin_moves_only_over_committed_entries_in_a_snapshot(
    snapshot: int | None, commit: int, moves: bool, tmp_path: Path
) -> None:
    core = Core(commit)
    async with member_of(tmp_path, core) as member:
        log = member.log
        if snapshot is not None:
            await log.save_snapshot(Snapshot(snapshot, 1, b"", complete=True))
        core.events.clear()
        if moves:
            log.move_begin(4)
            assert (log.begin.index, core.events) == (4, [ev.BeginMoved(4)])
        else:
            with pytest.raises(InvariantError, match="the log cannot begin at 4"):
                log.move_begin(4)
            assert (log.begin.index, core.events) == (0, [])
            assert len(entries(log.ledger)) == len(BODIES)


# --- snapshot transfer ----------------------------------------------------------------------------


def piece(offset: int, *, total: int = 6, session: int = 1, sender: NodeId = N1) -> InstallSnapshot:
    return InstallSnapshot(sender, 5, session, 99, 4, 8 * SEGMENT_BYTES, 77, 120, 5, total, offset)


def test_pieces_of_two_snapshots_are_not_mixed() -> None:
    receiver = SnapshotReceiver()
    assert receiver.take(piece(0), b"abc") == 3
    # The connection broke, and the leader has another snapshot of the same index by now.
    assert receiver.take(piece(0, session=2), b"xyz") == 3
    assert receiver.whole(piece(0, session=2)) is None
    assert receiver.take(piece(3, session=2), b"uvw") == 6
    assert receiver.whole(piece(3, session=2)) == Snapshot(120, 5, b"xyzuvw", complete=False)


def test_last_piece_does_not_complete_another_snapshot() -> None:
    receiver = SnapshotReceiver()
    receiver.take(piece(0), b"abc")
    assert receiver.take(piece(3, sender=N2), b"uvw") == 0
    assert receiver.whole(piece(3, sender=N2)) is None


def test_repeated_or_early_piece_is_ignored() -> None:
    receiver = SnapshotReceiver()
    assert receiver.take(piece(3), b"def") == 0
    assert receiver.take(piece(0), b"abc") == 3
    assert receiver.take(piece(0), b"abc") == 3
    assert receiver.take(piece(3), b"def") == 6
    whole = receiver.whole(piece(3))
    assert whole is not None
    assert whole.payload == b"abcdef"


async def test_crash_during_snapshot_install_leaves_log_or_snapshot(tmp_path: Path) -> None:
    """An emptied log always has a snapshot of the state before it."""
    cut, calls, ends = True, 0, set()
    while cut:
        folder = tmp_path / str(calls)
        store = opened(folder / N0)
        append(store.ledger, BODIES)
        store.ledger.save_mark(3)
        store.close(3)
        cut = await interrupted(folder, calls)
        store = opened(folder / N0)
        begin, snapshot = store.ledger.begin.index, store.snapshots.newest
        assert store.ledger.damage is None, calls
        if begin == 0:
            assert [body for _, body in entries(store.ledger)] == BODIES, calls
        else:
            assert (begin, store.ledger.end_index) == (100, 99), calls
            assert snapshot == Snapshot(120, 5, b"abcdef", complete=False), calls
        ends.add(begin)
        store.close(None)
        calls += 1
    assert ends == {0, 100}


def take_snapshot(log: Any) -> None:
    """Receive a snapshot of one piece."""
    log._payload = b"abcdef"
    log._take_snapshot(ReceiveSnapshot(piece(0)))


async def interrupted(folder: Path, calls: int) -> bool:
    """Install a snapshot on a disk that dies after so many changes; return whether it did."""
    core, disk = Core(), FaultyDisk()
    async with member_of(folder, core, disk) as member:
        disk.die_after(calls)
        try:
            take_snapshot(member.log)
        except PowerCut:
            assert (core.events, member.installed) == ([], [])
            return True
        assert core.events == [ev.SnapshotInstalled(1, 99, 4)]
        assert member.installed == [Snapshot(120, 5, b"abcdef", complete=False)]
        return False


async def test_snapshot_waits_for_running_save_of_snapshot(tmp_path: Path) -> None:
    """Two writers would remove each other's temporary files."""
    may_save, order = threading.Event(), list[int]()

    def save(snapshot: Snapshot) -> None:
        if snapshot.index == 7:
            may_save.wait(10)
        order.append(snapshot.index)

    async with member_of(tmp_path, Core()) as member:
        log = member.log
        await log.save_snapshot(Snapshot(9, 1, b"", complete=True))  # syncs the log
        log.snapshots.save = save  # type: ignore[method-assign]
        saving = asyncio.ensure_future(log.save_snapshot(Snapshot(7, 1, b"", complete=True)))
        await asyncio.sleep(0)
        threading.Timer(0.05, may_save.set).start()
        take_snapshot(log)
        assert order == [7, 120]
        await saving
