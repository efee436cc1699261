"""Loads and saves the metadata files of a broker without a group: config/*.json.

Names and format are upstream's, so that either program can continue after the other; only
`deletedTopics.json`, `staleMarks.json`, `offsetsForMaster.json` and `changed*.log` are of ledgermq.
Upstream's format has no checksum: invalid rows are detected, a changed digit is not.
"""

from collections.abc import Callable, Mapping
from concurrent.futures import Executor
from pathlib import Path
from typing import Any, Final, cast

import msgspec

from ledgermq.base.clock import wall_ms
from ledgermq.base.errors import shortened
from ledgermq.broker.state import config_json
from ledgermq.broker.state.config_json import BrokenJsonError, broken_row
from ledgermq.broker.state.hidden_rows import PRIVATE, SHOWN
from ledgermq.broker.state.metadata import Metadata
from ledgermq.broker.state.offset_keys import FlatOffsets, flat, nested, only, to_table
from ledgermq.broker.state.parts.base import Offsets
from ledgermq.broker.state.row_journal import RowJournal
from ledgermq.broker.state.stale_marks import MarkRow
from ledgermq.broker.state.table_file import TableFile, metadata_files
from ledgermq.broker.state.topics import parcel_topic
from ledgermq.dledger.disk import Disk, read_file
from ledgermq.dledger.errors import CallerError, DiskFullError
from ledgermq.dledger.store.segments import translated_error, translated_errors
from ledgermq.remoting.bodies.group import ConsumerOffsetTable, SubscriptionGroupConfig
from ledgermq.remoting.bodies.registration import DataVersion, TopicConfig
from ledgermq.remoting.names import PARCEL_TOPIC

from .user_file import UserFile

# A whole file.
Tree = dict[str, object]
# Rows, their version, and fields of newer upstream versions; see `TableFile.more`.
type Content[Rows] = tuple[Rows, DataVersion, dict[str, dict[str, Any]]]

# Bytes. A longer file is not rewritten for each new row: see `RowJournal`.
SHORT_FILE: Final = 50_000
_DELETED: Final = "deletedTopics"
_STALE_MARKS: Final = "staleMarks"
_FORBIDDEN: Final = "forbiddenTable"
_MAX_INT: Final = (1 << 31) - 1
_MAX_LONG: Final = (1 << 63) - 1
# What an operator loses by removing a file.
_LOSS: Final = {
    "topics.json": "all topics have to be created again, with their number of queues",
    "subscriptionGroup.json": "all consumer groups begin with default settings",
    "consumerOffset.json": "all consumer groups begin again where new ones begin",
    "deletedTopics.json": "messages of deleted topics may come back",
    "staleMarks.json": "consumers may skip messages of topics that were created again",
    "offsetsForMaster.json": "consumers may read again what they read while the master was away",
}


class Tables:
    """Metadata and its files.

    The deletion of a topic is `note_deleted`, the change itself, `save_offsets`, `save_topics`, in
    this order: then a new topic of that name has neither old records nor old offsets, whenever the
    power fails.

    Attributes:
        deleted: name of a deleted topic -> end of the log at that time; older records of that name
            are not dispatched.
        users: the file of the users.
        unplaced: loaded consumer offsets in topics that do not exist.
        for_master: offsets that clients have committed at this slave and its master lacks.
    """

    def __init__(
        self,
        folder: Path,
        metadata: Metadata,
        disk: Disk,
        threads: Executor,
        *,
        now_ms: Callable[[], int] = wall_ms,
    ) -> None:
        """Load nothing yet.

        Args:
            folder: `<store>/config`; created by the first save.
            metadata: filled by `load`, and saved.
            disk: disk of the folder.
            threads: write the files.
            now_ms: milliseconds since 1970.
        """
        self._metadata = metadata
        self._disk = disk
        self._now_ms = now_ms
        self._files = metadata_files(folder, metadata, disk, threads)
        self.users = UserFile(folder, metadata, disk, threads)
        # A backup copies files in the order of their names: these before the tables.
        self._new_topics = RowJournal(folder / "changedTopics.log", disk, threads)
        self._new_groups = RowJournal(folder / "changedGroups.log", disk, threads)
        self._new_offsets = RowJournal(folder / "changedOffsets.log", disk, threads)
        self.deleted: dict[str, int] = {}
        self.unplaced: Offsets = {}
        self.for_master: FlatOffsets = {}
        self._deletions = 0
        self._deleted_file = TableFile(
            folder / "deletedTopics.json",
            disk,
            threads,
            version=lambda: self._deletions,
            table=lambda: {_DELETED: dict(self.deleted)},
        )
        self._marks_file = TableFile(
            folder / "staleMarks.json",
            disk,
            threads,
            version=lambda: metadata.stale_marks.version,
            table=lambda: {_STALE_MARKS: metadata.stale_marks.rows()},
        )
        self._for_master_file = TableFile(
            folder / "offsetsForMaster.json",
            disk,
            threads,
            version=lambda: dict(self.for_master),
            table=lambda: _offset_table(self.for_master),
        )
        # For a Java broker that continues on this store.
        self._delays_file = TableFile(
            folder / "delayOffset.json",
            disk,
            threads,
            version=metadata.delay_offsets,
            table=lambda: {"offsetTable": metadata.delay_offsets()},
        )

    def read_delay_offsets(self) -> dict[int, int]:
        """`Metadata.delay_offsets` of a Java broker, from its file; empty if that is unreadable."""
        try:
            data = read_file(self._disk, self._delays_file.path)
            table = config_json.read(data or b"{}").get("offsetTable", {})
            return msgspec.convert(table, dict[int, int], strict=False)
        except OSError, BrokenJsonError, msgspec.ValidationError:
            return {}

    # --- reading ------------------------------------------------------------------------------

    def load(self) -> list[str]:
        """Load the metadata; the backup replaces a damaged or missing file.

        Returns:
            Warnings for the operator.

        Raises:
            CallerError: neither a file nor its backup can be used; the text says what to do.
            StorageError: the disk failed.
        """
        warnings: list[str] = []
        self.users.load()
        files = self._files
        topics, topic_version, files.topics.more = self._read(files.topics, _topics, warnings)
        groups, group_version, files.groups.more = self._read(files.groups, _groups, warnings)
        topic_count, new_topics = _read_new(self._new_topics, topic_version, TopicConfig)
        topics |= {topic.topic_name: topic for topic in new_topics}
        if self.users.has_parcels:
            topics[PARCEL_TOPIC] = parcel_topic()
        group_count, new_groups = _read_new(
            self._new_groups, group_version, SubscriptionGroupConfig
        )
        groups |= {group.group_name: group for group in new_groups}
        offsets, offset_version, _ = self._read(files.offsets, _offsets, warnings)
        offset_count, new_offsets = _read_new(self._new_offsets, offset_version, Offsets)
        for moved in map(flat, new_offsets):
            for (group, topic, queue_id), offset in moved.items():
                offsets.setdefault(group, {}).setdefault(topic, {})[queue_id] = offset
        self.deleted, _, _ = self._read(self._deleted_file, _deleted, warnings)
        self.for_master = flat(self._read(self._for_master_file, _offsets, warnings)[0])
        for topic, marks in self._read(self._marks_file, _stale_marks, warnings)[0].items():
            self._metadata.stale_marks.load(topic, marks)
        self._metadata.adopt(
            topics.values(),
            groups.values(),
            offsets,
            (topic_count, group_count, offset_count),
            max(self._now_ms(), topic_version.timestamp + 1),
            files.groups.more.pop(_FORBIDDEN, {}),
        )
        new = (new_topics, new_groups, new_offsets)
        behind = [file for file, rows in zip(files, new, strict=True) if rows]
        for file in (*files, self._deleted_file, self._marks_file, self._for_master_file):
            if file not in behind:
                file.loaded()
        unknown = sorted({topic for rows in offsets.values() for topic in rows} - topics.keys())
        if unknown:
            self.unplaced = {
                group: {topic: queues for topic, queues in rows.items() if topic in unknown}
                for group, rows in offsets.items()
            }
            warnings.append(
                f"{files.offsets.path}: the offsets in {len(unknown)} topics that do not exist are"
                f" left out: {shortened(', '.join(unknown), 200)}. A topic that has messages is"
                " created again, with its offsets"
            )
        return warnings

    def _read[Rows: dict[str, Any]](
        self,
        file: TableFile,
        parse: Callable[[bytes, Tree], Content[Rows]],
        warnings: list[str],
    ) -> Content[Rows]:
        """Read a file, or else its backup; empty when neither exists."""
        problems: list[str] = []
        for path in (file.path, file.backup):
            try:
                data = read_file(self._disk, path)
                found = parse(data, config_json.read(data)) if data is not None else None
            except BrokenJsonError as e:
                problems.append(str(e))
                continue
            except OSError as e:
                raise translated_error(e, path, "read") from e
            if found is None:
                problems.append("missing")
                continue
            if problems:
                file.use_backup()
                warnings.append(
                    f"{file.path} is not used ({problems[0]}); {path.name}, the version before it,"
                    " was read instead. The last change is lost"
                )
            return found
        if problems == ["missing", "missing"]:
            return cast(Rows, {}), DataVersion(), {}
        raise CallerError(
            f"{file.path} cannot be used: {problems[0]}; nor can {file.backup.name}:"
            f" {problems[1]}. Repair one of them with an editor, or restore a copy. To start"
            f" without them, remove both: then {_LOSS[file.path.name]}"
        )

    # --- writing ------------------------------------------------------------------------------

    async def save_topics(self) -> None:
        """Save the topics if they have changed.

        Raises:
            DiskFullError: no room; the file is unchanged.
            StorageError: the disk failed.
        """
        _forget_rows(self._files.topics, self._metadata.topics)
        counter = self._metadata.topic_version
        await self._files.topics.save()
        self._new_topics.table_saved(counter)

    async def save_groups(self) -> None:
        """Save the consumer groups if they have changed; raises as `save_topics`."""
        _forget_rows(self._files.groups, self._metadata.groups)
        counter = self._metadata.group_version
        await self._files.groups.save()
        self._new_groups.table_saved(counter)

    async def save_topic(self, name: str) -> bool:
        """Save one new or changed topic, in a time that does not depend on their number.

        Returns:
            Whether `save_topics` must follow soon: Java brokers read only that file.

        Raises:
            DiskFullError, StorageError: as `save_topics`.
        """
        m = self._metadata
        if self._files.topics.size <= SHORT_FILE or name not in m.topics:
            await self.save_topics()
            return False
        await self._new_topics.add(m.version_of(m.topic_version), m.topics[name])
        return True

    async def save_group(self, name: str) -> bool:
        """Save one new or changed consumer group; see `save_topic`."""
        m = self._metadata
        if self._files.groups.size <= SHORT_FILE or name not in m.groups:
            await self.save_groups()
            return False
        await self._new_groups.add(m.version_of(m.group_version), m.groups[name])
        return True

    async def save_offsets(self) -> None:
        """Save consumer offsets and stale marks if they have changed; raises as `save_topics`."""
        await self._marks_file.save()  # first: a deletion's marks replace the offsets that it drops
        counter = self._metadata.offset_version
        await self._files.offsets.save()
        self._new_offsets.table_saved(counter)
        await self._for_master_file.save()
        if self._metadata.delay_offsets():
            await self._delays_file.save()

    async def save_some_offsets(self, offsets: FlatOffsets) -> None:
        """Save changed offsets, in a time that does not depend on the number of the others.

        `save_offsets` must follow soon, as after `save_topic`; raises as `save_topics`.
        """
        if self._files.offsets.size <= SHORT_FILE:
            await self.save_offsets()
            return
        m = self._metadata
        # Without those of topics that were deleted meanwhile.
        known = {key: offset for key, offset in offsets.items() if key[1] in m.topics}
        await self._new_offsets.add(m.version_of(m.offset_version), nested(known))

    async def note_deleted(self, name: str, pos: int) -> None:
        """Save that records of the topic before `pos` belong to a deleted one.

        Raises:
            DiskFullError: no room; the topic must not be deleted.
            StorageError: the disk failed.
        """
        noted = self.deleted.get(name)
        self.deleted[name] = pos
        self._deletions += 1
        try:
            await self._deleted_file.save()
        except DiskFullError:
            # The topic is not deleted, so a rebuild of the queues must keep its messages.
            self._deletions += 1
            if noted is None:
                del self.deleted[name]
            else:
                self.deleted[name] = noted
            raise

    def forget_deleted_below(self, pos: int) -> None:
        """Drop deletions before the log's begin `pos`; the next save of a deletion writes that."""
        self.deleted = {name: end for name, end in self.deleted.items() if end > pos}


def _read_new[T](journal: RowJournal, version: DataVersion, cls: type[T]) -> tuple[int, list[T]]:
    """Read the rows that a table of this version lacks, and its number of changes with them.

    Raises:
        StorageError: the disk failed.
    """
    with translated_errors(journal.path, "read"):
        changes = list(journal.read(version))
    newest = changes[-1].version if changes else version
    return newest.counter, [msgspec.json.decode(change.row, type=cls) for change in changes]


def _forget_rows(file: TableFile, rows: Mapping[str, object]) -> None:
    """Drop extra fields of deleted rows: a later row of that name must not get them."""
    for table in file.more.values():
        for name in table.keys() - rows.keys():
            del table[name]


# --- contents of the files ------------------------------------------------------------------------


def _topics(data: bytes, tree: Tree) -> Content[dict[str, TopicConfig]]:
    topics, version, more = _settings(data, tree, "topicConfigTable", TopicConfig)
    for name, topic in topics.items():
        if topic.topic_name != name:
            raise broken_row(data, name, f"its topicName is {topic.topic_name!r}")
        numbers = (topic.read_queue_nums, topic.write_queue_nums, topic.perm)
        if min(numbers) < 0 or max(numbers) > _MAX_INT:
            raise broken_row(data, name, f"queues or perm out of range: {numbers}")
    return topics, version, more


def _groups(data: bytes, tree: Tree) -> Content[dict[str, SubscriptionGroupConfig]]:
    groups, version, more = _settings(data, tree, "subscriptionGroupTable", SubscriptionGroupConfig)
    for name, group in groups.items():
        if group.group_name != name:
            raise broken_row(data, name, f"its groupName is {group.group_name!r}")
    try:
        # 4.9 has none.
        forbidden = msgspec.convert(tree.get(_FORBIDDEN) or {}, dict[str, dict[str, int]])
    except msgspec.ValidationError as e:
        raise broken_row(data, _FORBIDDEN, str(e)) from e
    return groups, version, more | {_FORBIDDEN: forbidden}


def _offset_table(offsets: FlatOffsets) -> ConsumerOffsetTable:
    rows = to_table(offsets).items()
    shown, hidden = (dict(filter(None, only(ids, rows))) for ids in (SHOWN, PRIVATE))
    return ConsumerOffsetTable(offset_table=shown, lmq_rows=hidden or None)


def _offsets(data: bytes, tree: Tree) -> Content[Offsets]:
    table, version = _table(data, tree, "offsetTable")
    hidden = _table(data, tree, "lmqRows")[0] if "lmqRows" in tree else {}
    offsets: Offsets = {}
    # Hidden rows among the offsets are outdated: an older release has copied them from a journal.
    for ids, rows in (SHOWN, table), (PRIVATE, hidden):
        for key, row in rows.items():
            topic, at, group = key.partition("@")
            if not at:
                raise broken_row(data, key, "no topic@group")
            queues = _numbers(data, key, row, dict[int, int])
            # Upstream's -1 means that the group has not read yet.
            if known := {n: offset for n, offset in queues.items() if offset >= 0 and n in ids}:
                offsets.setdefault(group, {}).setdefault(topic, {}).update(known)
    return offsets, version, {}


def _deleted(data: bytes, tree: Tree) -> Content[dict[str, int]]:
    table, version = _table(data, tree, _DELETED)
    return _numbers(data, _DELETED, table, dict[str, int]), version, {}


def _stale_marks(data: bytes, tree: Tree) -> Content[dict[str, list[MarkRow]]]:
    table, version = _table(data, tree, _STALE_MARKS)
    try:
        return msgspec.convert(table, dict[str, list[MarkRow]]), version, {}
    except msgspec.ValidationError as e:
        raise broken_row(data, _STALE_MARKS, str(e)) from e


def _table(data: bytes, tree: Tree, name: str) -> tuple[dict[str, object], DataVersion]:
    """The rows under `name`, and their version.

    A file without this name is damaged: upstream writes it for an empty table too.
    """
    table = tree.get(name)
    if not isinstance(table, dict):
        raise BrokenJsonError(f"{name} is missing")
    try:
        version = msgspec.convert(tree.get("dataVersion") or {}, DataVersion, strict=False)
    except msgspec.ValidationError as e:
        raise broken_row(data, "dataVersion", str(e)) from e
    if not 0 <= max(version.counter, version.timestamp) <= _MAX_LONG:
        raise broken_row(data, "dataVersion", "a number is out of range")
    return table, version


def _settings[Row: (TopicConfig, SubscriptionGroupConfig)](
    data: bytes, tree: Tree, name: str, cls: type[Row]
) -> Content[dict[str, Row]]:
    """The rows under `name` as `cls`; unknown fields are returned separately."""
    table, version = _table(data, tree, name)
    rows = {key: _row(data, key, row, cls) for key, row in table.items()}
    known = set(cls.__struct_encode_fields__)
    more = {
        key: {field: value for field, value in cast(Tree, row).items() if field not in known}
        for key, row in table.items()
        if not cast(Tree, row).keys() <= known
    }
    return rows, version, {name: more}


def _row[Row: (TopicConfig, SubscriptionGroupConfig)](
    data: bytes, name: str, row: object, cls: type[Row]
) -> Row:
    """Convert one row; missing or null fields get their default."""
    if not isinstance(row, dict):
        raise broken_row(data, name, "no settings")
    named = {"topicName": name, "groupName": name}
    try:
        found = msgspec.convert(
            named | {key: value for key, value in row.items() if value is not None},
            cls,
            strict=False,
        )
    except (msgspec.ValidationError, RecursionError) as e:
        raise broken_row(data, name, str(e)) from e
    for field in cls.__struct_fields__:
        value = getattr(found, field)
        if isinstance(value, int) and abs(value) > _MAX_LONG:
            raise broken_row(data, name, f"{value} is out of range")
    return found


def _numbers[Numbers: (dict[int, int], dict[str, int])](
    data: bytes, key: str, row: object, cls: type[Numbers]
) -> Numbers:
    """Convert a table of integers."""
    try:
        found = msgspec.convert(row, cls, strict=False)
    except msgspec.ValidationError as e:
        raise broken_row(data, key, str(e)) from e
    if found and max(found.values()) > _MAX_LONG:
        raise broken_row(data, key, f"{max(found.values())} is out of range")
    return found
