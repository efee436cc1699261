"""A master saves one topic, group or offset in a time that does not depend on the others."""

import errno
import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ledgermq.broker.standalone import tables
from ledgermq.broker.state.offset_keys import nested
from ledgermq.broker.state.parts.groups import GroupPut, OffsetsPut
from ledgermq.broker.state.parts.topics import TopicDelete, TopicPut
from ledgermq.dledger.disk import OsDisk
from ledgermq.dledger.errors import DiskFullError
from tests.support.disks import FaultyDisk, PowerCut
from tests.unit.broker.fakes import topic
from tests.unit.dledger.power import PowerDisk

from .test_tables import Broker, again, group


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(1) as threads:
        yield threads


@pytest.fixture(autouse=True)
def _any_table_is_long(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tables, "SHORT_FILE", 0)


async def put(broker: Broker, *names: str) -> None:
    """Create topics as the node does, each one saved before the next."""
    for name in names:
        broker.do(TopicPut(topic(name)))
        await broker.tables.save_topic(name)


async def move(broker: Broker, *offsets: int, topic: str = "T") -> None:
    """Set the offset of a group as the node does, each one saved before the next."""
    for offset in offsets:
        moved = {("g", topic, 0): offset}
        broker.do(OffsetsPut(nested(moved)))
        await broker.tables.save_some_offsets(moved)


async def test_a_new_row_costs_the_same_in_a_table_of_any_length(
    tmp_path: Path, threads: ThreadPoolExecutor
) -> None:
    disk = FaultyDisk()
    broker = Broker(tmp_path, disk, threads)
    costs: list[int] = []
    for length in (10, 1000):
        broker.do(*(TopicPut(topic(f"T{n:04}")) for n in range(length)))
        broker.do(*(GroupPut(group(f"g{n:04}")) for n in range(length)))
        broker.do(OffsetsPut({f"g{n:04}": {"T0000": {0: 5}} for n in range(length)}))
        await broker.save()
        disk.calls.clear()
        broker.do(TopicPut(topic("new")), GroupPut(group("new")))
        assert await broker.tables.save_topic("new")
        assert await broker.tables.save_group("new")
        await move(broker, 7, topic="T0001")
        costs.append(sum(size for _, size in disk.writes))
    assert costs[1] < costs[0] + 30, "more than the digits of longer counters"


async def test_new_rows_are_there_after_a_kill(tmp_path: Path, threads: ThreadPoolExecutor) -> None:
    broker = Broker(tmp_path, OsDisk(), threads)
    await put(broker, "A", "B", "C")
    broker.do(GroupPut(group("g")), GroupPut(group("h", retry_max_times=3)))
    await broker.tables.save_group("g")
    await broker.tables.save_group("h")
    broker.do(TopicPut(topic("B", 9)))
    await broker.tables.save_topic("B")
    assert list(broker.text("topics.json")["topicConfigTable"]) == ["A"]
    after = again(broker, threads)
    assert after.warnings == []
    assert after.state == broker.state
    assert after.metadata.topic_version == broker.metadata.topic_version
    # The next save brings the table up to date for a Java broker.
    await after.save()
    assert list(after.text("topics.json")["topicConfigTable"]) == ["A", "B", "C"]


async def test_set_offsets_are_there_after_a_kill(
    tmp_path: Path, threads: ThreadPoolExecutor
) -> None:
    broker = Broker(tmp_path, OsDisk(), threads)
    await put(broker, "T", "U")
    broker.do(OffsetsPut({"g": {"T": {0: 1, 1: 4}}, "h": {"T": {0: 3}}}))
    await broker.tables.save_offsets()
    await move(broker, 9, 2)
    await move(broker, 6, topic="U")
    assert broker.text("consumerOffset.json")["offsetTable"] == {
        "T@g": {"0": 1, "1": 4},
        "T@h": {"0": 3},
    }
    after = again(broker, threads)
    assert after.warnings == []
    assert after.state == broker.state
    assert after.metadata.offset_version == broker.metadata.offset_version
    # The next save brings the table up to date for a Java broker.
    await after.save()
    assert after.text("consumerOffset.json")["offsetTable"]["T@g"] == {"0": 2, "1": 4}


async def test_set_offsets_in_a_deleted_topic_do_not_come_back(
    tmp_path: Path, threads: ThreadPoolExecutor
) -> None:
    broker = Broker(tmp_path, OsDisk(), threads)
    await put(broker, "T", "U")
    await move(broker, 1, 2)
    broker.do(TopicDelete("T"))
    await broker.tables.save_offsets()
    await broker.tables.save_topics()
    # It was on its way while the topic was deleted.
    await broker.tables.save_some_offsets({("g", "T", 0): 3})
    await put(broker, "T")
    await move(broker, 5, topic="U")
    after = again(broker, threads)
    assert after.warnings == []
    assert after.metadata.offsets_of("g") == {"U": {0: 5}}


async def test_a_deleted_topic_does_not_come_back_from_the_journal(
    tmp_path: Path, threads: ThreadPoolExecutor
) -> None:
    broker = Broker(tmp_path, OsDisk(), threads)
    await put(broker, "A", "B", "C")
    broker.do(TopicDelete("B"))
    await broker.tables.save_topics()
    assert list(again(broker, threads).metadata.topics) == ["A", "C"]
    await put(broker, "D")
    assert list(again(broker, threads).metadata.topics) == ["A", "C", "D"]


async def test_a_table_that_another_program_has_written_is_taken_as_it_is(
    tmp_path: Path, threads: ThreadPoolExecutor
) -> None:
    broker = Broker(tmp_path, OsDisk(), threads)
    await put(broker, "A", "B")
    table = broker.text("topics.json")
    table["dataVersion"]["timestamp"] += 1
    (tmp_path / "topics.json").write_text(json.dumps(table))
    assert list(again(broker, threads).metadata.topics) == ["A"]


@pytest.mark.parametrize("cut", [1, 20, 60])
async def test_a_row_whose_write_was_cut_off_is_left_out(
    cut: int, tmp_path: Path, threads: ThreadPoolExecutor
) -> None:
    broker = Broker(tmp_path, OsDisk(), threads)
    await put(broker, "A", "B", "C")
    journal = tmp_path / "changedTopics.log"
    journal.write_bytes(journal.read_bytes()[: -1 - cut])
    assert list(again(broker, threads).metadata.topics) == ["A", "B"]
    await move(broker, 1, 2, 3, topic="A")
    journal = tmp_path / "changedOffsets.log"
    journal.write_bytes(journal.read_bytes()[: -1 - cut])
    assert again(broker, threads).metadata.offset("g", "A", 0) == 2


async def test_a_damaged_row_takes_no_later_one_with_it(
    tmp_path: Path, threads: ThreadPoolExecutor, caplog: pytest.LogCaptureFixture
) -> None:
    broker = Broker(tmp_path, OsDisk(), threads)
    await put(broker, "A", "B", "C")
    journal = tmp_path / "changedTopics.log"
    assert not caplog.records
    journal.write_bytes(journal.read_bytes().replace(b'"B"', b'"X"'))
    assert list(again(broker, threads).metadata.topics) == ["A", "C"]
    assert f"{journal}:1 is damaged" in caplog.text


async def test_a_full_disk_refuses_a_row_and_takes_the_next(
    tmp_path: Path, threads: ThreadPoolExecutor
) -> None:
    disk = FaultyDisk()
    broker = Broker(tmp_path, disk, threads)
    await put(broker, "A", "B")
    disk.fail("fdatasync", errno.ENOSPC)
    with pytest.raises(DiskFullError, match=r"changedTopics\.log"):
        await put(broker, "C")
    disk.repair()
    await put(broker, "D")
    assert list(again(broker, threads).metadata.topics) == ["A", "B", "D"]


@pytest.mark.parametrize("calls", range(12))
async def test_after_a_power_failure_a_saved_row_is_there(
    calls: int, tmp_path: Path, threads: ThreadPoolExecutor
) -> None:
    disk = PowerDisk()
    broker = Broker(tmp_path, disk, threads)
    saved: list[str] = []
    await put(broker, "A")
    disk.die_after(calls)
    try:
        for name in "BCDE":
            await put(broker, name)
            saved.append(name)
    except PowerCut:
        pass
    disk.lose_power(tmp_path)
    found = list(again(broker, threads).metadata.topics)
    assert found[: 1 + len(saved)] == ["A", *saved]
    assert calls < 11 or saved


@pytest.mark.parametrize("calls", range(12))
async def test_after_a_power_failure_a_set_offset_is_there(
    calls: int, tmp_path: Path, threads: ThreadPoolExecutor
) -> None:
    disk = PowerDisk()
    broker = Broker(tmp_path, disk, threads)
    await put(broker, "T")
    await move(broker, 0)
    disk.die_after(calls)
    saved = 0
    try:
        for offset in (1, 2, 3, 4):
            await move(broker, offset)
            saved = offset
    except PowerCut:
        pass
    disk.lose_power(tmp_path)
    assert again(broker, threads).metadata.offset("g", "T", 0) in {saved, saved + 1}
    assert calls < 11 or saved
