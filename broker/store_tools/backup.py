"""Backs up the store of a broker, which may run meanwhile, and restores it.

A backup is a store as a kill would have left it, without the files that a start makes from the log
again. A group's node that starts from one lacks its later votes and acknowledgements. So the
standing in the backup is LOST: the node neither votes nor counts until a leader has admitted it, or
until all nodes of the group agree (docs/adr/0002).
"""

import os
import shutil
import stat
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from ledgermq.base.flush import flush_to_disk
from ledgermq.base.private_files import GROUP_AND_OTHERS, OTHERS, close
from ledgermq.broker.config.access import close_store, protect_passwords
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.config.log_names import BROKER_NAMES
from ledgermq.broker.lost_log import mark_as_restored
from ledgermq.broker.standalone import store_id
from ledgermq.broker.standalone.checkpoint import Checkpoint, Mark, StoreTimes
from ledgermq.broker.standalone.recovery import open_commit_log
from ledgermq.dledger.disk import PRIVATE_SUFFIX, OsDisk, ensure_folder
from ledgermq.dledger.errors import CallerError
from ledgermq.dledger.ids import Standing
from ledgermq.dledger.store import fence
from ledgermq.dledger.store.early_removal import EarlyRemoval
from ledgermq.dledger.store.hard_state import HardState
from ledgermq.dledger.store.recovery import open_ledger
from ledgermq.dledger.store.restored import begin_restore, finish_restore, mark_as_replacement
from ledgermq.dledger.store.segments import translated_errors
from ledgermq.dledger.store.snapshots import SnapshotStore

from .backup_room import require_room
from .completeness import Committed, refuse_early_removal, refuse_if_behind
from .restored_members import last_voters, require_recent_backup

UNFINISHED: Final = ".unfinished"
_PART_BYTES: Final = 4 << 20
_ZEROS: Final = bytes(_PART_BYTES)
_DISK: Final = OsDisk()
Report = Callable[[str], None]


def back_up(
    config: BrokerConfig,
    backup: Path,
    report: Report,
    others: Sequence[Committed] = (),
    *,
    force: bool = False,
    checks_room: bool = True,
) -> None:
    """Copy the store of a broker to `backup`, and check every message of the copy.

    Args:
        backup: a new folder, which appears when it is complete.
        report: gets a line of text for each step.
        others: what the other nodes had committed before this call; the copy must have it.
        force: even if the node has removed files early.
        checks_room: refuse a copy that takes a disk of the store beyond its cleaning limit.

    Raises:
        CallerError: `backup` exists, there is no store, or the copy would lack messages or take
            the store's room.
        DamagedError: a message is damaged.
        DiskFullError: no room.
        StorageError: a disk failed.
    """
    places = _places(config)
    log_name, log = places.popitem()
    if backup.exists():
        raise CallerError(f"{backup} exists. Name a new folder")
    if not _log_files(log):
        raise CallerError(f"{log} has no messages. Name the broker's file with -c")

    def check_mark() -> None:
        if config.in_group and not force and EarlyRemoval(config.dledger_dir, _DISK).is_marked:
            refuse_early_removal(others)

    check_mark()
    part = backup.with_name(f"{backup.name}{UNFINISHED}")
    shutil.rmtree(part, ignore_errors=True)
    try:
        with translated_errors(part, "write"):
            if checks_room:
                require_room(config, nearest_existing(part), map(_copy_size, copied_files(config)))
            ensure_folder(_DISK, part)
            has_passwords = config.has_accounts or config.inner_client_authentication_credentials
            is_private = has_passwords or not log.stat().st_mode & stat.S_IXGRP
            close(part, GROUP_AND_OTHERS if is_private else OTHERS)
            # The newest log file comes last, so that the log reaches as far as the small files say.
            _copy_log(_log_files(log)[:-1], part / log_name, report)
            for name, path in places.items():
                _copy(path, part / name)
            copied = {path.name for path in _log_files(part / log_name)}
            rest = [path for path in _log_files(log) if path.name not in copied]
            if not _copy_log(rest, part / log_name, report):
                # Its unread and delayed messages were copied to the log behind the backup's end.
                raise CallerError(
                    f"the broker has removed a file of {log} before the backup had it. Repeat the"
                    " command when fewer messages are sent, or with a faster disk"
                )
        check_mark()
        if config.in_group:
            _forget_promises(part)
        report("checking every message")
        kept = {name: part / name for name in (*places, log_name)}
        _check(kept, config.mapped_file_size_commit_log, others)
        with translated_errors(backup, "write"):
            _DISK.rename(part, backup)
            _DISK.sync_folder(backup.parent)
    except BaseException:
        shutil.rmtree(part, ignore_errors=True)
        raise


def restore(
    config: BrokerConfig,
    backup: Path,
    report: Report,
    *,
    fences: bool = False,
    other_members: bool = False,
) -> None:
    """Fill the empty store of a broker that does not run, and check every message.

    The small files come first: a broker that is started before the log is whole finds damage.

    Args:
        backup: a folder that `back_up` has made.
        report: gets a line of text for each step.
        fences: the restored group fences the stores of the group that made the backup.
        other_members: the restored group has the members in dLegerPeers, not those in the backup.

    Raises:
        CallerError: there is no backup, it does not fit the configuration, or there is a store.
        DamagedError: a message in the backup is damaged.
        DiskFullError: no room.
        StorageError: a disk failed.
    """
    places = _places(config)
    log_name, log = places.popitem()
    root = config.dledger_dir if config.in_group else config.store_path_root_dir
    _refuse_misfit(config, backup, backup / log_name)
    if (root / "lock").exists() or _log_files(log):
        raise CallerError(f"{root} has a store. Stop its broker and move the folder away")
    close_store(config)
    with translated_errors(root, "write"), _locked(root):
        if other_members:
            begin_restore(root, _DISK)
        store_id.forget(root, _DISK)
        for name, path in places.items():
            ensure_folder(_DISK, path.parent)
            _copy(backup / name, path)
        ensure_folder(_DISK, log)
        protect_passwords(config)
        _copy_log(_log_files(backup / log_name), log, report)
        report("checking every message")
        _check({**places, log_name: log}, config.mapped_file_size_commit_log)
        if other_members:
            with closing(HardState(root)) as state:
                finish_restore(root, _DISK, state.term)
        elif config.in_group:
            _refuse_old_members(config)
        if fences:
            mark_as_replacement(root, _DISK)
        mark_as_restored(config, _DISK)


def _refuse_old_members(config: BrokerConfig) -> None:
    """Remove a restored store again if its members do not fit the configuration."""
    folder, data = config.dledger_dir, config.dledger_data_dir
    ledger = open_ledger(folder, config.mapped_file_size_commit_log, data, names=BROKER_NAMES)
    try:
        saved = last_voters(ledger, SnapshotStore(folder / "snapshot").newest)
    finally:
        ledger.abandon()
    try:
        require_recent_backup(config, saved)
    except CallerError:
        for path in _log_files(data):
            _DISK.remove(path)
        for path in (*_places(config).values(), folder / "lock"):
            if path != data:
                (_DISK.remove_folder if path.is_dir() else _DISK.remove)(path)
        raise


def _places(config: BrokerConfig) -> dict[str, Path]:
    """Return name in a backup -> place in the store; the last one is the log."""
    if config.in_group:
        folder = config.dledger_dir
        names = ("hardstate", "mark", "begin", "snapshot", "index")
        return {name: folder / name for name in names} | {"data": config.dledger_data_dir}
    root = config.store_path_root_dir
    return {
        "checkpoint": config.checkpoint_path,
        "config": root / "config",
        "snapshot": root / "snapshot",
        "commitlog": config.commit_log_dir,
    }


def copied_files(config: BrokerConfig) -> Iterator[Path]:
    """Yield the files and folders that a backup reads; some may not exist."""
    *others, log = _places(config).values()
    yield from (log, *_log_files(log))
    for path in others:
        yield from (path, *path.rglob("*"))


def nearest_existing(path: Path) -> Path:
    """Return the path, or the folder in which its first missing part would be created."""
    return next(p for p in (path, *path.absolute().parents) if p.exists())


def _log_files(folder: Path) -> list[Path]:
    return [folder / name for name in _DISK.names(folder) if name.isdigit()]


def _refuse_misfit(config: BrokerConfig, backup: Path, log: Path) -> None:
    file = config.file or "the configuration"
    sizes = {path.stat().st_size for path in _log_files(log)}
    if not sizes:
        kind = "a group's node" if config.in_group else "a broker without a group"
        raise CallerError(f"{backup} is no backup of {kind}, as {file} describes one")
    for size in sorted(sizes, reverse=True):
        refuse_file_size(config, size, log)


def refuse_file_size(config: BrokerConfig, size: int, source: object) -> None:
    """Raise CallerError unless the broker's log files have the size of those in `source`."""
    if size != config.mapped_file_size_commit_log:
        raise CallerError(
            f"{source} has files of {size} bytes. Set mappedFileSizeCommitLog={size} in"
            f" {config.file or 'the configuration'}"
        )


@contextmanager
def _locked(root: Path) -> Iterator[None]:
    """Keep a broker from using the store."""
    ensure_folder(_DISK, root)
    lock = _DISK.lock(root / "lock")
    try:
        yield
    finally:
        _DISK.close(lock)


@contextmanager
def stopped(folder: Path, advice: str = "Stop all nodes of its group") -> Iterator[None]:
    """Keep the broker of a store, of ledgermq or Java, from starting; no file of it changes.

    Raises:
        CallerError: the broker runs.
    """
    path = folder / "lock"
    if not path.exists():
        yield  # a copy without it
        return
    try:
        lock = _DISK.lock(path, shared=True)  # several nodes may import one folder together
    except BlockingIOError:
        raise CallerError(f"a broker uses {folder}. {advice}") from None
    try:
        yield
    finally:
        _DISK.close(lock)


def unfence(folder: Path) -> None:
    """Lift the fence of a node's store.

    Raises:
        CallerError: it has none.
    """
    if not fence.is_fenced(folder, _DISK):
        raise CallerError(f"{folder} has no fenced store. Name the node's file with -c")
    fence.unfence(folder, _DISK)


# --- copying --------------------------------------------------------------------------------------


def _copy_log(files: list[Path], target: Path, report: Report) -> bool:
    """Copy log files, the newest first; False: a running broker has removed the oldest ones."""
    ensure_folder(_DISK, target)
    for n, path in enumerate(reversed(files), 1):
        report(f"log file {n} of {len(files)}: {path}")
        _copy(path, target / path.name)
        if not path.exists():
            # The copy may lack its end, and all older files are gone.
            _DISK.remove(target / path.name)
            return False
    return True


def _copy(source: Path, target: Path) -> None:
    """Copy a file with its holes, or the files of a folder; skip those that are gone."""
    if source.is_dir():
        ensure_folder(_DISK, target)
        for name in _DISK.names(source):
            _copy(source / name, target / name)
        return
    try:
        old = source.open("rb")
    except FileNotFoundError:
        return
    with old, target.open("wb") as new:
        if PRIVATE_SUFFIX in source.name:
            os.fchmod(new.fileno(), 0o600)
        while data := old.read(_PART_BYTES):
            if data == _ZEROS:
                new.seek(_PART_BYTES, os.SEEK_CUR)
                continue
            new.write(data)
            new.flush()
            # Small syncs keep those of a broker on the same disk short.
            flush_to_disk(new.fileno())
        new.truncate()
        flush_to_disk(new.fileno())
    _DISK.sync_folder(target.parent)


def _copy_size(source: Path) -> int:
    """Return the bytes that `_copy` writes for a file. Zeros at its end may take room only here."""
    with suppress(FileNotFoundError, IsADirectoryError), source.open("rb") as file:
        found = os.fstat(file.fileno())
        for pos in reversed(range(0, found.st_size, _PART_BYTES)):
            if (data := os.pread(file.fileno(), _PART_BYTES, pos)) != _ZEROS:
                # An index may start with a hole. The parts at both ends are written whole.
                return min(pos + len(data), found.st_blocks * 512 + 2 * _PART_BYTES)
    return 0


def _forget_promises(folder: Path) -> None:
    """Replace the node's standing in a backup, and its vote.

    Raises:
        CallerError: the node lacks committed messages.
    """
    state = HardState(folder)
    try:
        if state.standing in (Standing.EMPTY, Standing.DAMAGED):
            raise CallerError(
                "the leader is still filling this node. Back up another node of the group, or wait:"
                " mqadmin groupStatus --watch 2"
            )
        state.save(state.term, None, Standing.LOST)
    finally:
        state.close()


# --- checking -------------------------------------------------------------------------------------


def _check(places: dict[str, Path], segment_bytes: int, others: Sequence[Committed] = ()) -> None:
    """Read the whole log as a start does, and note its end.

    Raises:
        DamagedError: a message is damaged that was on disk when the small files were copied.
        CallerError: the log lacks what one of the `others` has committed.
    """
    if "data" in places:
        _check_entries(places["mark"].parent, places["data"], segment_bytes, others)
    else:
        end_pos = _check_records(places["checkpoint"], places["commitlog"], segment_bytes)
        refuse_if_behind(others, lambda other: other.end <= end_pos)


def _check_entries(
    folder: Path, data: Path, segment_bytes: int, others: Sequence[Committed]
) -> None:
    newest = SnapshotStore(folder / "snapshot").index
    ledger = open_ledger(
        folder, segment_bytes, data, verify_from=0, snapshot_index=newest, names=BROKER_NAMES
    )
    mark = ledger.marks.mark
    if ledger.damage is not None and ledger.end_index < mark.index:
        ledger.abandon()
        raise ledger.damage

    def holds(other: Committed) -> bool:
        # A deposed leader may have other entries at the same indexes.
        if other.term is not None and ledger.begin.index <= other.end <= ledger.end_index:
            return ledger.header_of(other.end).term == other.term
        return other.end <= ledger.end_index

    try:
        refuse_if_behind(others, holds)
    finally:
        ledger.close(mark.commit)


def _check_records(path: Path, folder: Path, segment_bytes: int) -> int:
    checkpoint = Checkpoint(path)
    # The second position: from where on queues are made, and so from where on the log is read.
    checkpoint.mark = Mark(checkpoint.mark.flushed_pos if checkpoint.mark else 0, 0)
    log, _ = open_commit_log(folder, segment_bytes, checkpoint=checkpoint, was_aborted=True)
    log.close()
    checkpoint.save(StoreTimes(), Mark(log.end_pos, log.begin_pos))
    checkpoint.close()
    return log.end_pos
