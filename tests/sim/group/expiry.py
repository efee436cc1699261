"""An operator who gives topics retention times, and the rules for what may expire."""

from contextlib import ExitStack, suppress
from random import Random
from typing import TYPE_CHECKING
from unittest.mock import patch

from msgspec.structs import replace

from ledgermq.base.errors import PeerError
from ledgermq.broker.archive.format import Directory
from ledgermq.broker.archive.names import Kind, Name
from ledgermq.broker.group.archiving import sweeper
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.retention.cleaning import age_clock
from ledgermq.broker.state.metadata import Metadata
from ledgermq.broker.state.metadata_format import encode_op
from ledgermq.broker.state.parts.archive import TopicExpire
from ledgermq.broker.state.parts.topics import TimedTopicPut
from ledgermq.remoting.bodies.registration import RESERVE_TIME, TopicConfig
from ledgermq.remoting.message.record import peek_record
from tests.sim.invariants import require
from tests.sim.world import MS

from .broker import HOUR_MS
from .cuts import layout_store
from .knowledge import Written
from .marks import Mark
from .subscriptions import SUBSCRIPTIONS
from .truth import op_in
from .work import TOPICS

if TYPE_CHECKING:
    from .group import Group

# 72 real hours, for the runs in which clocks step. The brokers ignore steps of a few seconds, and
# these would be most of 72 simulated hours.
REAL_FILE_TIME = {"file_reserved_hours": 72 * 3_600_000 // HOUR_MS}
_HOURS = (5, 20, 60, 150)
# Consumers must get all messages of the kept topics, whatever their retention time is.
_TOPICS = (*TOPICS, *(s.topic for s in SUBSCRIPTIONS if s.kept))


class Expiry:
    """Checks each committed expiry, and each deletion in the archive."""

    def __init__(self, group: Group, patches: ExitStack) -> None:
        self._group = group
        self._rng = Random(group.seed ^ 0x74746C)
        self._stopped = not group.settings.expiry
        # The state before the first entry that is not checked yet.
        self._metadata = Metadata()
        self._next_index = 0
        if group.settings.expiry:
            for module in (age_clock, sweeper):
                patches.enter_context(patch.object(module, "_HOUR_MS", HOUR_MS))

    def start(self) -> None:
        """Plan the next change of a retention time."""
        if not self._stopped:
            self._group.world.schedule(self._rng.randint(100, 2000) * MS, self._change)

    def stop(self) -> None:
        """Start no further changes."""
        self._stopped = True

    def _change(self) -> None:
        for member in self._group.all:
            if member.ready and member.replica and not member.stopping and not self._stopped:
                member.call(self._spawn, member.process, member.replica.node)
        self.start()

    def _spawn(self, process, node: BrokerNode) -> None:
        process.spawn(self._put(node, self._rng.choice(_TOPICS), self._rng.choice(_HOURS)))

    async def _put(self, node: BrokerNode, topic: str, hours: int) -> None:
        if known := node.metadata.topics.get(topic):
            settings = replace(known, attributes=known.attributes | {RESERVE_TIME: str(hours)})

            async def put(config: TopicConfig) -> None:
                await node.change(TimedTopicPut(config=config))

            # As the request's handler does; otherwise it would undo a layout change in progress.
            with suppress(PeerError):
                await layout_store(self._group, node).put_settings(settings, put, {})

    # --- rules --------------------------------------------------------------------------------

    def check(self) -> None:
        """Check the entries that were committed since the last call, and the nodes' queues."""
        group = self._group
        if not group.settings.expiry:
            return
        for written in group.truth.entries[self._next_index :]:
            if (op := op_in(written)) is not None:
                if isinstance(op, TopicExpire):
                    self._check_age(op, written)
                self._metadata.apply(written.index, written.term, encode_op(op))
        self._next_index = group.truth.end + 1
        for member in group.all:
            if member.running and member.replica and member.replica.dispatcher.serving:
                expiry = member.replica.metadata.expiry
                for key, queue in member.replica.dispatcher.queues.by_key.items():
                    is_gone = queue.min_offset >= expiry.first_offset(*key)
                    require(is_gone, "expired_stays_away", f"{member.name} serves old {key}")

    def _check_age(self, op: TopicExpire, written: Written) -> None:
        metadata, config = self._metadata, self._group.all[0].config
        created = metadata.creation_index(op.name)
        if created is None or op.settings_index != metadata.settings_index(op.name):
            return
        own_hours = metadata.topics[op.name].reserve_hours
        for queue_id, offset in op.first_offsets.items():
            last = self._group.truth.queue(op.name, created, queue_id)[offset - 1]
            age_ms = _store_ms(written.record) - _store_ms(last.record)
            is_old = age_ms >= (own_hours or config.tiered_store_file_reserved_hours) * HOUR_MS
            is_timed = bool(own_hours) or last.index < metadata.log_begin
            what = f"entry {last.index} expires after {age_ms} ms, by entry {written.index}"
            require(is_old and is_timed, "young_messages_stay", what)
        self._group.marks[Mark.MESSAGES_EXPIRE] += 1

    def check_delete(self, name: Name, pieces: dict[str, Directory], snapshots: list[Name]) -> None:
        """Check that nothing needs an object; `pieces` are the committed ones, by directory."""
        state = self._group.truth.metadata.archive
        assert state is not None
        if name.kind is Kind.SNAPSHOT:
            require(name not in snapshots[-1:], "restore_point_stays", f"{name} is the newest")
            return
        is_decided = name.first_index < state.next_index
        require(is_decided, "needed_objects_stay", f"{name} may still be committed")
        found = [data for d in pieces.values() for data in d.objects if data.name == str(name)]
        directory = pieces.get(str(name))
        if directory is None and not found:
            self._group.operations["orphans deleted"] += 1
            return
        is_before = bool(snapshots) and name.last_index < snapshots[-1].first_index
        require(is_before, "restore_point_stays", f"the newest snapshot needs {name}")
        # The readers of a restored group need all that those of the running group need.
        metadata = self._metadata_at(max(snapshot.last_index for snapshot in snapshots))
        if directory is not None:
            is_trimmed = directory.span.end_pos < metadata.expiry.begin_pos
            require(is_trimmed, "needed_objects_stay", f"readers still need {name}")
        for block in (block for data in found for block in data.blocks):
            created = metadata.creation_index(block.topic)
            if created is not None and created < block.first_index:
                first = metadata.expiry.first_offset(block.topic, block.queue_id)
                is_expired = block.first_offset + block.count <= first
                require(is_expired, "needed_objects_stay", f"{name} has readable messages")
        self._group.marks[Mark.OBJECT_EXPIRED] += 1

    def _metadata_at(self, index: int) -> Metadata:
        metadata = Metadata()
        for written in self._group.truth.entries[: index + 1]:
            if (op := op_in(written)) is not None:
                metadata.apply(written.index, written.term, encode_op(op))
        return metadata


def _store_ms(record: bytes) -> int:
    return peek_record(record).store_timestamp_ms
