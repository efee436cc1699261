"""Opening a log after any kind of stop."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from ledgermq.broker.config.log_names import BROKER_NAMES
from ledgermq.dledger.errors import CallerError, DamagedError, StorageError
from ledgermq.dledger.ids import Standing
from ledgermq.dledger.store import entry
from ledgermq.dledger.store.entry_batch import EntryBatch
from ledgermq.dledger.store.ledger import Ledger
from ledgermq.dledger.store.recovery import open_ledger, term_runs
from tests.support.disks import FaultyDisk
from tests.unit.dledger.logs import (
    BODIES,
    SEGMENT_BYTES,
    append,
    copied,
    crash,
    entries,
    files_of,
    flip,
    head,
    marked_at,
    open_small,
    overwrite,
    place,
    reopened,
)


def test_an_empty_folder_becomes_an_empty_log(tmp_path: Path) -> None:
    ledger = open_small(tmp_path / "deep" / "store")
    assert (ledger.end_index, ledger.end_pos, term_runs(ledger)) == (-1, 0, [])
    ledger.close(-1)
    assert reopened(tmp_path / "deep" / "store") == []


def test_terms_are_found_as_runs(tmp_path: Path) -> None:
    ledger = open_small(tmp_path)
    for term, count in ((1, 5), (3, 1), (4, 20)):
        append(ledger, [b"x"] * count, term)
    assert term_runs(ledger) == [(1, 5), (3, 1), (4, 20)]
    crash(ledger)
    ledger = open_small(tmp_path)
    assert term_runs(ledger) == [(1, 5), (3, 1), (4, 20)]
    ledger.close(25)
    assert open_small(tmp_path).marks.mark.commit == 25


@pytest.mark.parametrize("marked", [0, 3, 8, 10])
def test_entries_behind_the_mark_are_recovered(tmp_path: Path, marked: int) -> None:
    crash(marked_at(tmp_path, marked))
    assert reopened(tmp_path) == [(1, b) for b in BODIES]


@pytest.mark.parametrize("byte", [3, 15, 31, 36, 48, 947])
def test_broken_last_entry_is_a_torn_tail(tmp_path: Path, byte: int, caplog) -> None:
    ledger = marked_at(tmp_path, 3)
    path, at, _ = place(ledger, 9)
    crash(ledger)
    flip(path, at + byte)
    for _ in range(2):
        assert reopened(tmp_path) == [(1, b) for b in BODIES[:9]]
    assert caplog.text.count("the last entry, 9, is incomplete") == 1
    assert not any(path.read_bytes()[at:])


@pytest.mark.parametrize("broken", range(3, 9))
@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize("zeroed", [False, True])
def test_broken_entry_before_intact_one_is_a_lost_tail(
    tmp_path: Path, broken: int, count: int, zeroed: bool
) -> None:
    """Some cases cross a segment's end: the segments have the entries 0..3, 4..7 and 8..9."""
    ledger = marked_at(tmp_path, 3)
    places = [place(ledger, i) for i in range(broken, min(broken + count, 9))]
    crash(ledger)
    for path, at, size in places:
        if zeroed:
            overwrite(path, at, bytes(size))
        else:
            flip(path, at + 300)
    found = files_of(tmp_path)
    for _ in range(2):  # nothing is touched: it looks the same to each start
        ledger = open_small(tmp_path)
        path, at, _ = places[0]
        assert ledger.damage is not None
        assert (ledger.damage.path, ledger.damage.offset) == (path, at)
        assert f"entry {broken} is broken" in str(ledger.damage)
        assert ledger.standing_hint is Standing.LOST
        assert entries(ledger) == [(1, b) for b in BODIES[:broken]]
        ledger.save_mark(broken - 1)
        assert ledger.marks.mark.index == broken - 1
        ledger.close(0)
        assert files_of(tmp_path) == found
    ledger = open_small(tmp_path)
    append(ledger, [BODIES[broken]])  # the same bytes: its old followers would continue it
    crash(ledger)
    ledger = open_small(tmp_path)
    assert (ledger.damage, ledger.standing_hint) == (None, Standing.MEMBER)
    assert entries(ledger) == [(1, b) for b in BODIES[: broken + 1]]
    ledger.close(0)


@pytest.mark.parametrize(
    "sizes",
    [
        pytest.param([4 << 20, 4 << 20], id="two of the usual greatest length"),
        pytest.param([16 << 20, 100], id="the longest is broken"),
        pytest.param([100, 16 << 20], id="the longest follows"),
        pytest.param([16 << 20, 16 << 20], id="both"),
    ],
)
def test_intact_entry_is_found_behind_broken_one_of_any_length(
    tmp_path: Path, sizes: list[int]
) -> None:
    ledger = open_ledger(tmp_path, 64 << 20)
    append(ledger, [b"a"])
    ledger.save_mark(0)
    append(ledger, [bytes(size) for size in sizes])
    path, at, _ = place(ledger, 1)
    crash(ledger)
    flip(path, at + 60)
    ledger = open_ledger(tmp_path, 64 << 20)
    assert (ledger.end_index, ledger.standing_hint) == (0, Standing.LOST)
    crash(ledger)


def unreadable(path: str, begin: int) -> FaultyDisk:
    disk = FaultyDisk()
    disk.break_block(path, begin)
    return disk


def test_intact_entry_is_found_behind_unreadable_sector(tmp_path: Path) -> None:
    ledger = open_ledger(tmp_path, 1 << 20)
    append(ledger, [b"a"])
    ledger.save_mark(0)
    append(ledger, [b"x" * 1000] * 20)
    crash(ledger)
    ledger = open_ledger(tmp_path, 1 << 20, disk=unreadable("/data/", 8192))
    assert (ledger.end_index, ledger.standing_hint) == (7, Standing.LOST)
    crash(ledger)


def test_unreadable_last_entry_is_not_cut(tmp_path: Path) -> None:
    """It may have been acknowledged, and the next start may be able to read it."""
    ledger = open_ledger(tmp_path, 1 << 20)
    append(ledger, [b"a"])
    ledger.save_mark(0)
    append(ledger, [b"acknowledged" * 1000])
    crash(ledger)
    with pytest.raises(StorageError, match="Input/output error"):
        open_ledger(tmp_path, 1 << 20, disk=unreadable("/data/", 4096))
    ledger = open_ledger(tmp_path, 1 << 20)
    assert ledger.end_index == 1
    crash(ledger)


def test_log_is_refilled_over_unreadable_sector(tmp_path: Path) -> None:
    ledger = open_ledger(tmp_path, 1 << 20)
    append(ledger, [b"a"])
    ledger.save_mark(0)
    append(ledger, [b"x" * 1000] * 20)
    crash(ledger)
    ledger = open_ledger(tmp_path, 1 << 20, disk=unreadable("/data/", 8192))
    assert (ledger.end_index, ledger.standing_hint) == (7, Standing.LOST)
    append(ledger, [b"x" * 1000] * 13)
    assert len(entries(ledger)) == 21
    ledger.close(20)


def test_failed_read_of_the_log_keeps_entry_index(tmp_path: Path) -> None:
    """A rebuild takes hours for a large log."""
    ledger = marked_at(tmp_path, 10)
    path, at, _ = place(ledger, 9)
    ledger.close(9)
    disk = FaultyDisk()
    disk.fail("pread", path=str(path), when=lambda c: c.offset <= at < c.offset + c.size, times=1)
    with pytest.raises(StorageError):
        open_small(tmp_path, disk=disk)
    assert not disk.paths("remove")
    assert reopened(tmp_path) == [(1, b) for b in BODIES]


def test_lost_last_page_is_a_torn_tail(tmp_path: Path) -> None:
    ledger = marked_at(tmp_path, 3)
    path, at, size = place(ledger, 9)
    crash(ledger)
    overwrite(path, at, bytes(size))
    ledger = open_small(tmp_path)
    assert (ledger.damage, ledger.standing_hint) == (None, Standing.MEMBER)
    assert entries(ledger) == [(1, b) for b in BODIES[:9]]
    ledger.close(0)


def test_stale_bytes_far_behind_the_end_are_cleared(tmp_path: Path) -> None:
    ledger = open_ledger(tmp_path, 32 << 20)
    append(ledger, [b"a"])
    crash(ledger)
    path = tmp_path / "data" / "00000000000000000000"
    overwrite(path, 20 << 20, b"stale")
    open_ledger(tmp_path, 32 << 20).close(0)
    assert path.read_bytes()[20 << 20 : (20 << 20) + 5] == bytes(5)


def damage_of(ledger: Ledger) -> tuple[object, int]:
    assert ledger.damage is not None
    return ledger.damage.path, ledger.damage.offset


def repaired(ledger: Ledger, leader: Ledger) -> list[tuple[int, bytes]]:
    """Fill the log from a leader's, close it, and open it again."""
    first = ledger.end_index + 1
    ledger.append_copied(copied(leader, first, leader.end_index), first)
    ledger.close(0)
    again = open_ledger(ledger.marks.folder, SEGMENT_BYTES)
    assert (again.damage, again.standing_hint) == (None, Standing.MEMBER)
    found = entries(again)
    for index in range(again.begin.index, again.end_index + 1):
        again.verify(index, 1)
    again.close(0)
    return found


@pytest.fixture
def leader(tmp_path: Path) -> Iterator[Ledger]:
    ledger = open_small(tmp_path / "leader")
    append(ledger, BODIES)
    yield ledger
    crash(ledger)


@pytest.mark.parametrize("index", [0, 4, 9])
@pytest.mark.parametrize("indexed", [True, False])
def test_log_that_ends_before_the_mark_is_damaged(
    tmp_path: Path, leader: Ledger, index: int, indexed: bool
) -> None:
    folder = tmp_path / "a"
    ledger = marked_at(folder, 10)
    path, at, size = place(ledger, index)
    crash(ledger)
    if not indexed:
        shutil.rmtree(folder / "index")  # so that every entry is looked at
    overwrite(path, at, bytes(size))
    found = files_of(folder)
    for _ in range(2):
        # With an entry index the start checks some places only, among them `verify_from`.
        ledger = open_small(folder, verify_from=int(path.name) + at if index < 9 else None)
        assert damage_of(ledger) == (path, at)
        assert "but 9 was on disk" in str(ledger.damage)
        assert ledger.standing_hint is Standing.DAMAGED
        assert entries(ledger) == [(1, b) for b in BODIES[:index]]
        ledger.save_mark(9)
        ledger.close(9)
        assert files_of(folder) == found
    assert repaired(open_small(folder, verify_from=0), leader) == [(1, b) for b in BODIES]


def test_entry_at_the_mark_is_checked(tmp_path: Path) -> None:
    ledger = marked_at(tmp_path, 10)
    path, at, _ = place(ledger, 9)
    crash(ledger)
    flip(path, at + 15)
    ledger = open_small(tmp_path)
    assert (damage_of(ledger), ledger.end_index) == ((path, at), 8)
    crash(ledger)
    overwrite(path, at, bytes(48))
    ledger = open_small(tmp_path)
    assert (damage_of(ledger), ledger.end_index) == ((path, at), 8)
    crash(ledger)


@pytest.mark.parametrize(
    ("name", "left"),
    [
        pytest.param("00000000000000000000", 0, id="the first"),
        pytest.param("00000000000000004096", 4, id="one between"),
        pytest.param("00000000000000008192", 8, id="the last"),
    ],
)
@pytest.mark.parametrize("marked", [0, 10])
@pytest.mark.parametrize("how", ["gone", "empty", "cut"])
def test_missing_file_is_damage_and_others_are_kept(
    tmp_path: Path, leader: Ledger, name: str, left: int, marked: int, how: str
) -> None:
    folder = tmp_path / "a"
    crash(marked_at(folder, marked))
    path = folder / "data" / name
    path.unlink() if how == "gone" else os.truncate(path, 0 if how == "empty" else 500)
    stay = sorted(p.name for p in (folder / "data").iterdir())
    ledger = open_small(folder)
    assert entries(ledger) == [(1, b) for b in BODIES[:left]]
    if marked or left < 8:
        assert ledger.standing_hint is (Standing.DAMAGED if marked else Standing.LOST)
        assert damage_of(ledger) == (path, 0)
        assert ("the file is missing" in str(ledger.damage)) == (how == "gone")
    else:
        assert (ledger.damage, ledger.standing_hint) == (None, Standing.MEMBER)
    if how == "gone":
        assert sorted(p.name for p in (folder / "data").iterdir()) == stay
    assert repaired(ledger, leader) == [(1, b) for b in BODIES]


def test_log_with_a_mark_and_without_files_is_damaged(tmp_path: Path, leader: Ledger) -> None:
    crash(marked_at(tmp_path / "a", 10))
    shutil.rmtree(tmp_path / "a" / "data")
    ledger = open_small(tmp_path / "a")
    assert "the file is missing: the log ends at entry -1, but 9 was on disk" in str(ledger.damage)
    assert repaired(ledger, leader) == [(1, b) for b in BODIES]


def test_another_segment_size_is_refused(tmp_path: Path) -> None:
    marked_at(tmp_path, 10).close(9)
    for size in (SEGMENT_BYTES * 2, SEGMENT_BYTES // 2, 5000):
        with pytest.raises(CallerError, match="mappedFileSizeCommitLog"):
            open_ledger(tmp_path, size, names=BROKER_NAMES)
    assert len(reopened(tmp_path)) == 10


# --- the entry index is derived -------------------------------------------------------------------


@pytest.mark.parametrize(
    "break_it",
    [
        pytest.param(lambda p: shutil.rmtree(p.parent), id="folder missing"),
        pytest.param(lambda p: p.unlink(), id="file missing"),
        pytest.param(lambda p: p.write_bytes(b""), id="empty"),
        pytest.param(lambda p: os.truncate(p, 100), id="cut"),
        pytest.param(lambda p: overwrite(p, 0, bytes(32 * 10)), id="zeros"),
        pytest.param(lambda p: flip(p, 9 * 32 + 11), id="the last unit's place"),
        pytest.param(lambda p: flip(p, 31), id="the first unit's term"),
        pytest.param(lambda p: flip(p, 9 * 32 + 31), id="the last unit's term"),
        pytest.param(lambda p: flip(p, 11), id="the first unit's place"),
    ],
)
@pytest.mark.parametrize("marked", [4, 10])
def test_damaged_entry_index_is_rebuilt(tmp_path: Path, break_it: object, marked: int) -> None:
    marked_at(tmp_path, marked).close(9)
    path = tmp_path / "index" / "00000000000000000000"
    good = head(path, 320)
    assert callable(break_it)
    break_it(path)
    assert reopened(tmp_path) == [(1, b) for b in BODIES]
    assert head(path, 320) == good


@pytest.mark.parametrize("marked", [4, 10])
@pytest.mark.parametrize("verify_from", [None, 4096])
def test_unreadable_entry_index_is_rebuilt(
    tmp_path: Path, marked: int, verify_from: int | None
) -> None:
    marked_at(tmp_path, marked).close(9)
    ledger = open_small(tmp_path, verify_from, unreadable("/index/", 0))
    assert (ledger.damage, entries(ledger)) == (None, [(1, b) for b in BODIES])
    ledger.close(9)
    assert reopened(tmp_path) == [(1, b) for b in BODIES]


def test_decreasing_terms_are_damage(tmp_path: Path) -> None:
    ledger = open_small(tmp_path)
    append(ledger, [b"a"], term=5)
    append(ledger, [b"b"], term=4)
    crash(ledger)
    with pytest.raises(DamagedError, match="terms of its entries decrease"):
        open_small(tmp_path)


def test_wrong_terms_in_entry_index_are_reported(tmp_path: Path) -> None:
    ledger = marked_at(tmp_path, 10)
    path, at, size = place(ledger, 0)
    overwrite(path, at, bytes(size))
    with pytest.raises(DamagedError, match=r"index.*damaged at byte 0.*rebuilt"):
        term_runs(ledger)
    crash(ledger)


def test_start_reads_only_entries_behind_the_mark(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    crash(marked_at(tmp_path, 8))
    taken: list[int] = []
    real = Ledger.stage_copies

    def stage_copies(self: Ledger, batch: EntryBatch, n: int = 0, last: int | None = None) -> None:
        taken.extend(header.log_index for _, header in batch)
        real(self, batch, n, last)

    monkeypatch.setattr(Ledger, "stage_copies", stage_copies)
    assert len(reopened(tmp_path)) == 10
    assert taken == [8, 9]
    assert len(reopened(tmp_path)) == 10
    assert taken == [8, 9]


def test_entries_of_another_log_are_not_recovered(tmp_path: Path) -> None:
    """They are whole and have the right index and place, but they follow another entry."""
    ledger = open_small(tmp_path)
    append(ledger, [b"ours"])
    pos = ledger.end_pos
    crash(ledger)
    head, _ = entry.encode(1, 1, pos, b"theirs", chain=12345)
    overwrite(tmp_path / "data" / "00000000000000000000", pos, head + b"theirs")
    assert reopened(tmp_path) == [(1, b"ours")]
