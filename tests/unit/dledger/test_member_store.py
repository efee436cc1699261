"""A member's store: its standing after each kind of start."""

import os
import shutil
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgpack
import pytest

from ledgermq.base.replaced_stores import StoreAt
from ledgermq.broker.config.log_names import BROKER_NAMES
from ledgermq.dledger.errors import DamagedError, FencedError
from ledgermq.dledger.host import Host
from ledgermq.dledger.ids import NodeId, Standing
from ledgermq.dledger.member_list import Member, MemberList
from ledgermq.dledger.store import fence
from ledgermq.dledger.store.begin import Begin
from ledgermq.dledger.store.member_store import MemberStore
from ledgermq.dledger.store.snapshots import Snapshot
from tests.unit.dledger.logs import (
    SEGMENT_BYTES,
    append,
    copied,
    entries,
    flip,
    open_small,
    overwrite,
    place,
    written,
)

BODIES = [bytes([65 + i]) * 900 for i in range(10)]
HOST = Host(boot_id="first")
AFTER_POWER_CUT = Host(boot_id="second")


def opened(folder: Path, **changes: Any) -> MemberStore:
    wanted: dict[str, Any] = {"group": "G", "self_id": "n0", "segment_bytes": SEGMENT_BYTES}
    return MemberStore(folder, None, **({"host": HOST, "names": BROKER_NAMES} | wanted | changes))


def member(folder: Path, *, sync_flush: bool = True, clean: bool = False) -> None:
    """Create a store that was admitted, with ten entries, eight of them before the mark."""
    store = opened(folder, sync_flush=sync_flush)
    append(store.ledger, BODIES[:8])
    store.ledger.save_mark(7)
    append(store.ledger, BODIES[8:])
    store.hard_state.save(3, NodeId("n1"), Standing.MEMBER)
    store.close(9 if clean else None)


def standing_of(folder: Path, **changes: Any) -> Standing:
    store = opened(folder, **changes)
    assert (store.standing_reason == "") == (store.standing is Standing.MEMBER)
    assert store.hard_state.standing is store.standing, "on disk before anybody acts on it"
    store.close(None)
    return store.standing


def test_a_copy_of_a_store_may_lack_its_end(tmp_path: Path) -> None:
    member(tmp_path / "first", clean=True)
    store = (tmp_path / "first").rename(tmp_path / "store")
    assert standing_of(store) is Standing.MEMBER
    shutil.copytree(store, tmp_path / "copy")
    shutil.rmtree(store)
    shutil.copytree(tmp_path / "copy", store)
    copy = opened(store)
    assert (copy.standing, "was copied" in copy.standing_reason) == (Standing.LOST, True)
    copy.hard_state.save(4, NodeId("n1"), Standing.MEMBER)
    copy.close(9)
    assert standing_of(store) is Standing.MEMBER


def ids_of(folder: Path) -> tuple[str, ...]:
    store = opened(folder)
    store.close(9)
    return store.store_id, *store.originals


def test_a_copy_takes_a_new_id_once_and_keeps_those_of_its_originals(tmp_path: Path) -> None:
    member(tmp_path / "0", clean=True)
    ids = ids_of(tmp_path / "0")
    for number in (1, 2):
        copy = shutil.copytree(tmp_path / str(number - 1), tmp_path / str(number))
        before, ids = ids, ids_of(copy)
        assert (ids[0] in before, ids[1:]) == (False, before)
        assert ids_of(copy) == ids


@pytest.mark.parametrize("deletes", [False, True], ids=["cp -a", "rsync --inplace --delete"])
@pytest.mark.parametrize("is_running", [False, True], ids=["of a stopped node", "of a running one"])
def test_a_copy_that_overwrites_its_store_is_recognized(tmp_path, deletes, is_running) -> None:
    """A node does not recognize three kinds of copies that overwrite its store.

    One was made in the last second before the node was killed. One lacks the file `marker-*`. One
    gets the same inode numbers on a file system without inode generations.
    """
    folder, copy = tmp_path / "store", tmp_path / "copy"
    member(folder, clean=True)
    store = opened(folder) if is_running else None
    shutil.copytree(folder, copy)
    store.marker.advance() if store else (store := opened(folder))
    store.close(None)
    newer = [path for path in folder.iterdir() if not (copy / path.name).exists()]
    shutil.copytree(copy, folder, dirs_exist_ok=True)
    for path in newer if deletes else ():
        path.unlink()

    assert standing_of(folder) is Standing.LOST
    ids = ids_of(folder)
    assert ids[1:] == (store.store_id,)
    assert ids_of(folder) == ids


def test_a_change_of_owners_and_rights_is_no_copy(tmp_path: Path) -> None:
    member(tmp_path, clean=True)
    for path in tmp_path.rglob("*"):
        os.chown(path, os.getuid(), os.getgid())
        path.chmod(path.stat().st_mode | 0o060)
    assert standing_of(tmp_path) is Standing.MEMBER


def test_a_fenced_store_opens_only_when_its_mark_is_lifted(tmp_path: Path) -> None:
    member(tmp_path, clean=True)
    store = opened(tmp_path)
    store.fence(StoreAt(store.store_id, 1003, 12))
    store.close(None)
    with pytest.raises(FencedError, match="mqadmin fencedMessages"):
        opened(tmp_path, bootstrap=True)
    fence.unfence(tmp_path, HOST.disk)
    store = opened(tmp_path)
    store.close(None)
    assert (store.standing, store.lifted_version) == (Standing.MEMBER, (1003, 12))


def test_a_new_store_is_empty_until_a_leader_admits_it(tmp_path: Path) -> None:
    for _ in range(2):
        store = opened(tmp_path)
        assert (store.standing, store.ledger.end_index) == (Standing.EMPTY, -1)
        assert "its store is new" in store.standing_reason
        store.close(-1)
    store = opened(tmp_path)
    append(store.ledger, BODIES)
    store.close(9)
    assert standing_of(tmp_path) is Standing.EMPTY
    member(tmp_path / "b")
    assert standing_of(tmp_path / "b") is Standing.MEMBER


@pytest.mark.parametrize(("index", "standing"), [(9, Standing.LOST), (10, Standing.DAMAGED)])
def test_loss_of_power_that_takes_a_list_is_damage(
    tmp_path: Path, index: int, standing: Standing
) -> None:
    member(tmp_path, sync_flush=False)
    store = opened(tmp_path, sync_flush=False)
    term = store.ledger.header_of(9).term
    store.save_lists((MemberList(index, term, {NodeId("n0"): Member("h", 1)}),))
    store.close(None)
    assert standing_of(tmp_path, host=AFTER_POWER_CUT) is standing


def test_bootstrap_alone_changes_no_standing(tmp_path: Path) -> None:
    """A refused bootstrap must leave nothing behind."""
    assert standing_of(tmp_path, bootstrap=True) is Standing.EMPTY


def test_store_of_first_release_is_a_member(tmp_path: Path) -> None:
    ledger = open_small(tmp_path)
    append(ledger, BODIES)
    ledger.close(9)
    (tmp_path / "begin").unlink()
    written(tmp_path / "hardstate", msgpack.packb((7, "n2")))
    text = '{"version": 1, "storeId": "x", "group": "G", "selfId": "n0", "segmentBytes": 4096}'
    (tmp_path / "identity.json").write_text(text)
    store = opened(tmp_path)
    assert (store.standing, store.store_id) == (Standing.MEMBER, "x")
    assert (store.hard_state.term, store.hard_state.vote) == (7, "n2")
    store.close(None)
    assert standing_of(tmp_path) is Standing.MEMBER


@pytest.mark.parametrize("voted", [True, False])
def test_log_without_identity_belongs_to_java(tmp_path: Path, voted: bool) -> None:
    ledger = open_small(tmp_path)
    append(ledger, BODIES)
    ledger.close(9)
    for name in ("mark", "begin"):
        (tmp_path / name).unlink()
    if voted:
        (tmp_path / "currterm").write_text("currTerm=7\nvoteLeader=n2\n")
    store = opened(tmp_path)
    assert store.standing is Standing.MEMBER
    assert (store.hard_state.term, store.hard_state.vote) == ((7, "n2") if voted else (0, None))
    store.close(None)
    assert standing_of(tmp_path) is Standing.MEMBER


@pytest.mark.parametrize(
    ("sync_flush", "clean", "host", "expected"),
    [
        pytest.param(False, False, AFTER_POWER_CUT, Standing.LOST, id="async, power cut"),
        pytest.param(False, False, HOST, Standing.MEMBER, id="async, killed"),
        pytest.param(False, True, AFTER_POWER_CUT, Standing.MEMBER, id="async, stopped cleanly"),
        pytest.param(True, False, AFTER_POWER_CUT, Standing.MEMBER, id="sync, power cut"),
        pytest.param(False, False, Host(boot_id=""), Standing.LOST, id="async, no boot id"),
    ],
)
def test_standing_after_loss_of_power(
    tmp_path: Path, sync_flush: bool, clean: bool, host: Host, expected: Standing
) -> None:
    member(tmp_path, sync_flush=sync_flush, clean=clean)
    # The flush type of the previous run counts, not the present one.
    assert standing_of(tmp_path, host=host, sync_flush=not sync_flush) is expected
    if expected is Standing.LOST:
        assert standing_of(tmp_path, host=host) is Standing.LOST, "until it is admitted"
        assert standing_of(tmp_path, host=host, alone=True) is Standing.LOST


def rot(*names: str) -> Callable[[Path], None]:
    """Damage both slots of these files."""

    def harm(folder: Path) -> None:
        for name in names:
            flip(folder / name, 20)
            flip(folder / name, 4096 + 20)

    return harm


def zero(*names: str) -> Callable[[Path], None]:
    return lambda folder: [overwrite(folder / n, 0, bytes(8192)) for n in names] and None


def remove(*names: str) -> Callable[[Path], None]:
    def harm(folder: Path) -> None:
        for name in names:
            if (folder / name).is_dir():
                shutil.rmtree(folder / name)
            else:
                (folder / name).unlink()

    return harm


@pytest.mark.parametrize(
    ("harm", "expected", "text"),
    [
        (rot("hardstate"), Standing.DAMAGED, "hardstate: damaged"),
        (zero("hardstate"), Standing.DAMAGED, "hardstate is missing"),
        (remove("hardstate"), Standing.DAMAGED, "hardstate is missing"),
        (remove("hardstate", "data", "mark", "index"), Standing.EMPTY, "its store is new"),
        (rot("mark"), Standing.LOST, "mark: damaged"),
        (zero("mark"), Standing.LOST, "mark is missing"),
        (remove("mark"), Standing.LOST, "mark is missing"),
        (remove("mark", "data", "index"), Standing.DAMAGED, "mark is missing"),
        (rot("life"), Standing.LOST, "life: damaged"),
        (zero("life"), Standing.LOST, "life is missing"),
        (rot("begin"), Standing.DAMAGED, "begin: damaged"),
        (rot("damage"), Standing.DAMAGED, "damage: damaged"),
        (remove("data"), Standing.DAMAGED, "the file is missing"),
        (remove("index"), Standing.MEMBER, ""),
        (remove("identity.json"), Standing.MEMBER, ""),
        (remove("life", "hardstate"), Standing.DAMAGED, "hardstate is missing"),
        (lambda f: flip(f / "identity.json", 30), Standing.DAMAGED, "identity.json: damaged"),
        (lambda f: flip(f / "hardstate", 20), Standing.MEMBER, ""),
        (lambda f: flip(f / "hardstate", 4096 + 20), Standing.MEMBER, ""),
    ],
)
def test_standing_after_damaged_or_missing_files(
    tmp_path: Path, harm: Callable[[Path], None], expected: Standing, text: str
) -> None:
    member(tmp_path, clean=True)
    harm(tmp_path)
    store = opened(tmp_path)
    assert (store.standing, text in store.standing_reason) == (expected, True)
    if expected is Standing.MEMBER:
        assert (store.hard_state.term, store.hard_state.vote) == (3, "n1")
    store.close(None)
    assert standing_of(tmp_path) is expected, "until it is admitted"
    if expected is Standing.DAMAGED:
        with pytest.raises(DamagedError, match=r"no other node.*--bootstrap"):
            opened(tmp_path, alone=True)
    assert standing_of(tmp_path, bootstrap=True, sets_aside=True, alone=True) is expected


@pytest.mark.parametrize("count", [1, 2])
def test_members_in_the_log_decide_whether_another_node_can_repair_damage(
    tmp_path: Path, count: int
) -> None:
    member(tmp_path)
    store = opened(tmp_path)
    members = {NodeId(f"n{i}"): Member("h", i) for i in range(count)}
    store.save_lists((MemberList(0, 1, members),))
    store.close(None)
    (tmp_path / "hardstate").unlink()
    if count == 1:
        with pytest.raises(DamagedError, match="no other node"):
            opened(tmp_path)
    else:
        assert standing_of(tmp_path, alone=True) is Standing.DAMAGED


def test_worst_finding_decides(tmp_path: Path) -> None:
    member(tmp_path, sync_flush=False)
    flip(tmp_path / "identity.json", 30)
    store = opened(tmp_path, host=AFTER_POWER_CUT)
    assert (store.standing, "identity" in store.standing_reason) == (Standing.DAMAGED, True)
    store.close(None)


def filled_again(folder: Path, tmp_path: Path) -> None:
    """Replace the damaged entries by a leader's, then admit the member."""
    leader = open_small(tmp_path / "leader")
    append(leader, BODIES)
    store = opened(folder)
    first = store.ledger.end_index + 1
    store.ledger.append_copied(copied(leader, first, 9), first)
    store.hard_state.save(4, None, Standing.MEMBER)
    store.close(None)
    assert standing_of(folder) is Standing.MEMBER
    store = opened(folder, alone=True)
    assert entries(store.ledger) == [(1, b) for b in BODIES]
    store.close(9)


def broken(folder: Path, index: int) -> tuple[Path, int]:
    """Flip a bit before the mark, where no start reads."""
    store = opened(folder)
    path, at, _ = place(store.ledger, index)
    store.close(None)
    flip(path, at + 300)
    return path, at


def test_damage_found_by_a_read_is_known_at_next_start(tmp_path: Path) -> None:
    folder = tmp_path / "a"
    member(folder)
    path, at = broken(folder, 5)
    store = opened(folder)
    assert store.standing is Standing.MEMBER
    with pytest.raises(DamagedError) as caught:
        store.ledger.read_entries(5, 9, 1)
    store.note_damage(caught.value)
    store.close(None)
    for _ in range(2):
        store = opened(folder)
        assert (store.standing, store.ledger.end_index) == (Standing.DAMAGED, 4)
        assert f"{path}: damaged at byte {at}" in store.standing_reason
        store.close(None)
    with pytest.raises(DamagedError, match="no other node"):
        opened(folder, alone=True)
    filled_again(folder, tmp_path)


def test_damage_that_disappears_before_next_start(tmp_path: Path) -> None:
    """Perhaps a cable was loose. The store may not vote, but no entry is cut."""
    member(tmp_path)
    path, at = broken(tmp_path, 5)
    store = opened(tmp_path)
    with pytest.raises(DamagedError) as caught:
        store.ledger.verify(5, 1)
    store.note_damage(caught.value)
    store.close(None)
    flip(path, at + 300)
    store = opened(tmp_path, alone=True)
    assert (store.standing, store.ledger.end_index) == (Standing.MEMBER, 9)
    store.note_damage(caught.value)
    store.close(None)
    store = opened(tmp_path)
    assert (store.standing, store.ledger.end_index) == (Standing.DAMAGED, 9)
    store.close(None)


def test_wrong_index_unit_needs_only_a_restart(tmp_path: Path) -> None:
    member(tmp_path)
    path = tmp_path / "index" / "00000000000000000000"
    flip(path, 3 * 32 + 10)
    store = opened(tmp_path)
    with pytest.raises(DamagedError) as caught:
        store.ledger.verify(3, 1)
    assert (caught.value.path, caught.value.offset) == (path, 3 * 32)
    store.note_damage(caught.value)
    store.close(None)
    store = opened(tmp_path)
    assert store.standing is Standing.MEMBER
    assert [store.ledger.verify(i, 1) for i in range(10)] == list(range(1, 11))
    assert entries(store.ledger) == [(1, b) for b in BODIES]
    store.close(9)


def test_damage_in_other_files_is_ignored(tmp_path: Path) -> None:
    member(tmp_path)
    store = opened(tmp_path)
    for path in (tmp_path / "consumequeue" / "00000000000000000000", tmp_path / "x", "nowhere"):
        store.note_damage(DamagedError(path, 4, "x"))
    store.close(None)
    assert standing_of(tmp_path) is Standing.MEMBER


def test_log_without_snapshot_of_its_begin_is_damaged(tmp_path: Path) -> None:
    member(tmp_path)
    store = opened(tmp_path)
    store.snapshots.save(Snapshot(6, 1, b"state", complete=True))
    store.ledger.move_begin(4)
    store.close(9)
    store = opened(tmp_path)
    assert (store.standing, store.ledger.begin.index) == (Standing.MEMBER, 4)
    assert store.snapshots.newest == Snapshot(6, 1, b"state", complete=True)
    store.close(9)
    flip(tmp_path / "snapshot" / f"{6:020d}", 40)
    store = opened(tmp_path)
    assert (store.standing, store.ledger.begin) == (Standing.DAMAGED, Begin())
    assert store.ledger.end_index == -1
    assert "begins at entry 4, and no intact snapshot" in store.standing_reason
    store.snapshots.save(Snapshot(7, 1, b"state", complete=False))
    store.ledger.reset(Begin(4, 4096, 1, 5))
    store.close(3)
    assert standing_of(tmp_path) is Standing.DAMAGED
    store = opened(tmp_path)
    assert (store.ledger.begin.index, store.ledger.damage) == (4, None)
    store.close(3)


def test_store_that_cannot_be_opened_is_released(tmp_path: Path) -> None:
    member(tmp_path, clean=True)
    path = tmp_path / "data" / "00000000000000000000"
    path.rename(tmp_path / "elsewhere")
    for _ in range(2):  # the second finds no lock of the first
        with pytest.raises(DamagedError, match="the file is missing"):
            opened(tmp_path, alone=True)
    (tmp_path / "elsewhere").rename(path)
    store = opened(tmp_path)
    assert len(entries(store.ledger)) == 10
    store.ledger.stage(1, [b"never written"])
    store.close(9)
    store = opened(tmp_path)
    assert (store.ledger.end_index, store.ledger.marks.mark.clean) == (9, False)
    store.close(None)


def test_store_id_comes_from_the_host(tmp_path: Path) -> None:
    store = opened(tmp_path, host=replace(HOST, new_id=lambda: "made by the host"))
    assert store.store_id == "made by the host"
    store.close(None)
