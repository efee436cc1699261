"""Records and snapshots that no follower could receive stop neither a node nor its group."""

import shutil

import pytest

from ledgermq.dledger import server, snapshot_transfer
from ledgermq.dledger.errors import CallerError, DiskFullError
from ledgermq.dledger.rpc.codec import MAX_RECORD_BYTES
from ledgermq.dledger.store.snapshots import Snapshot
from tests.support import until

from .group import Group, running


async def test_record_over_the_limit_is_refused_without_reserve_too(tmp_path):
    async with running(Group(tmp_path, segment_bytes=64 << 20)) as group:
        leader = await group.leader()
        with pytest.raises(CallerError, match=f"the maximum is {MAX_RECORD_BYTES}"):
            leader.log.stage_batch([b"short", bytes(MAX_RECORD_BYTES + 1)])
        assert (await group.agree(leader.put(b"next")))[-1][1] == b"next"


async def test_snapshot_over_the_limit_is_not_saved_and_stops_no_follower(
    tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr(snapshot_transfer, "MAX_SNAPSHOT_BYTES", 1000)
    async with running(Group(tmp_path)) as group:
        leader = await group.leader()
        index, log = leader.put(*[bytes(1000)] * 200), leader.log
        await group.committed(index)
        snapshot = Snapshot(index, log.core.term, bytes(1001), complete=True)
        with pytest.raises(DiskFullError, match="has 1001 bytes, and the limit is 1000"):
            await log.save_snapshot(snapshot)
        assert log.snapshots.newest is None

        # An older release saves it.
        monkeypatch.setattr(server, "check_saved_size", lambda _snapshot: None)
        await log.save_snapshot(snapshot)
        log.move_begin(log.ledger.segment_begins()[2][1])
        wiped = group.followers(leader)[0]
        await wiped.close()
        shutil.rmtree(wiped.config.folder)
        await wiped.start()
        await until(lambda: "sends a snapshot of 1001 bytes" in caplog.text)
        assert (wiped.stops, wiped.installed) == ([], [])
