"""Fills the store of a group's node from the store of a Java DLedger group.

Entries keep their log positions. Java stores topics, groups and offsets in separate files, and
ledgermq in the log, so they become a snapshot. Queues and key index are written as well, so that
the first start need not read the log.

Each entry's index is one higher than in Java's log. So the log never starts at index 0, and a node
that joins with an empty store gets the snapshot from its leader.

The import appends a final entry with the snapshot's hash. Nodes that were filled from different
Java nodes therefore have different logs, and reject each other's entries.
"""

import hashlib
import shutil
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.config.log_names import BROKER_NAMES
from ledgermq.broker.lost_log import mark_as_restored
from ledgermq.broker.queues.queue_snapshot import encode_head, encode_queues
from ledgermq.broker.state.metadata import Metadata
from ledgermq.dledger.disk import OsDisk, ensure_folder
from ledgermq.dledger.errors import CallerError
from ledgermq.dledger.ids import Standing
from ledgermq.dledger.store.begin import Begin, BeginFile
from ledgermq.dledger.store.member_store import MemberStore
from ledgermq.dledger.store.recovery import open_ledger
from ledgermq.dledger.store.segments import translated_errors
from ledgermq.dledger.store.snapshots import Snapshot, SnapshotStore

from .backup import Report, stopped
from .java_store import JavaStore
from .java_tables import JavaTables
from .log_copy import LogCopy

_DISK: Final = OsDisk()


async def import_java_store(config: BrokerConfig, folders: Sequence[Path], report: Report) -> None:
    """Fill the empty store of a stopped node.

    Args:
        folders: storePathRootDir of stopped nodes of one Java group; the most advanced one is used.
        report: gets a line of text for each step.

    Raises:
        CallerError: a Java store is in use or unsupported, or the node already has a store.
        DamagedError: a message is damaged.
        DiskFullError: the disk is full.
        StorageError: a disk failed.
    """
    target = config.dledger_dir
    places = (target, config.dledger_data_dir, config.consume_queue_dir, config.index_dir)
    if not config.in_group:
        raise CallerError("the broker has no group: set enableDLegerCommitLog=true in its file")
    if used := [str(place) for place in places if any(place.glob("*"))]:
        raise CallerError(
            f"a store is in {', '.join(used)}. Choose another storePathRootDir, or stop the store's"
            " broker and move it away"
        )
    with ExitStack() as locks:
        for folder in dict.fromkeys(folders):
            locks.enter_context(stopped(folder))
        java = max(map(JavaStore, folders), key=lambda store: store.log.end)
        end = java.log.end
        report(f"{java.node}: the log ends with entry {end.index} of term {end.term}")
        _check_size(config, java)
        try:
            with translated_errors(target, "write"):
                await _fill(config, java, report)
                mark_as_restored(config, _DISK)
        except BaseException:
            for place in places:
                shutil.rmtree(place, ignore_errors=True)
            raise


def _check_size(config: BrokerConfig, java: JavaStore) -> None:
    path = java.log.files[0]
    size = path.stat().st_size
    if size != config.mapped_file_size_commit_log:
        raise CallerError(
            f"{path} has {size} bytes. Set mappedFileSizeCommitLog={size} in"
            f" {config.file or 'the configuration'}, on all nodes"
        )


async def _fill(config: BrokerConfig, java: JavaStore, report: Report) -> None:
    target = config.dledger_dir
    ensure_folder(_DISK, target)
    first = java.log.first
    begins = BeginFile(target, _DISK)
    begins.save(Begin(first.log_index + 1, first.pos, first.term, 0))
    begins.close()
    tables = JavaTables(java)
    for _, topic in tables.topics:
        if topic.is_lite:
            report(f"{topic.topic_name} is a lite topic: its names start at their first messages")
    ledger = open_ledger(
        target, config.mapped_file_size_commit_log, config.dledger_data_dir, names=BROKER_NAMES
    )
    try:
        async with LogCopy(config, ledger, tables.topics) as copy:
            for n, path in enumerate(java.log.files, 1):
                report(f"log file {n} of {len(java.log.files)}: {path}")
                await copy.add(path, java.log.batches(path))
            if copy.deleted:
                report(f"left out, as these topics were deleted: {', '.join(sorted(copy.deleted))}")
            copy.restore_ends(tables.queues if first.pos else ())
            rows = sorted(await copy.finish_queues())
        offsets = tables.offsets(rows)
        metadata = Metadata.imported(tables.topics, tables.groups, offsets)
        content = b"".join([metadata.dump(), *encode_queues(copy.progress, rows)])
        progress = copy.close_log(hashlib.sha256(content).hexdigest())
        metadata.applied_index, metadata.applied_term = progress.index, progress.term
        payload = [encode_head(metadata.dump()), *encode_queues(progress, rows)]
        snapshot = Snapshot(progress.index, progress.term, b"".join(payload), complete=True)
        SnapshotStore(target / "snapshot", _DISK).save(snapshot)
    except BaseException:
        ledger.abandon()
        raise
    ledger.close(progress.index)
    _become_member(config, java, progress.index)


def _become_member(config: BrokerConfig, java: JavaStore, last: int) -> None:
    """Open the store once, so that it gets the node's identity, and Java's term."""
    target = config.dledger_dir
    shutil.copyfile(java.node / "currterm", target / "currterm")
    store = MemberStore(
        target,
        config.dledger_data_dir,
        group=config.dleger_group,
        self_id=config.dleger_self_id,
        segment_bytes=config.mapped_file_size_commit_log,
        names=BROKER_NAMES,
    )
    end, standing, reason = store.ledger.end_index, store.standing, store.standing_reason
    store.close(commit=last)
    _DISK.remove(target / "currterm")
    if end != last or standing is not Standing.MEMBER:
        raise CallerError(
            f"{java.node}: entry {end} of {last} could be read; {reason or 'the rest is damaged'}."
            " Use the store of another node"
        )
