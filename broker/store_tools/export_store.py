"""Writes the store of a group's stopped node as the store that a Java DLedger group opens.

The log has the same layout in both programs, so its files are copied. Java builds its queues from
every message of the log. Therefore the copy marks the messages of deleted topics and of ledgermq's
internal topics as rolled back. Pending timer messages and unacknowledged pops of the internal
topics are appended to the log in Java's format. Topics, groups and offsets become files.
Parcels are unpacked and erased; see `carried.py`.
"""

import shutil
import struct
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from itertools import chain, islice
from pathlib import Path
from typing import Final

from ledgermq.base.checksum import crc32
from ledgermq.base.clock import wall_ms
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.config.log_names import BROKER_NAMES
from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.broker.log.record_builder import RecordBuilder
from ledgermq.broker.queues.consume_queue import unpack_units
from ledgermq.broker.queues.queue_batches import QueueKey
from ledgermq.broker.standalone.user_file import has_parcels
from ledgermq.broker.state import config_json, topics
from ledgermq.broker.state.hidden_rows import QUEUE_IDS
from ledgermq.broker.state.metadata import Metadata
from ledgermq.broker.state.metadata_format import decode_op
from ledgermq.broker.state.offset_keys import FlatOffsets, to_table
from ledgermq.broker.state.parts.users import UserMerge, UserPut
from ledgermq.dledger.disk import OsDisk, ensure_folder, replace_file
from ledgermq.dledger.errors import CallerError
from ledgermq.dledger.ids import NONE
from ledgermq.dledger.store import entry
from ledgermq.dledger.store.hard_state import HardState
from ledgermq.dledger.store.ledger import Ledger
from ledgermq.dledger.store.recovery import open_ledger
from ledgermq.dledger.store.segments import translated_errors
from ledgermq.dledger.store.snapshots import SnapshotStore
from ledgermq.remoting.bodies.group import ConsumerOffsetTable
from ledgermq.remoting.message.record import decode_record
from ledgermq.remoting.message.types import SysFlag
from ledgermq.remoting.names import (
    INTERNAL_TOPIC,
    PARCEL_TOPIC,
    POP_TOPIC,
    RECALL_TOPIC,
    REVIVE_PREFIX,
    SCHEDULE_GROUP,
    SCHEDULE_TOPIC,
    TIMER_TOPIC,
    WHEEL_TOPIC,
)

from .backup import Report, back_up, stopped
from .carried import Carried
from .log_files import LogFiles
from .node_log import NodeLog
from .request_modes import mode_table
from .waiting import Waiting

_DISK: Final = OsDisk()
_OWN_TOPICS: Final = frozenset({INTERNAL_TOPIC, WHEEL_TOPIC, RECALL_TOPIC, POP_TOPIC, PARCEL_TOPIC})
# Last byte of a record's system flag. Source: docs/internals/upstream/message-format.md §1.
_FLAG_AT: Final = 39
_BODY_CRC_AT: Final = 8
_APPEND_COUNT: Final = 1000
# `config/timercheck`; see `delivery/java_timer.py`.
_TIMER: Final = struct.Struct(">4q")
# The next offset of each queue that has messages.
Ends = dict[QueueKey, int]


def write_java_store(configs: Sequence[BrokerConfig], folder: Path, report: Report) -> Path:
    """Fill an empty folder with the store for a Java group.

    Args:
        configs: configurations of stopped nodes of one group; the most advanced log is used.
        folder: becomes the storePathRootDir of a Java node.
        report: gets a line of text for each step.

    Returns:
        The node's part of `folder`, which has the node's id in its name.

    Raises:
        CallerError: a store is in use or missing, or `folder` is not empty.
        DamagedError: a message is damaged.
        DiskFullError: the disk is full.
        StorageError: a disk failed.
    """
    for config in (config for config in configs if not config.in_group):
        if has_parcels(config.store_path_root_dir / "config", _DISK):
            raise CallerError(
                "the broker has no group, and has carried unread messages to the end of its log. A"
                " Java master would open this store, and skip those messages. Migrate its topics"
                " online: ledgermq move. Or let all consumer groups catch up, and start the Java"
                " broker with an empty store"
            )
        raise CallerError(
            "the broker has no group, and its store is one that a Java master opens as it is: stop"
            " it, and start the Java broker on it"
        )
    if folder.exists() and any(folder.iterdir()):
        raise CallerError(f"{folder} is not empty. Name a new folder")
    with ExitStack() as locks:
        for config in configs:
            locks.enter_context(stopped(config.dledger_dir))
        ends = [LogFiles(config.dledger_data_dir).end for config in configs]
        newest = max(ends)
        config = configs[ends.index(newest)]
        report(
            f"{config.dledger_dir}: the log ends with entry {newest.index} of term {newest.term}"
        )
        copy = folder.absolute().with_name(f"{folder.absolute().name}.unfinished")
        shutil.rmtree(copy, ignore_errors=True)
        try:
            back_up(config, copy, report, checks_room=False)  # the store is being given up
            with translated_errors(copy, "write"):
                _convert(config, copy, report)
                _DISK.rename(copy, folder)
                _DISK.sync_folder(folder.absolute().parent)
        except BaseException:
            shutil.rmtree(copy, ignore_errors=True)
            raise
    return folder / config.dledger_dir.name


def _convert(config: BrokerConfig, copy: Path, report: Report) -> None:
    """Convert the backup of a store to Java's format."""
    report("converting the log")
    snapshot = SnapshotStore(copy / "snapshot").newest
    index = snapshot.index if snapshot is not None else NONE
    ledger = open_ledger(
        copy, config.mapped_file_size_commit_log, snapshot_index=index, names=BROKER_NAMES
    )
    try:
        log = NodeLog(ledger, snapshot)
        carried = Carried(log)
        waiting = Waiting(log, carried)
        ends = _convert_log(config, ledger, log, waiting, carried)
        offsets = {key: carried.java_offset(key[1:], n) for key, n in waiting.offsets.items()}
        last = ledger.end_index
        if count := len(log.metadata.users):
            report(
                f"{count} users are not exported: Java stores them in RocksDB. Copy them from a"
                " running ledgermq broker with mqadmin copyUser and copyAcl"
            )
    finally:
        ledger.abandon()
    state = HardState(copy)
    term = state.term
    state.close()
    node = copy / config.dledger_dir.name
    for path in [path for path in copy.iterdir() if path.name != "data"]:
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    ensure_folder(_DISK, node)
    _DISK.rename(copy / "data", node / "data")
    replace_file(_DISK, node / "currterm", f"currTerm={term}\nvoteLeader=\n".encode())
    marks = f"committedIndex={last}\nendIndex={last}\n"
    replace_file(_DISK, node / "checkpoint", marks.encode())
    _write_tables(copy / "config", log.metadata, offsets, ends)
    # Without this file RocketMQ 5 would not build its queues: it means that the broker was killed.
    replace_file(_DISK, copy / "abort", b"")


def _convert_log(
    config: BrokerConfig, ledger: Ledger, log: NodeLog, waiting: Waiting, carried: Carried
) -> Ends:
    """Mark unneeded messages as rolled back, append pending ones; return the queues' ends."""
    ends: Ends = {}
    unneeded: list[bytes] = []
    erased: list[bytes] = []
    for part in log.parts():
        waiting.add(part)
        carried.add(part)
        if part.queue[0] in (INTERNAL_TOPIC, PARCEL_TOPIC):
            erased.append(part.batch.units)
        if part.queue[0] in _OWN_TOPICS or not log.holds(part):
            unneeded.append(part.batch.units)
        else:
            ends[part.queue] = part.batch.queue_offset + len(part.batch.tags_codes)
    ends = carried.ends() | ends
    carried.write_before(ledger.begin, ledger.data.folder, ledger.data.segment_bytes)
    _DISK.sync_folder(ledger.data.folder)
    ledger.data.clear_after(ledger.end_pos)
    ledger.data.drop_from(ledger.end_pos + -ledger.end_pos % ledger.data.segment_bytes)
    ledger.has_leftovers = False
    builder = RecordBuilder(config, lambda: log.store_ms)
    _append(ledger, builder, chain(waiting.retries(), waiting.timers()), ends)
    # Last, because these entries no longer match their checksums, which Java does not read.
    for pos, _, _ in chain.from_iterable(map(unpack_units, unneeded)):
        flag = ledger.data.read(pos + _FLAG_AT, 1)[0] | SysFlag.TRANSACTION_ROLLBACK
        ledger.data.write(pos + _FLAG_AT, bytes([flag]))
    for pos, size, _ in chain.from_iterable(map(unpack_units, erased)):
        _erase_body(ledger, pos, size)
    ledger.sync()
    return ends


def _erase_body(ledger: Ledger, pos: int, size: int) -> None:
    """Zero the body of a parcel, or of a user's record: Java serves any record by its offset."""
    record = ledger.data.read(pos, size)
    message = decode_record(record)
    body = message.body
    if message.topic == PARCEL_TOPIC or isinstance(decode_op(NONE, body), UserPut | UserMerge):
        zeros = bytes(len(body))
        ledger.data.write(pos + record.index(body), zeros)
        ledger.data.write(pos + _BODY_CRC_AT, (crc32(zeros) & 0x7FFFFFFF).to_bytes(4))


def _append(
    ledger: Ledger, builder: RecordBuilder, messages: Iterator[OutgoingRecord], ends: Ends
) -> None:
    """Append messages to the log, and advance the end offsets of their queues."""
    term = ledger.header_of(ledger.end_index).term
    while batch := list(islice(messages, _APPEND_COUNT)):
        queue_offsets: list[int] = []
        for message in batch:
            queue = message.topic, message.queue_id
            queue_offsets.append(ends.get(queue, 0))
            ends[queue] = queue_offsets[-1] + 1
        places = [pos + entry.HEADER_BYTES for pos in ledger.reserve(map(builder.size, batch))]
        ledger.stage(term, builder.encode_all(batch, queue_offsets, places))
        ledger.write_staged()


def _write_tables(folder: Path, metadata: Metadata, progress: FlatOffsets, ends: Ends) -> None:
    """Write topics, groups and offsets.

    A queue without messages starts at offset 0 in Java, so its consumer offsets become 0 too.
    """
    stamp_ms = wall_ms()
    metadata.stamp_ms = stamp_ms
    topic_table = metadata.topic_table()
    known = topic_table.topic_config_table
    for name in _OWN_TOPICS & known.keys():
        del known[name]
    for name, _ in ends:
        known.setdefault(name, topics.new_one_queue_topic(name))
    offsets = {
        key: min(offset, ends.get(key[1:], 0))
        for key, offset in progress.items()
        if key[1] not in _OWN_TOPICS and key[2] in QUEUE_IDS
        # In a queue of Java's pops, 0 would mean that the first message is processed.
        if key[1:] in ends or not key[1].startswith(REVIVE_PREFIX)
    }
    delays = {
        queue_id + 1: offsets.pop((group, topic, queue_id))
        for group, topic, queue_id in list(offsets)
        if (group, topic) == (SCHEDULE_GROUP, SCHEDULE_TOPIC)
    }
    timer = offsets.pop((SCHEDULE_GROUP, TIMER_TOPIC, 0), 0)
    version = metadata.version_of(metadata.offset_version)
    files = {
        "topics.json": topic_table,
        "subscriptionGroup.json": metadata.group_table(),
        "consumerOffset.json": ConsumerOffsetTable(
            offset_table=to_table(offsets), data_version=version
        ),
        "delayOffset.json": {"offsetTable": delays},
        "messageRequestMode.json": mode_table(progress),
    }
    ensure_folder(_DISK, folder)
    for name, table in files.items():
        replace_file(_DISK, folder / name, config_json.pretty(table))
    replace_file(_DISK, folder / "timercheck", _TIMER.pack(stamp_ms, 0, timer, timer))
