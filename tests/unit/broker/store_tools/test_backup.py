"""Backups of both kinds of store, made while they are open as in a running broker."""

import shutil
import zlib
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

from ledgermq.broker.config.load import BrokerConfig
from ledgermq.broker.queues.queue_snapshot import Progress, encode_head, encode_queues
from ledgermq.broker.retention.room.limits import DiskUse
from ledgermq.broker.standalone import store_id
from ledgermq.broker.state.metadata import Metadata
from ledgermq.broker.store_tools import backup_room
from ledgermq.broker.store_tools.backup import back_up, restore
from ledgermq.broker.store_tools.completeness import Committed
from ledgermq.broker.store_tools.dated_backups import next_backup
from ledgermq.dledger.disk import OsDisk
from ledgermq.dledger.errors import CallerError, DamagedError
from ledgermq.dledger.host import Host
from ledgermq.dledger.ids import NodeId, Standing
from ledgermq.dledger.store.member_store import MemberStore
from ledgermq.dledger.store.snapshots import Snapshot
from tests.support.brokers import GROUP, broker_config
from tests.support.disks import small_disk
from tests.support.standalone import standalone_config
from tests.unit.broker.standalone import standalone_logs
from tests.unit.dledger import logs

PEERS = {"n0": ("127.0.0.1", 1), "n1": ("127.0.0.1", 2)}


def node(folder: Path, name: str = "n0", **more: Any) -> BrokerConfig:
    size = {"mapped_file_size_commit_log": logs.SEGMENT_BYTES}
    config: BrokerConfig = broker_config(folder, PEERS, name, **(size | more))
    return config


def master(folder: Path, **more: Any) -> BrokerConfig:
    return standalone_config(
        folder, **({"mapped_file_size_commit_log": standalone_logs.SEGMENT_BYTES} | more)
    )


def opened(config: BrokerConfig) -> MemberStore:
    return MemberStore(
        config.dledger_dir,
        config.dledger_data_dir,
        group=GROUP,
        self_id=config.dleger_self_id,
        segment_bytes=config.mapped_file_size_commit_log,
    )


@pytest.fixture
def member(tmp_path: Path) -> Iterator[MemberStore]:
    """An open store with ten entries in three files, eight of them before the mark."""
    store = opened(node(tmp_path / "n0"))
    logs.append(store.ledger, logs.BODIES[:8])
    store.ledger.save_mark(7)
    logs.append(store.ledger, logs.BODIES[8:])
    store.hard_state.save(3, NodeId("n1"), Standing.MEMBER)
    yield store
    store.close(None)


def quiet(_: str) -> None:
    pass


def test_a_node_returns_without_its_vote(tmp_path: Path, member: MemberStore) -> None:
    back_up(node(tmp_path / "n0"), tmp_path / "backup", quiet)
    for name in ("n0", "n1"):
        config = node(tmp_path / "new" / name, name)
        restore(config, tmp_path / "backup", quiet)
        store = opened(config)
        assert logs.entries(store.ledger) == logs.entries(member.ledger)
        state = store.hard_state
        assert (state.term, state.vote, store.standing) == (3, None, Standing.LOST)
        store.close(None)


def earlier_backups(config: BrokerConfig, folder: Path, count: int) -> list[str]:
    """Return names in the series of the present store."""
    with next_backup(config, folder, 99, quiet) as new:
        series = new.name[: -len("-2020-01-01T030000Z")]
    return [f"{series}-2020-01-0{day + 1}T030000Z" for day in range(count)]


def run_broker(config: BrokerConfig) -> None:
    root = config.store_path_root_dir
    if config.in_group:
        store = opened(config)
        store.ledger.save_mark(-1)
        store.close(None)
    else:
        root.mkdir(exist_ok=True)
        store_id.ensure(root, config.commit_log_dir, Host())
        log, _ = standalone_logs.open_standalone(root)
        standalone_logs.put(log, [b"x"])
        standalone_logs.mark(root, log.end_pos)
        log.close()


def left_by_keeping_one(config: BrokerConfig, folder: Path, earlier: list[str]) -> set[str]:
    """Return the earlier backups that outlast a new one."""
    for name in earlier:
        (folder / name).mkdir()
    with next_backup(config, folder, 1, quiet) as new:
        new.mkdir()
    return {path.name for path in folder.glob("[!.]*")} - {new.name}


@pytest.mark.parametrize("kind", [node, master])
def test_only_backups_of_the_same_store_go(
    tmp_path: Path, kind: Callable[[Path], BrokerConfig], monkeypatch: pytest.MonkeyPatch
) -> None:
    # On btrfs and overlayfs, a new file can get the id of a lost one.
    monkeypatch.setattr(OsDisk, "file_id", lambda *_: "257.07000000")
    config, folder = kind(tmp_path / "store"), tmp_path / "backup"
    run_broker(config)
    [of_lost_store] = earlier_backups(config, folder, 1)
    shutil.rmtree(tmp_path / "store")
    run_broker(config)
    [own] = earlier_backups(config, folder, 1)
    prefix = f"{config.broker_name}-{'n0' if config.in_group else 0}"
    of_last_release = f"{prefix}-{zlib.crc32(b'257.07000000'):08x}-2020-01-01T030000Z"
    run_broker(config)
    staying = {of_lost_store, of_last_release}
    assert left_by_keeping_one(config, folder, [own, *staying]) == staying


@pytest.mark.parametrize("kind", [node, master])
def test_an_older_copy_removes_no_backup_of_its_original(
    tmp_path: Path, kind: Callable[[Path], BrokerConfig]
) -> None:
    config, folder = kind(tmp_path / "store"), tmp_path / "backup"
    run_broker(config)
    copy = kind(shutil.copytree(tmp_path / "store", tmp_path / "copy"))
    earlier = earlier_backups(config, folder, 1)
    assert left_by_keeping_one(copy, folder, earlier) == {*earlier}


@pytest.mark.parametrize("kind", [node, master])
def test_backups_of_a_store_without_an_id_all_stay(
    tmp_path: Path, kind: Callable[[Path], BrokerConfig]
) -> None:
    config, folder = kind(tmp_path / "store"), tmp_path / "backup"
    run_broker(config)
    [file] = (tmp_path / "store").rglob("identity.json" if config.in_group else "store-id-*")
    file.unlink()
    earlier = earlier_backups(config, folder, 2)
    assert left_by_keeping_one(config, folder, earlier) == {*earlier}


def test_a_master_gets_another_id_with_another_log(tmp_path: Path) -> None:
    config, ids = master(root := tmp_path / "store"), set()

    def start() -> None:
        run_broker(config)
        ids.add(store_id.read(root, OsDisk()))

    start()
    back_up(config, tmp_path / "backup", quiet)
    shutil.rmtree(config.commit_log_dir)
    config.checkpoint_path.unlink()
    start()
    shutil.rmtree(config.commit_log_dir)
    restore(config, tmp_path / "backup", quiet)
    start()
    (root / "store-id-0").touch()  # of a store that was copied over this one
    start()
    assert len(ids - {"", "0"}) == 4


def test_a_backup_must_leave_the_store_its_room(tmp_path: Path) -> None:
    size, disk = 1 << 20, tmp_path / "disk"
    with small_disk(disk, size), small_disk(tmp_path / "other", size):
        config = master(disk / "store", disk_space_enough_free_bytes=0)
        run_broker(config)
        before = shutil.disk_usage(disk).free
        back_up(config, disk / "first", quiet)
        needed = before - shutil.disk_usage(disk).free
        for place in disk, tmp_path / "other":
            spare = shutil.disk_usage(place).free - size * 15 // 100 - needed
            (place / "filler").write_bytes(bytes(spare - 4096))
        back_up(config, disk / "second", quiet)
        steps: list[str] = []
        with pytest.raises(CallerError, match=r"left before its cleaning limit.*another disk"):
            back_up(config, disk / "third", steps.append, force=True)
        assert not [*steps, *disk.glob("third*")]
        for name in "first", "second":
            back_up(config, tmp_path / "other" / name, quiet)


@pytest.mark.parametrize(
    ("target", "counts", "is_refused"),
    [
        pytest.param("/dev", (1000, 200, 90, 50), True, id="subvolume"),
        pytest.param("/dev", (1000, 199, 90, 50), False, id="another disk of that size"),
        pytest.param(".", (100, 100, 90, 50), True, id="quota of the target"),
        pytest.param(".", (9900, 9000, 90, 50), False, id="quota of the store"),
    ],
)
def test_which_folders_share_the_stores_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, target: str, counts: object, is_refused: bool
) -> None:
    (root := tmp_path / "store").mkdir()
    config, folder = master(root, disk_space_enough_free_bytes=0), tmp_path / target
    monkeypatch.setattr(backup_room, "_counts", {root: (1000, 200, 90, 50), folder: counts}.get)
    monkeypatch.setattr(backup_room, "read_disks", lambda *_: [DiskUse(800, 200)])
    backup_room.require_room(config, folder, [50])
    with pytest.raises(CallerError) if is_refused else nullcontext():
        backup_room.require_room(config, folder, [51])


def test_links_and_protected_backups_stay(tmp_path: Path, member: MemberStore) -> None:
    config, folder = node(tmp_path / "n0"), tmp_path / "backup"
    link, protected, plain = earlier_backups(config, folder, 3)
    (folder / link).symlink_to(tmp_path)
    (folder / protected).mkdir(0o500)
    (folder / plain).mkdir()
    with next_backup(config, folder, 1, quiet) as new:
        back_up(config, new, quiet)
    assert {path.name for path in folder.glob("[!.]*")} == {link, protected, new.name}


def test_an_old_backup_goes_only_after_a_new_one(tmp_path: Path, member: MemberStore) -> None:
    config, folder = node(tmp_path / "n0"), tmp_path / "backup"
    first, second, killed = earlier_backups(config, folder, 3)
    others = {"monday", "Second-n0-2019-01-01T030000Z", f"{GROUP}-n1-2019-01-01T030000Z"}
    for name in (first, second, f"{killed}.unfinished", *others):
        (folder / name / "data").mkdir(parents=True)

    def names() -> set[str]:
        return {path.name for path in folder.glob("[!.]*")} - others

    with pytest.raises(CallerError, match="lacks"), next_backup(config, folder, 2, quiet) as new:
        back_up(config, new, quiet, [Committed("n1", 99)])
    assert names() == {first, second}
    with next_backup(config, folder, 2, quiet) as new:
        with pytest.raises(CallerError, match="is running"), next_backup(config, folder, 2, quiet):
            pass
        back_up(config, new, quiet)
    assert names() == {second, new.name}
    assert all((folder / name).exists() for name in others)
    restore(node(tmp_path / "new"), new, quiet)


def test_a_copy_must_have_what_others_have_committed(tmp_path: Path, member: MemberStore) -> None:
    config, term = node(tmp_path / "n0"), member.ledger.header_of(9).term
    for ahead in Committed("n1", 10, term), Committed("n1", 9, term + 1):
        with pytest.raises(CallerError, match="lacks entries that n1 has"):
            back_up(config, tmp_path / "backup", quiet, [Committed("n2", 3), ahead])
    back_up(config, tmp_path / "backup", quiet, [Committed("n1", 9, term)])


def test_an_early_removal_needs_force(tmp_path: Path, member: MemberStore) -> None:
    member.early_removal.save(is_marked=True)
    with pytest.raises(CallerError, match=r"removed log files on a full disk.*Back up n1"):
        back_up(node(tmp_path / "n0"), tmp_path / "backup", quiet, [Committed("n1", 9)])
    back_up(node(tmp_path / "n0"), tmp_path / "backup", quiet, force=True)


def test_a_node_that_is_being_filled_is_refused(tmp_path: Path, member: MemberStore) -> None:
    member.hard_state.save(3, None, Standing.EMPTY)
    with pytest.raises(CallerError, match="still filling this node"):
        back_up(node(tmp_path / "n0"), tmp_path / "backup", quiet)


def test_a_node_removes_old_files_meanwhile(tmp_path: Path, member: MemberStore) -> None:
    payload = b"".join((encode_head(Metadata().dump()), *encode_queues(Progress(), [])))
    member.snapshots.save(Snapshot(7, 1, payload, complete=True))

    def remove(line: str) -> None:
        if line.startswith("log file 2"):
            member.ledger.move_begin(4)

    back_up(node(tmp_path / "n0"), tmp_path / "backup", remove)
    config = node(tmp_path / "new")
    restore(config, tmp_path / "backup", quiet)
    store = opened(config)
    assert store.ledger.begin == member.ledger.begin
    assert logs.entries(store.ledger) == logs.entries(member.ledger)
    assert store.snapshots.index == 7
    store.close(None)


@pytest.mark.parametrize("removes", [False, True])
def test_a_master(tmp_path: Path, *, removes: bool) -> None:
    log, _ = standalone_logs.open_standalone(tmp_path / "old")
    standalone_logs.put(log, [b"x" * 300] * 9)
    log.segments.sync()
    standalone_logs.mark(tmp_path / "old", log.end_pos)
    standalone_logs.put(log, [b"not synced"])
    (tmp_path / "old" / "config").mkdir()
    (tmp_path / "old" / "config" / "topics.json").write_text("{}")

    def remove(line: str) -> None:
        if removes and line.startswith("log file 2"):
            log.drop_below(2 * standalone_logs.SEGMENT_BYTES)

    back_up(master(tmp_path / "old"), tmp_path / "backup", remove)
    restore(master(tmp_path / "new"), tmp_path / "backup", quiet)
    again, recovered = standalone_logs.open_standalone(tmp_path / "new")
    assert standalone_logs.records(again) == standalone_logs.records(log)
    assert recovered.dispatch_from == log.begin_pos, "queues are made from the whole log"
    assert (tmp_path / "new" / "config" / "topics.json").read_text() == "{}"
    again.close()
    log.close()


def test_damage_is_found(tmp_path: Path, member: MemberStore) -> None:
    path, at, _ = logs.place(member.ledger, 2)
    back_up(node(tmp_path / "n0"), tmp_path / "good", quiet)
    logs.flip(tmp_path / "good" / "data" / path.name, at + 100)
    with pytest.raises(DamagedError, match=f"new.*damaged at byte {at}"):
        restore(node(tmp_path / "new"), tmp_path / "good", quiet)
    logs.flip(path, at + 100)
    with pytest.raises(DamagedError, match=f"damaged at byte {at}"):
        back_up(node(tmp_path / "n0"), tmp_path / "bad", quiet)
    assert not (tmp_path / "bad").exists()


@pytest.mark.parametrize(
    ("config", "error"),
    [
        (master, "is no backup of a broker without a group"),
        (lambda f: node(f, mapped_file_size_commit_log=8192), "Set mappedFileSizeCommitLog=4096"),
        (lambda f: node(f.with_name("n0")), "has a store. Stop its broker"),
    ],
)
def test_a_restore_that_does_not_fit(
    tmp_path: Path, member: MemberStore, config: Callable[[Path], BrokerConfig], error: str
) -> None:
    assert member.standing is Standing.EMPTY
    back_up(node(tmp_path / "n0"), tmp_path / "backup", quiet)
    with pytest.raises(CallerError, match=error):
        restore(config(tmp_path / "new"), tmp_path / "backup", quiet)
    assert not (tmp_path / "new").exists()


def test_a_backup_needs_a_store_and_a_new_folder(tmp_path: Path) -> None:
    with pytest.raises(CallerError, match="has no messages"):
        back_up(master(tmp_path / "none"), tmp_path / "backup", quiet)
    with pytest.raises(CallerError, match="Name a new folder"):
        back_up(master(tmp_path / "none"), tmp_path, quiet)
