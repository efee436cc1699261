"""Which entries of an unfinished append a start drops, and where a read for a push ends."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from ledgermq.dledger.ids import NONE, Standing
from ledgermq.dledger.store import entry_batch, tail_cache
from ledgermq.dledger.store.entry_batch import EntryBatch, whole_appends
from ledgermq.dledger.store.ledger import Ledger
from ledgermq.dledger.store.recovery import open_ledger


def opened(folder: Path, snapshot_index: int = NONE) -> Ledger:
    return open_ledger(folder, 4096, snapshot_index=snapshot_index)


def append(ledger: Ledger, *counts: int) -> Ledger:
    """Write appends of so many entries; a file holds three."""
    for count in counts:
        ledger.stage(1, [b"x" * 1000] * count, together=True)
    ledger.write_staged()
    return ledger


def crash(ledger: Ledger, *lost: int) -> None:
    for header in [*map(ledger.header_of, lost)]:
        ledger.data.write(header.pos, bytes(header.size))
    ledger.abandon()


@pytest.mark.parametrize("first_lost", range(2, 10))
def test_append_is_whole_or_absent(tmp_path: Path, first_lost: int) -> None:
    crash(append(opened(tmp_path), 2, 7), *range(first_lost, 9))
    for _ in range(2):
        ledger = opened(tmp_path)
        assert (ledger.end_index, ledger.damage) == (8 if first_lost == 9 else 1, None)
        ledger.abandon()


def test_intact_entry_behind_a_broken_one_keeps_the_bytes_and_costs_the_vote(
    tmp_path: Path,
) -> None:
    crash(append(opened(tmp_path), 2, 7), 4)
    files = {path: path.read_bytes() for path in (tmp_path / "data").iterdir()}
    opened(tmp_path).abandon()
    ledger = opened(tmp_path)
    assert (ledger.end_index, ledger.standing_hint) == (1, Standing.LOST)
    assert all(path.read_bytes() == data for path, data in files.items())
    crash(append(ledger, 1))
    ledger = opened(tmp_path)
    assert (ledger.end_index, ledger.damage) == (2, None)
    ledger.abandon()


@pytest.mark.parametrize("by", ["mark", "snapshot", "damaged mark"])
def test_entries_that_may_be_committed_stay(tmp_path: Path, by: str) -> None:
    ledger = append(opened(tmp_path), 2, 7)
    ledger.truncate(5)
    if by == "mark":
        ledger.save_mark(4)
    ledger.abandon()
    if by == "damaged mark":
        (tmp_path / "mark").write_bytes(b"x" * (tmp_path / "mark").stat().st_size)
    ledger = opened(tmp_path, 4 if by == "snapshot" else NONE)
    assert ledger.end_index == 4
    ledger.abandon()


@pytest.mark.parametrize(("first", "last"), [(0, 6), (3, 6), (6, 6), (7, 9), (10, 13)])
def test_read_ends_with_its_append_even_if_that_was_torn(
    tmp_path: Path, first: int, last: int
) -> None:
    ledger = append(opened(tmp_path), 7, 9)
    ledger.truncate(9)
    append(ledger, 1, 4, 4)
    for read in (ledger.read_entries, ledger.cache.get):
        data, reached = whole_appends(read, first, ledger.end_index, 1)
        assert [header.log_index for _, header in EntryBatch(data)] == [*range(first, last + 1)]
        assert reached == last
    ledger.abandon()


def test_read_of_a_whole_append_does_not_decode_each_header(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With many entries, that would stall the leader until an election."""

    class WithoutIteration(list):
        __iter__ = None

    ledger = append(opened(tmp_path), 20, 2)
    monkeypatch.setattr(entry_batch, "EntryBatch", lambda data: WithoutIteration(EntryBatch(data)))
    assert whole_appends(ledger.read_entries, 0, ledger.end_index, 1)[1] == 19
    ledger.abandon()


def test_cache_parses_an_append_once_for_all_its_parts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ledger = append(opened(tmp_path), 20, 2)
    monkeypatch.setattr(tail_cache, "EntryBatch", parse := Mock(wraps=EntryBatch))
    assert whole_appends(ledger.cache.get, 0, ledger.end_index, 1)[1] == 19
    assert parse.call_count == 1
    ledger.abandon()
