"""A group with slow, full and failing disks, and which entries count as durable."""

import asyncio
import errno
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from ledgermq.dledger.errors import DiskFullError
from ledgermq.dledger.flusher import Flusher
from ledgermq.dledger.ids import NodeId
from tests.integration.dledger.group import Group, Member, errors_in, running
from tests.support import until
from tests.support.disks import FaultyDisk
from tests.unit.dledger.logs import append, entries, flip, open_small, place


@pytest.fixture
def disk() -> FaultyDisk:
    return FaultyDisk()


async def test_no_commit_before_a_majority_has_synced(tmp_path: Path, disk: FaultyDisk) -> None:
    async with running(Group(tmp_path, disk=disk)) as group:
        leader = await group.leader()
        end = leader.put(b"before")
        await group.committed(end)
        fast = group.followers(leader)[1]
        disk.hold("/data/", when=lambda call: f"/{fast.id}/" not in str(call.path))
        end = leader.put(b"after")
        await until(lambda: all(m.log.ledger.end_index == end for m in group), what="written")
        await until(lambda: leader.log.core.match_of(fast.id) == end, what="one has synced")
        assert all(m.log.core.commit == end - 1 for m in group)
        disk.release()
        await group.committed(end)


async def test_async_flush_commits_before_fsync(tmp_path: Path, disk: FaultyDisk) -> None:
    async with running(Group(tmp_path, disk=disk, sync_flush=False)) as group:
        leader = await group.leader()
        disk.hold("/data/")
        end = leader.put(b"x")
        await group.committed(end)
        disk.release()


async def test_follower_with_full_disk_recovers(
    tmp_path: Path, disk: FaultyDisk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ledgermq.dledger.server._DISK_FULL_RETRY_S", 0.05)
    async with running(Group(tmp_path, disk=disk)) as group:
        leader = await group.leader()
        await group.committed(leader.put(b"x"))
        full = group.followers(leader)[0]
        held = full.log.ledger.end_index
        disk.fail("pwrite", errno.ENOSPC, path=f"/{full.id}/data/")
        end = leader.put(b"a" * 1000, b"b")
        await group.committed(end, [m for m in group if m is not full])
        assert full.log.ledger.end_index == held == full.log.core.last_index
        assert await full.all_entries(held) == (await leader.all_entries(end))[: held + 1]
        disk.repair()
        await group.agree(end)
        assert not any(m.stops for m in group)


async def test_a_full_leader_refuses_and_hands_over(tmp_path: Path, disk: FaultyDisk) -> None:
    async with running(Group(tmp_path, disk=disk)) as group:
        leader = await group.leader()
        end = leader.put(b"x")
        await group.committed(end)
        disk.fail("pwrite", errno.ENOSPC, path=f"/{leader.id}/data/")
        leader.put(b"refused")
        await until(lambda: leader.failed, what="the refusal")
        assert isinstance(leader.failed[0], DiskFullError)
        assert leader.log.ledger.end_index == end
        other = await group.leader(other_than=leader)
        end = other.put(b"taken")
        disk.repair()
        found = await group.agree(end)
        assert found[-1][1] == b"taken"
        assert not any(m.stops for m in group)


async def test_leader_retries_its_first_entry_on_full_disk(
    tmp_path: Path,
    disk: FaultyDisk,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr("ledgermq.dledger.server._DISK_FULL_RETRY_S", 0.05)
    disk.fail("pwrite", errno.ENOSPC, path="/data/")
    async with running(Group(tmp_path, disk=disk)) as group:
        await until(lambda: any("cannot lead yet" in t for t in errors_in(caplog)), what="said")
        disk.repair()
        leader = await group.leader()
        await group.agree(leader.put(b"x"))


@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.traceback("this node stops: .*Input/output error")
async def test_a_failed_sync_stops_the_node_and_the_others_go_on(
    tmp_path: Path, disk: FaultyDisk, role: str
) -> None:
    async with running(Group(tmp_path, disk=disk)) as group:
        leader = await group.leader()
        end = leader.put(b"x")
        await group.committed(end)
        bad = leader if role == "leader" else group.followers(leader)[0]
        disk.fail("fdatasync", path=f"/{bad.id}/data/")
        leader.put(b"y")
        await until(lambda: bad.stops, what="the node stops")
        assert "fdatasync failed" in str(bad.stops[0])
        disk.repair()
        await bad.close()
        leader = await group.leader()
        await group.committed(leader.put(b"z"))
        await bad.start()  # the lock is free; unsynced entries are written again
        await group.agree(leader.log.ledger.end_index)


@pytest.mark.traceback("this node stops: .*checksum differs")
async def test_damaged_entry_stops_only_the_leader(tmp_path: Path) -> None:
    group = Group(tmp_path)
    for m in group:
        m.cache_bytes = 1000
    async with running(group):
        leader = await group.leader()
        behind, other = group.followers(leader)
        await behind.close()
        end = leader.put(*[b"%d" % i * 100 for i in range(50)])
        await group.committed(end)
        leader.put(*[b"x" * 900] * 3)
        await group.committed(end + 3)
        path, at, _ = place(leader.log.ledger, 20)
        flip(path, at + 60)
        await other.close()  # on a busy machine it could become the leader, and serve the entry
        await behind.start()
        await until(lambda: leader.stops, what="the leader stops")
        assert str(path) in str(leader.stops[0])
        await other.start()
        new = await group.leader(other_than=leader)
        await group.committed(new.put(b"y"), [m for m in group if m is not leader])


async def test_entries_that_do_not_continue_the_log_are_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("ledgermq.dledger.server._DISK_FULL_RETRY_S", 0.05)
    async with running(Group(tmp_path)) as group:
        leader = await group.leader()
        await group.committed(leader.put(b"x"))
        leader.log._steady = None  # it writes to the connections
        real = leader.log._peers.send_push
        spoiled: list[bytes] = []

        def send_push(peer: NodeId, push: Any, entries: bytes) -> None:
            if entries and not spoiled:
                spoiled.append(entries)
                entries = entries[:-1] + b"?"
            real(peer, push, entries)

        monkeypatch.setattr(leader.log._peers, "send_push", send_push)
        end = leader.put(b"y")
        await group.agree(end)
        assert any("checksum differs" in t for t in errors_in(caplog))
        assert not any(m.stops for m in group)


@pytest.mark.traceback("a mistake in the broker")
async def test_unexpected_error_stops_the_node(tmp_path: Path) -> None:
    group = Group(tmp_path, count=1)
    member: Member = group.members[NodeId("n0")]
    async with running(group):
        leader = await group.leader()

        def fails(*_: object) -> None:
            raise ValueError("a mistake in the broker")

        log = member.log
        log._callbacks = replace(log._callbacks, on_commit=fails)
        leader.put(b"x")
        await until(lambda: member.stops, what="the node stops")
        assert "a mistake in the broker" in str(member.stops[0])
        assert not log._timers


# --- the flusher alone ----------------------------------------------------------------------------


async def test_sync_begun_before_a_cut_proves_nothing(tmp_path: Path, disk: FaultyDisk) -> None:
    ledger = open_small(tmp_path / "n0", disk=disk)
    durable: list[int] = []
    flusher = Flusher(ledger, on_durable=durable.append, on_failure=pytest.fail)
    append(ledger, [b"a", b"b", b"c"])
    flusher.request()
    flusher.settle()
    ledger.truncate(1)
    flusher.cut(0)
    append(ledger, [b"x"], term=2)
    flusher.request()
    await until(lambda: durable, what="the second sync")
    assert durable == [1]
    flusher.close()
    ledger.close(0)


async def test_entries_written_during_a_sync_join_the_next_one(
    tmp_path: Path, disk: FaultyDisk
) -> None:
    ledger = open_small(tmp_path / "n0", disk=disk)
    durable: list[int] = []
    flusher = Flusher(ledger, on_durable=durable.append, on_failure=pytest.fail)

    async def durable_when_synced(index: int) -> list[int]:
        await flusher.wait_synced(index)
        return list(durable)

    disk.hold("/data/")
    for body in (b"a", b"b", b"c"):
        append(ledger, [body])
        flusher.request()
    waiting = asyncio.ensure_future(durable_when_synced(1))
    await asyncio.sleep(0)
    disk.release()
    await until(lambda: durable[-1:] == [2], what="all synced")
    assert durable == await waiting == [0, 2]
    flusher.request_mark(1)
    flusher.request_mark(1)
    await until(lambda: ledger.marks.mark.index == 2, what="the mark")
    flusher.close()
    ledger.close(0)


async def test_syncs_do_not_wait_for_the_mark(tmp_path: Path, disk: FaultyDisk) -> None:
    ledger = open_small(tmp_path / "n0", disk=disk)
    durable: list[int] = []
    flusher = Flusher(ledger, on_durable=durable.append, on_failure=pytest.fail)
    disk.hold("/mark")
    append(ledger, [b"a"])
    flusher.request_mark(0)
    await until(lambda: durable == [0], what="the mark's entries")
    append(ledger, [b"b"])
    flusher.request()
    await until(lambda: durable == [0, 1], what="the next sync")
    assert ledger.marks.mark.index < 0
    disk.release()
    flusher.close()
    assert ledger.marks.mark.index == 0
    ledger.close(0)


async def test_cut_drops_the_mark_that_waits_for_a_sync(tmp_path: Path, disk: FaultyDisk) -> None:
    ledger = open_small(tmp_path / "n0", disk=disk)
    flusher = Flusher(ledger, on_durable=lambda _: None, on_failure=pytest.fail)
    append(ledger, [b"a", b"b"])
    flusher.request_mark(0)
    flusher.settle()
    ledger.truncate(1)
    flusher.cut(0)
    append(ledger, [b"longer"])
    await flusher.wait_synced(1)
    flusher.close()
    assert ledger.marks.mark.index < 0
    ledger.close(0)


async def test_closed_flusher_ignores_requests(tmp_path: Path, disk: FaultyDisk) -> None:
    ledger = open_small(tmp_path / "n0", disk=disk)
    durable: list[int] = []
    flusher = Flusher(ledger, on_durable=durable.append, on_failure=pytest.fail)
    append(ledger, [b"a"])
    flusher.request()
    append(ledger, [b"b"])
    flusher.close()
    await until(lambda: durable == [0], what="the sync under way")
    flusher.request()
    flusher.request_mark(0)
    assert entries(ledger) == [(1, b"a"), (1, b"b")]
    ledger.close(0)
