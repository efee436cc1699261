"""The node of a slave: it takes no messages, and has the tables of its master."""

from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import override

from ledgermq.base.errors import PeerError
from ledgermq.broker.state import topics
from ledgermq.broker.state.hidden_rows import SKIP_REPORT_ID, TOPIC_USE_ID, TopicUse
from ledgermq.broker.state.metadata_format import Op
from ledgermq.broker.state.offset_keys import FlatOffsets, to_table
from ledgermq.broker.state.parts.groups import GroupCreate, OffsetsPut
from ledgermq.broker.state.parts.topics import TopicDelete
from ledgermq.remoting.bodies.group import ConsumerOffsetTable, SubscriptionGroupConfig
from ledgermq.remoting.codes import ResponseCode

from .node import StandaloneNode, TopicFiles


class SlaveNode(StandaloneNode):
    """Never `ready`; consumers can commit offsets here while the master is away."""

    masters_offsets: Mapping[tuple[str, str, int], int] = {}

    @override
    def masters_offset(self, group: str, topic: str, queue_id: int) -> int:
        return self.masters_offsets.get((group, topic, queue_id), 0)

    @override
    def open(self, files: TopicFiles) -> None:
        self._files = files

    @property
    def end_pos(self) -> int:
        """Byte after the last record that has come from the master."""
        return self._appends.staged_end

    @property
    def for_master(self) -> FlatOffsets:
        """Offsets that clients have committed here and the master lacks; outlives a restart."""
        return self._tables.for_master

    @cached_property
    def skip_reports(self) -> dict[tuple[str, str], int]:
        """The reports for the master, by group and topic; `SkipReports` repeats the lost ones."""
        return {}

    @override
    def commit_offsets(self, group: str, topic: str, offsets: Mapping[int, int]) -> None:
        if SKIP_REPORT_ID in offsets:
            self.skip_reports[group, topic] = offsets[SKIP_REPORT_ID]
            return
        for queue_id, offset in offsets.items():
            self.for_master[group, topic, queue_id] = offset
            self._apply(OffsetsPut(offsets={group: {topic: {queue_id: offset}}}))

    async def report_use(self, group: str, topic: str) -> None:
        """Store that a consumer group has pulled a topic here; the master gets it `for_master`."""
        if topics.find_group(self.metadata.groups, group) is None:
            await self.create_group(topics.new_group(group, self._config))
        self.commit_offsets(group, topic, {TOPIC_USE_ID: int(TopicUse.POLLERS)})
        await self._saved(self._tables.save_offsets())

    @override
    async def put_offsets(self, offsets: FlatOffsets) -> None:
        """Set consumer offsets for an operator; none may go back.

        Raises:
            PeerError: the master would not take them over, because it only goes on.
        """
        for key, offset in offsets.items():
            known = self.query_offset(*key)
            if known is not None and offset < known:
                raise PeerError(
                    ResponseCode.SERVICE_NOT_AVAILABLE,
                    f"group {key[0]} is at {known}: it can go back to {offset} only while the"
                    " master runs. Try again when it is back",
                )
        for key, offset in offsets.items():
            self.commit_offset(*key, offset)
        await self._saved(self._tables.save_offsets())

    @override
    def empty_offset_table(self) -> ConsumerOffsetTable:
        """Return the table with `for_master`, which the master fetches when it starts."""
        table = super().empty_offset_table()
        table.for_master = to_table(self.for_master) or None
        return table

    @override
    async def create_group(self, config: SubscriptionGroupConfig) -> None:
        """Create a group that the master does not know yet; the group's offsets create it there."""
        self._apply(GroupCreate(config=config))

    async def follow_deletions(self, deletions: Mapping[str, int]) -> None:
        """Delete topics as the master has: name -> end of its log at that time.

        Raises:
            PeerError: the deletion cannot be saved.
        """
        files, noted = self._files, self._tables.deleted
        if files is None:
            return
        for name, pos in deletions.items():
            if pos > max(noted.get(name, 0), files.begin_pos):
                self._apply(TopicDelete(name=name))
                for key in [key for key in self.for_master if key[1] == name]:
                    del self.for_master[key]
                # Saved before the note: a start does not repeat a deletion that was noted.
                await self._saved(self._tables.save_offsets())
                await self._saved(self._tables.note_deleted(name, pos))
                await self._saved(files.empty_older(name, pos))

    def adopt(self, ops: Iterable[Op]) -> None:
        """Apply what has changed at the master; see `save`."""
        for op in ops:
            self._apply(op)

    def save(self) -> None:
        """Begin to save the tables that have changed."""
        self._begin(self._save_tables())
