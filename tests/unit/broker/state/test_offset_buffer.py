"""An offset stays in the buffer until a record that holds exactly this offset is applied."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from unittest.mock import Mock

import pytest

from ledgermq.base.errors import PeerError
from ledgermq.broker.interfaces import AppendResult
from ledgermq.broker.state.offset_buffer import OffsetBuffer, OnDone
from ledgermq.broker.state.parts.base import Offsets
from ledgermq.broker.state.parts.groups import OffsetsPut
from ledgermq.remoting.names import POP_GROUP
from tests.support import until

APPLIED = AppendResult(0, 0)
REFUSED = PeerError(14, "no room")
NEVER_MS = 3_600_000


@dataclass
class Log:
    """Stores records; a test answers them with `answer`."""

    leads: bool = True
    records: list[tuple[Offsets, OnDone]] = field(default_factory=list)

    def write(self, ops: list[OffsetsPut], on_done: OnDone) -> None:
        self.records += [(op.offsets, on_done if op is ops[-1] else Mock()) for op in ops]

    def answer(self, result: AppendResult | PeerError) -> None:
        self.records.pop(0)[1](result)


def buffer(log: Log, interval_ms: int = NEVER_MS, max_record_bytes: int = 1 << 20) -> OffsetBuffer:
    return OffsetBuffer(interval_ms, max_record_bytes, may_write=lambda: log.leads, write=log.write)


@pytest.fixture
def log() -> Log:
    return Log()


async def test_offset_that_changed_before_its_record_was_applied_stays(log: Log) -> None:
    moved = buffer(log)
    moved.put("G", "T", 0, 5)
    moved.put("G", "T", 1, 7)
    moved.flush()
    moved.put("G", "T", 0, 6)
    log.answer(APPLIED)
    assert moved.get("G", "T", 0) == 6
    assert moved.get("G", "T", 1) is None  # in the metadata now
    moved.flush()
    assert log.records[0][0] == {"G": {"T": {0: 6}}}
    log.answer(APPLIED)
    assert moved.get("G", "T", 0) is None


async def test_offset_that_was_reset_before_its_record_was_applied_stays(log: Log) -> None:
    moved = buffer(log)
    moved.put("G", "T", 0, 5)
    moved.flush()
    moved.put("G", "T", 0, 0)  # an operator resets it
    log.answer(APPLIED)
    assert moved.get("G", "T", 0) == 0


async def test_offset_that_returns_to_an_earlier_value_is_written_again(
    log: Log,
) -> None:
    moved = buffer(log)
    for offset in (5, 9):
        moved.put("G", "T", 0, offset)
        moved.flush()
    moved.put("G", "T", 0, 5)
    log.answer(APPLIED)  # 5, but 9 comes after it
    assert moved.get("G", "T", 0) == 5
    log.answer(APPLIED)
    assert moved.get("G", "T", 0) == 5
    moved.flush()
    assert log.records[0][0] == {"G": {"T": {0: 5}}}
    log.answer(APPLIED)
    assert moved.get("G", "T", 0) is None


async def test_an_offset_that_keeps_moving_is_written_an_interval_after_it_began(
    log: Log, monkeypatch: pytest.MonkeyPatch
) -> None:
    planned: list[tuple[float, Callable[[], None]]] = []

    def call_later(delay_s: float, action: Callable[[], None]) -> Mock:
        planned.append((delay_s, action))
        return Mock()

    monkeypatch.setattr(asyncio.get_running_loop(), "call_later", call_later)
    moved = buffer(log, interval_ms=200)
    for offset in (5, 6, 7):
        moved.put("G", "T", 0, offset)
    [(delay_s, flush)] = planned
    assert delay_s == 0.2
    flush()
    assert log.records[0][0] == {"G": {"T": {0: 7}}}
    moved.put("G", "T", 0, 8)
    assert len(planned) == 2


async def test_applied_offset_is_not_written_again(log: Log) -> None:
    moved = buffer(log)
    moved.put("G", "T", 0, 5)
    moved.flush()
    log.answer(APPLIED)
    moved.flush()
    assert not log.records


async def test_refused_offset_is_written_again(log: Log) -> None:
    moved = buffer(log, interval_ms=0)
    moved.put("G", "T", 0, 5)
    moved.flush()
    log.answer(REFUSED)
    assert moved.get("G", "T", 0) == 5
    await until(lambda: log.records, what="the record again")
    assert [offsets for offsets, _ in log.records] == [{"G": {"T": {0: 5}}}]


async def test_follower_writes_nothing_and_discards_its_offsets(log: Log) -> None:
    moved = buffer(log)
    moved.put("G", "T", 0, 5)
    log.leads = False
    moved.flush()
    assert not log.records
    moved.clear()
    log.leads = True
    moved.flush()
    assert not log.records
    assert moved.get("G", "T", 0) is None


async def test_record_from_an_earlier_term_does_not_remove_a_newer_offset(log: Log) -> None:
    moved = buffer(log)
    moved.put("G", "T", 0, 9)
    moved.flush()
    moved.clear()
    moved.put("G", "T", 0, 3)
    log.answer(PeerError(1, "leadership changed"))
    assert moved.get("G", "T", 0) == 3


async def test_offsets_of_a_deleted_topic_or_group_are_removed(log: Log) -> None:
    moved = buffer(log)
    for group in ("G", "H"):
        for topic in ("T", "U"):
            moved.put(group, topic, 0, 1)
    moved.drop_topic("T")
    moved.drop_group("H")
    moved.flush()
    assert log.records[0][0] == {"G": {"U": {0: 1}}}


async def test_offsets_are_split_into_records_of_limited_size(log: Log) -> None:
    moved = buffer(log, max_record_bytes=100)
    for queue in range(5):
        moved.put("G", "T", queue, queue)
    moved.flush()
    merged: dict[int, int] = {}
    for offsets, _ in log.records:
        assert 1 <= len(offsets["G"]["T"]) <= 2
        merged |= offsets["G"]["T"]
    assert merged == {queue: queue for queue in range(5)}


@pytest.mark.parametrize("groups", [300, 5000])
async def test_the_periodic_write_takes_some_groups_at_a_time(log: Log, groups: int) -> None:
    moved, written = buffer(log, interval_ms=1), []
    for number in range(groups):
        moved.put(f"G{number}", "T", 0, 1)
    await until(lambda: log.records)
    while log.records:
        [(offsets, _)] = log.records
        assert len(offsets) <= 64
        written += offsets
        log.answer(APPLIED)
    assert written == [f"G{number}" for number in range(groups)]
    assert list(moved) == []


async def test_the_position_of_pops_precedes_no_offset_that_it_counts(log: Log) -> None:
    moved = buffer(log, interval_ms=1)
    for group in (POP_GROUP, *(f"G{number}" for number in range(300))):
        moved.put(group, "T", 0, 1)
    await until(lambda: log.records)
    moved.put("G0", "T", 0, 2)
    moved.put(POP_GROUP, "T", 0, 2)
    while POP_GROUP not in log.records[0][0]:
        log.answer(APPLIED)
    assert log.records[0][0] == {POP_GROUP: {"T": {0: 2}}, "G0": {"T": {0: 2}}}


async def test_offsets_of_an_operator_are_written_at_once_without_the_others(log: Log) -> None:
    moved, outcomes = buffer(log, max_record_bytes=50), []
    moved.put("G", "T", 0, 5)
    moved.put_now({("G", "T", 0): 1, ("H", "T", 0): 2}, outcomes.append)
    assert [offsets for offsets, _ in log.records] == [{"G": {"T": {0: 1}}}, {"H": {"T": {0: 2}}}]
    assert moved.get("G", "T", 0) == 1
    log.answer(APPLIED)
    assert not outcomes
    log.answer(APPLIED)
    assert outcomes == [APPLIED]
    assert list(moved) == []
