"""Backups of both kinds of store, made while they are open as in a running broker."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from ledgermq.broker.config.load import BrokerConfig
from ledgermq.broker.queues.queue_snapshot import Progress, encode_head, encode_queues
from ledgermq.broker.state.metadata import Metadata
from ledgermq.broker.store_tools.backup import back_up, restore
from ledgermq.broker.store_tools.completeness import Committed
from ledgermq.broker.store_tools.dated_backups import next_backup
from ledgermq.dledger.errors import CallerError, DamagedError
from ledgermq.dledger.ids import NodeId, Standing
from ledgermq.dledger.store.member_store import MemberStore
from ledgermq.dledger.store.snapshots import Snapshot
from tests.support.brokers import GROUP, broker_config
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


@pytest.mark.parametrize("in_group", [True, False], ids=["node", "master"])
def test_only_backups_of_the_same_store_go(tmp_path: Path, *, in_group: bool) -> None:
    config, folder = (node if in_group else master)(tmp_path / "store"), tmp_path / "backup"

    def run_broker() -> None:
        if in_group:
            store = opened(config)
            store.ledger.save_mark(-1)
            store.close(None)
        else:
            log, _ = standalone_logs.open_standalone(tmp_path / "store")
            standalone_logs.mark(tmp_path / "store", log.end_pos)
            log.close()

    run_broker()
    [of_lost_store] = earlier_backups(config, folder, 1)
    (tmp_path / "store").rename(tmp_path / "lost")
    run_broker()
    [own] = earlier_backups(config, folder, 1)
    for name in (of_lost_store, own):
        (folder / name).mkdir()
    run_broker()
    with next_backup(config, folder, 1, quiet) as new:
        new.mkdir()
    assert {path.name for path in folder.glob("[!.]*")} == {of_lost_store, new.name}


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
