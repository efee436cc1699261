"""Dispatch of many entries at once gives the same as dispatch of one after the other."""

import asyncio
from pathlib import Path
from random import Random

import pytest

from ledgermq.base.errors import PeerError
from ledgermq.broker.app import BrokerApp
from ledgermq.broker.group import dispatch, keeper
from ledgermq.broker.group.dispatch import Dispatcher
from ledgermq.broker.interfaces import AppendResult, Arrivals, OutgoingRecord
from ledgermq.broker.queues.consume_queue import Unit
from ledgermq.dledger.errors import DiskFullError
from ledgermq.remoting.message import decode_record, java_hash, pack_host
from ledgermq.remoting.names import INTERNAL_TOPIC
from tests.support import until
from tests.support.brokers import Brokers, pull_all
from tests.unit.broker.fakes import topic as topic_config

BORN = pack_host("1.2.3.4:5")
Outcome = AppendResult | PeerError


class Watch:
    """Records the progress of each dispatcher after each chunk, and the arrivals it reported."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.states: dict[Dispatcher, dict[int, tuple[int, int, int]]] = {}
        self.arrived: dict[Dispatcher, Arrivals] = {}
        apply = Dispatcher._apply

        def watched(dispatcher: Dispatcher, data: bytes, arrivals: Arrivals) -> None:
            apply(dispatcher, data, arrivals)
            progress = dispatcher._progress
            state = (progress.term, progress.store_ms, progress.end_pos)
            self.states.setdefault(dispatcher, {})[progress.index] = state
            told = self.arrived.setdefault(dispatcher, {})
            for key, codes in arrivals.items():
                told.setdefault(key, []).extend(codes)

        patch.setattr(Dispatcher, "_apply", watched)


@pytest.fixture
def watch(monkeypatch: pytest.MonkeyPatch) -> Watch:
    """Save snapshots only for deleted topics, so that a copy begins with the first entry."""
    monkeypatch.setattr(keeper, "_FLUSH_S", 3600)
    return Watch(monkeypatch)


def message(topic: str = "T", queue_id: int = 0, tag: str = "A", size: int = 5) -> OutgoingRecord:
    properties = f"KEYS\x01k\x02TAGS\x01{tag}\x02" if tag else ""
    return OutgoingRecord(topic, queue_id, b"b" * size, properties.encode(), 0, 0, 1, BORN)


class HeldCommits:
    """Delays the dispatch of a node's committed entries."""

    def __init__(self, app: BrokerApp) -> None:
        self._dispatcher = app.dispatcher
        self._log = app.log
        self._committed = app.dispatcher.committed
        self._told = -1
        app.dispatcher.committed = self._hold  # type: ignore[method-assign]

    def _hold(self, index: int) -> None:
        self._told = max(self._told, index)

    async def commits_all(self) -> int:
        """Wait until the whole log is committed, without dispatching it."""
        await asyncio.sleep(0)  # staged entries are written
        end = self._log.ledger.end_index
        await until(lambda: self._told >= end, what="the commits")
        return end

    async def release(self, index: int | None = None) -> None:
        """Dispatch up to `index`; without it everything, also later commits."""
        if index is None:
            self._dispatcher.committed = self._committed  # type: ignore[method-assign]
            index = await self.commits_all() if self._told < 0 else self._told
        self._committed(index)
        await until(lambda: self._dispatcher.applied >= index, what=f"dispatch up to {index}")


def all_units(app: BrokerApp) -> dict[tuple[str, int], list[Unit]]:
    queues = app.dispatcher.queues
    return {
        (row.topic, row.queue_id): queues.get(row.topic, row.queue_id).read(0, 1 << 20)
        for row in queues.rows()
        if row.topic != INTERNAL_TOPIC and row.max_offset
    }


async def compare_with_a_copy(group: Brokers, watch: Watch, patch: pytest.MonkeyPatch) -> None:
    """Check that a copy of the node, built from the log entry by entry, has the same state."""
    app = await group.leader()
    # The row of a consumer group's first pull follows the reply.
    await until(lambda: not app.node.pending_count)
    await until(lambda: app.dispatcher.applied == app.log.ledger.end_index)
    end = app.dispatcher.applied
    with patch.context() as one_by_one:
        one_by_one.setattr(dispatch, "_CHUNK_BYTES", 1)
        async with app.dispatcher._keeper._busy:
            copy = await group.copy()
        await until(lambda: copy.node.ready, what="a copy that leads")
    assert all_units(copy) == all_units(app)
    assert copy.metadata.topics == app.metadata.topics
    ours, theirs = watch.states[app.dispatcher], watch.states[copy.dispatcher]
    assert ours[end] == theirs[end]
    assert {i: s for i, s in ours.items() if i in theirs} == {
        i: s for i, s in theirs.items() if i in ours
    }
    if 0 in theirs:  # there was no snapshot
        assert watch.arrived[copy.dispatcher] == watch.arrived[app.dispatcher]


async def settled(outcomes: list[Outcome], count: int) -> list[AppendResult]:
    """Wait for `count` answers and check that all succeeded."""
    await until(lambda: len(outcomes) == count, what="the answers")
    assert not [o for o in outcomes if isinstance(o, PeerError)]
    return [o for o in outcomes if isinstance(o, AppendResult)]


async def test_chunks_match_single_entries(
    tmp_path: Path, watch: Watch, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Brokers(tmp_path, mapped_file_size_commit_log=65536) as group:
        await group.create_topic("T", 3)
        await group.create_topic("U")
        app = await group.leader()
        now_ms = 4_000_000_000_000
        app.replica.node.records.wall_ms = lambda: now_ms
        outcomes: list[Outcome] = []
        for n in range(60):
            now_ms += (n * 7) % 5 - 1  # sometimes the clock goes back
            big = 9000 if n % 5 == 0 else n  # large ones fill the segments
            tag = ("", "TagA", "标签")[n % 3]
            app.node.append(message("TTU"[n % 3], n % 2, tag, big), outcomes.append)
            if n == 45:
                app.node.commit_offset("G", "T", 0, 1)
                app.node.flush_offsets()  # appends an entry that is in no queue
            if n % 10 == 9:
                await asyncio.sleep(0)
            if n % 20 == 19:
                await until(lambda n=n: len(outcomes) > n, what="the answers")
        await settled(outcomes, 60)
        await group.send("T")
        assert len(app.log.ledger.segment_begins()) >= 2
        await compare_with_a_copy(group, watch, monkeypatch)
        for (topic, queue_id), units in all_units(app).items():
            for offset, unit in enumerate(units):
                raw = await app.reader.read_record(unit.physical_offset)
                assert raw is not None
                found = decode_record(raw)
                assert (found.topic, found.queue_id, found.queue_offset) == (
                    topic,
                    queue_id,
                    offset,
                )
                assert unit.tags_code == (java_hash(found.tag) if found.tag else 0)


@pytest.mark.parametrize("seed", range(4))
async def test_topic_changes_between_sends(
    tmp_path: Path, watch: Watch, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """Topics are created, changed and deleted while their messages wait for dispatch."""
    random = Random(seed)
    async with Brokers(tmp_path) as group:
        await group.create_topic("T", 2)
        app = await group.leader()
        outcomes: list[Outcome] = []
        changes: list[asyncio.Task[None]] = []
        count = 0
        for step in range(120):
            held = random.choice(["T", "T", "U", "V"])
            match random.randrange(12):
                case 0:
                    config = topic_config(held, random.randint(1, 4))
                    changes.append(asyncio.create_task(app.node.put_topic(config)))
                case 1 if held != "T":
                    changes.append(asyncio.create_task(app.node.delete_topic(held)))
                case 2:
                    await asyncio.sleep(0)
                case _:
                    count += 1
                    app.node.append(message(held, step % 2, f"tag{step}", step), outcomes.append)
        await asyncio.gather(*changes)
        await until(lambda: len(outcomes) == count, what="the answers")
        await until(lambda: app.dispatcher.applied == app.log.ledger.end_index)
        assert {o.code for o in outcomes if isinstance(o, PeerError)} <= {17}
        assert not app.failed.done()
        await compare_with_a_copy(group, watch, monkeypatch)


@pytest.mark.parametrize("step_by_step", [True, False])
async def test_topic_recreated_before_its_records_are_dispatched(
    tmp_path: Path, watch: Watch, monkeypatch: pytest.MonkeyPatch, step_by_step: bool
) -> None:
    async with Brokers(tmp_path) as group:
        await group.create_topic("T", 2)
        await group.create_topic("U")
        app = await group.leader()
        held = HeldCommits(app)
        outcomes: list[Outcome] = []
        first = app.log.ledger.end_index + 1
        for n in range(3):
            app.node.append(message("T", n % 2), outcomes.append)
        deleting = asyncio.create_task(app.node.delete_topic("T"))
        await asyncio.sleep(0)
        # After the deletion, like a message that was in flight when the topic was deleted.
        app.node.pending.place(message("T", 0, "Late"), outcomes.append)
        app.node.append(message("U"), outcomes.append)
        making = asyncio.create_task(app.node.put_topic(topic_config("T", 1)))
        await asyncio.sleep(0)
        app.node.pending.place(message("U", 0, "B", 9), outcomes.append)
        end = await held.commits_all()
        assert end == first + 7
        for index in range(first, end + 1) if step_by_step else ():
            held._committed(index)
            for _ in range(4):
                await asyncio.sleep(0)
        await held.release()
        await asyncio.gather(deleting, making)
        await settled(outcomes, 6)
        assert app.metadata.topics["T"].write_queue_nums == 1
        assert all_units(app).keys() == {("U", 0)}
        assert [u.tags_code for u in all_units(app)["U", 0]] == [java_hash("A"), java_hash("B")]
        assert await group.send("T", b"new") == 0
        assert [m.body for m in await pull_all(group, "T")] == [b"new"]
        await compare_with_a_copy(group, watch, monkeypatch)


async def test_queue_offsets_of_a_failed_write_are_used_again(
    tmp_path: Path, watch: Watch, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object) -> None:
        raise DiskFullError("data: no room left on the device")

    async with Brokers(tmp_path, flush_disk_type="ASYNC_FLUSH") as group:
        await group.create_topic("T", 2)
        app = await group.leader()
        held = HeldCommits(app)
        outcomes: list[Outcome] = []
        app.node.append(message("T", 0, "Written"), outcomes.append)
        end = await held.commits_all()  # in the log, not yet dispatched
        for n in range(3):
            app.node.append(message("T", n % 2, "Lost", 40), outcomes.append)
        with monkeypatch.context() as patch:
            patch.setattr(app.log.ledger.data, "write", full)
            app.log.flush_now()
        assert [o.code for o in outcomes if isinstance(o, PeerError)] == [14] * 3
        for n in range(4):
            app.node.append(message("T", 1 - n % 2, f"Next{n}", n), outcomes.append)
        assert app.log.ledger.staged_index == end + 4
        await held.release()
        await until(lambda: len(outcomes) == 8, what="the answers")
        await until(lambda: app.dispatcher.applied == end + 4)
        tags = {q: [u.tags_code for u in all_units(app)["T", q]] for q in (0, 1)}
        assert tags == {
            0: [java_hash(t) for t in ("Written", "Next1", "Next3")],
            1: [java_hash(t) for t in ("Next0", "Next2")],
        }
        assert await group.send("T") == 3
        await compare_with_a_copy(group, watch, monkeypatch)


async def test_a_follower_delays_the_dispatch_of_few_bytes_only(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        leader, (follower, _) = await group.leader(), await group.followers()
        await until(lambda: not follower.dispatcher._is_delayed)
        monkeypatch.setattr(dispatch, "_FOLLOWER_DELAY_S", 3600)
        await group.send("T")
        await until(lambda: follower.log.core.commit == leader.log.core.commit)
        assert follower.engine.reader.max_offset("T", 0) == 0
        await group.send("T", bytes(dispatch._FOLLOWER_BYTES))
        await until(lambda: follower.engine.reader.max_offset("T", 0) == 2)
