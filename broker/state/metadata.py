"""Topics, consumer groups, consumer offsets and users, as a state machine.

The leader writes changes as records of the internal topic; each replica applies them after their
commit, in the order of the log. To keep replicas equal, applying must not depend on clocks, random
numbers or this node's configuration. A broker without a group applies its own changes the same way.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import Enum

from ledgermq.dledger.membership import MemberList
from ledgermq.remoting.bodies.group import (
    ConsumerOffsetTable,
    SubscriptionGroupConfig,
    SubscriptionGroupTable,
)
from ledgermq.remoting.bodies.registration import (
    DataVersion,
    TopicConfig,
    TopicConfigSerializeWrapper,
)

from .archive_state import ArchiveOp, ArchiveState, apply_archive_op
from .expiry import Expiry
from .metadata_dump import (
    MetadataError,
    Offsets,
    State,
    decode_state,
    encode_state,
    state_hash,
)
from .metadata_ops import (
    PAYLOAD_VERSION,
    ArchiveTrim,
    GroupCreate,
    GroupDelete,
    GroupPut,
    LogBegin,
    MembersPut,
    Noop,
    OffsetsPut,
    Op,
    TimedTopicPut,
    TopicCreate,
    TopicDelete,
    TopicExpire,
    TopicPut,
    UserDelete,
    UserMerge,
    UserPut,
    decode_op,
    encode_op,
)
from .topics import LOG_POSITION_ID, SCHEDULE_GROUP, SCHEDULE_TOPIC
from .user_store import UserStore

__all__ = [
    "PAYLOAD_VERSION",
    "Change",
    "ChangeKind",
    "GroupCreate",
    "GroupDelete",
    "GroupPut",
    "LogBegin",
    "MembersPut",
    "Metadata",
    "MetadataError",
    "Noop",
    "Offsets",
    "OffsetsPut",
    "Op",
    "TopicCreate",
    "TopicDelete",
    "TopicPut",
    "UserDelete",
    "UserPut",
    "encode_op",
]


class ChangeKind(Enum):
    """The effect of an applied record."""

    TOPIC_CREATED = "topic created"
    TOPIC_UPDATED = "topic updated"
    TOPIC_DELETED = "topic deleted"
    TOPIC_EXPIRED = "topic expired"
    GROUP_PUT = "group put"
    GROUP_DELETED = "group deleted"
    OFFSETS = "offsets"
    NOOP = "noop"
    LOG_BEGIN = "log begin"
    MEMBERS = "members"
    USER = "user"
    ARCHIVE = "archive"


@dataclass(frozen=True, slots=True)
class Change:
    """One applied change.

    Attributes:
        kind: its effect.
        name: topic, group or user; the leader's id for a no-op; else "".
    """

    kind: ChangeKind
    name: str = ""


class Metadata:
    """The state machine.

    Attributes:
        topics: settings by name. Only `apply` may change them.
        groups: settings by name, without the predefined groups. Only `apply` may change them.
        user_store: the users with their versions.
        users: its users by name.
        expiry: retention times of topics, and what has expired. The object is never replaced.
        topic_version: number of changes of topics.
        group_version: number of changes of groups.
        offset_version: number of records that changed offsets.
        applied_index: index of the last applied record, -1 before the first.
        applied_term: term of that record.
        leader: id of the leader whose no-op was applied last, "" before the first.
        log_begin: first index that the group keeps; a replica may remove older entries later.
        members: the last applied list of the group's members; None before the first.
        archive: how far the archive reaches; None if the group never had one.
        stamp_ms: timestamp in each table's version; 0 in a group, else see `adopt`.
        forbidden: group -> topic -> permission bits that the group lacks there. Always empty in a
            group of brokers.
    """

    def __init__(self) -> None:
        self.topics: dict[str, TopicConfig] = {}
        self.groups: dict[str, SubscriptionGroupConfig] = {}
        self.user_store = UserStore()
        self.users = self.user_store.users
        self.expiry = Expiry()
        self.topic_version = 0
        self.group_version = 0
        self.offset_version = 0
        self.applied_index = -1
        self.applied_term = 0
        self.leader = ""
        self.log_begin = 0
        self.members: MemberList | None = None
        self.archive: ArchiveState | None = None
        self.stamp_ms = 0
        self.forbidden: dict[str, dict[str, int]] = {}
        self._created_at: dict[str, int] = {}
        # The inner maps are replaced, never modified: a copy of the outer one is a copy of all.
        self._offsets: Offsets = {}

    # --- reading ------------------------------------------------------------------------------

    def creation_index(self, topic: str) -> int | None:
        """Index of the record that created the topic; None: the topic does not exist.

        Earlier messages of that name belong to a topic that was deleted.
        """
        return self._created_at.get(topic)

    def settings_index(self, topic: str) -> int | None:
        """A record's index that changes with the topic's retention time; None: no such topic."""
        known = self.expiry.topics.get(topic)
        return known.settings_index if known else self.creation_index(topic)

    def offset(self, group: str, topic: str, queue_id: int) -> int | None:
        """The queue offset that the group reads next; None: unknown."""
        return self._offsets.get(group, {}).get(topic, {}).get(queue_id)

    def offsets_of(self, group: str) -> dict[str, dict[int, int]]:
        """Topic -> queue id -> next offset of one group; a copy."""
        return {topic: dict(queues) for topic, queues in self._offsets.get(group, {}).items()}

    def delay_offsets(self) -> dict[int, int]:
        """Delay level -> offset of its first undelivered message, as in delayOffset.json."""
        offsets = self._offsets.get(SCHEDULE_GROUP, {}).get(SCHEDULE_TOPIC, {})
        return {
            queue_id + 1: offset
            for queue_id, offset in offsets.items()
            if queue_id != LOG_POSITION_ID
        }

    def groups_with_offsets(self, topic: str) -> list[str]:
        """The groups that have consumed the topic, sorted."""
        return sorted(group for group, topics in self._offsets.items() if topic in topics)

    # --- applying -----------------------------------------------------------------------------

    def apply(self, index: int, term: int, payload: bytes) -> Change | None:
        """Apply one committed record.

        Args:
            index: of its entry; a record that was applied before is skipped.
            term: of its entry.
            payload: see `encode_op`.

        Returns:
            The change; None when the record has no effect.

        Raises:
            MetadataError: unknown version, damaged payload, or a lower term than before.
        """
        if index <= self.applied_index:
            return None
        if term < self.applied_term:
            raise MetadataError(
                f"metadata record {index} has term {term} after term {self.applied_term}: the log"
                " is not in order. Stop this node and restore its store from another peer"
            )
        change = self._change(decode_op(index, payload), index, term)
        self.applied_index = index
        self.applied_term = term
        return change

    def _change(self, op: Op, index: int, term: int) -> Change | None:  # noqa: C901, PLR0911, PLR0912
        match op:
            case Noop():
                self.leader = op.leader
                return Change(ChangeKind.NOOP, op.leader)
            case TopicPut() | TimedTopicPut():
                self.expiry.put_topic(op.config, index, is_timed=isinstance(op, TimedTopicPut))
                return self._put_topic(op.config, index)
            case TopicExpire():
                return self._expire(op)
            case ArchiveTrim():
                self.expiry.begin_pos = max(self.expiry.begin_pos, op.begin_pos)
                return Change(ChangeKind.ARCHIVE)
            case TopicCreate():
                exists = op.config.topic_name in self.topics
                return None if exists else self._put_topic(op.config, index)
            case TopicDelete():
                return self._delete_topic(op.name)
            case GroupPut():
                return self._put_group(op.config)
            case GroupCreate():
                exists = op.config.group_name in self.groups
                return None if exists else self._put_group(op.config)
            case GroupDelete():
                return self._delete_group(op)
            case OffsetsPut():
                return self._put_offsets(op.offsets)
            case LogBegin():
                return self._move_begin(op.index, index)
            case MembersPut():
                self.members = MemberList(index, term, op.members)
                return Change(ChangeKind.MEMBERS)
            case UserMerge():
                self.user_store.merge(op.change)
                return Change(ChangeKind.USER, op.change.name)
            case UserPut():
                self.user_store.put(op.user.name, op.user)
                return Change(ChangeKind.USER, op.user.name)
            case UserDelete():
                self.user_store.put(op.name, None)
                return Change(ChangeKind.USER, op.name)
            case _:
                return self._change_archive(op)

    def _change_archive(self, op: ArchiveOp) -> Change | None:
        before, self.archive = self.archive, apply_archive_op(self.archive, op)
        return None if self.archive == before else Change(ChangeKind.ARCHIVE)

    def _put_topic(self, config: TopicConfig, index: int) -> Change:
        name = config.topic_name
        is_new = name not in self.topics
        if is_new:
            self._created_at[name] = index
        self.topics[name] = config
        self.topic_version += 1
        return Change(ChangeKind.TOPIC_CREATED if is_new else ChangeKind.TOPIC_UPDATED, name)

    def _expire(self, op: TopicExpire) -> Change | None:
        if op.settings_index != self.settings_index(op.name):
            return None
        self.expiry.expire(op.name, op.settings_index, op.first_offsets)
        return Change(ChangeKind.TOPIC_EXPIRED, op.name)

    def _put_group(self, config: SubscriptionGroupConfig) -> Change:
        self.groups[config.group_name] = config
        self.group_version += 1
        return Change(ChangeKind.GROUP_PUT, config.group_name)

    def _delete_topic(self, name: str) -> Change | None:
        if self.topics.pop(name, None) is None:
            return None
        del self._created_at[name]
        self.expiry.topics.pop(name, None)
        for group in self.groups_with_offsets(name):
            topics = self._offsets.pop(group)
            if len(topics) > 1:
                self._offsets[group] = {t: queues for t, queues in topics.items() if t != name}
        self.topic_version += 1
        return Change(ChangeKind.TOPIC_DELETED, name)

    def _delete_group(self, op: GroupDelete) -> Change | None:
        had_offsets = op.clean_offsets and self._offsets.pop(op.name, None) is not None
        had_config = self.groups.pop(op.name, None) is not None
        was_barred = self.forbidden.pop(op.name, None) is not None
        if not had_config and not had_offsets and not was_barred:
            return None
        self.group_version += 1
        return Change(ChangeKind.GROUP_DELETED, op.name)

    def _put_offsets(self, offsets: Offsets) -> Change | None:
        """Store offsets; drop those of a topic that was deleted after the leader received them."""
        changed = False
        for group, topics in offsets.items():
            known = self._offsets.get(group, {})
            moved = {
                topic: known.get(topic, {}) | queues
                for topic, queues in topics.items()
                if topic in self.topics and queues
            }
            if moved:
                self._offsets[group] = known | moved
                changed = True
        if not changed:
            return None
        self.offset_version += 1
        return Change(ChangeKind.OFFSETS)

    def _move_begin(self, begin: int, index: int) -> Change | None:
        if begin > index:
            raise MetadataError(
                f"metadata record {index} lets the log begin at {begin}, after the record itself."
                " Restore this node's store from another peer"
            )
        if begin <= self.log_begin:
            return None
        self.log_begin = begin
        return Change(ChangeKind.LOG_BEGIN)

    def topic_made_by(self, payload: bytes) -> str | None:
        """Name of the topic that a record will create when it is applied; None: none."""
        op = decode_op(self.applied_index, payload)
        if isinstance(op, TopicPut | TimedTopicPut | TopicCreate):
            return None if op.config.topic_name in self.topics else op.config.topic_name
        return None

    # --- the whole state ----------------------------------------------------------------------

    def dump(self) -> bytes:
        """The whole state, for `restore`."""
        return b"".join(self.dump_slices())

    def dump_slices(self) -> Iterator[bytes]:
        """`dump` in short parts; they hold the state at the time of this call."""
        return encode_state(self._state())

    def _state(self) -> State:
        """A copy of the content. It shares the settings: they are replaced, never modified."""
        return State(
            topics=[(self._created_at[n], config) for n, config in self.topics.items()],
            groups=list(self.groups.values()),
            offsets=dict(self._offsets),
            versions=(self.topic_version, self.group_version, self.offset_version),
            applied=(self.applied_index, self.applied_term),
            leader=self.leader,
            log_begin=self.log_begin,
            members=self.members,
            users=self.user_store.unversioned(),
            user_records=list(self.user_store.records.values()),
            expiry=self.expiry.copy() if self.expiry != Expiry() else None,
            archive=self.archive,
        )

    def restore(self, data: bytes) -> None:
        """Replace the content by that of a `dump`.

        Raises:
            MetadataError: the dump is damaged, or from a newer program; nothing has changed.
        """
        state = decode_state(data)
        self.topics = {config.topic_name: config for _, config in state.topics}
        self.groups = {config.group_name: config for config in state.groups}
        self.topic_version, self.group_version, self.offset_version = state.versions
        self.applied_index, self.applied_term = state.applied
        self.leader = state.leader
        self.log_begin = state.log_begin
        self.members = state.members
        self.archive = state.archive
        expiry = state.expiry or Expiry()
        self.expiry.topics, self.expiry.begin_pos = expiry.topics, expiry.begin_pos
        self.user_store.restore(state.users, state.user_records)
        self._created_at = {config.topic_name: created for created, config in state.topics}
        self._offsets = state.offsets

    def adopt(
        self,
        topics: Iterable[TopicConfig],
        groups: Iterable[SubscriptionGroupConfig],
        offsets: Offsets,
        versions: tuple[int, int, int],
        stamp_ms: int,
        forbidden: dict[str, dict[str, int]],
    ) -> None:
        """Replace the content by that of the files of a broker without a group.

        `applied_index` is -1 and `applied_term` 0 afterwards: the next records are applied from
        index 0 on, in term 0. The creation index of all topics is -1.

        Args:
            topics: their settings.
            groups: their settings.
            offsets: as in `OffsetsPut`; those of a topic that is not among `topics` are dropped.
            versions: the counters of topics, groups and offsets, which continue from there.
            stamp_ms: timestamp in each table's version. It must differ at each start: a broker that
                lost its files counts from 0 again, and name servers would miss the change.
            forbidden: see the attribute.
        """
        self.topics = {config.topic_name: config for config in topics}
        self.groups = {config.group_name: config for config in groups}
        self._created_at = dict.fromkeys(self.topics, -1)
        self._offsets = {}
        self._put_offsets(offsets)
        self.topic_version, self.group_version, self.offset_version = versions
        self.applied_index, self.applied_term = -1, 0
        self.leader, self.log_begin, self.stamp_ms = "", 0, stamp_ms
        self.forbidden = forbidden

    def fingerprint(self) -> str:
        """Hash of the whole state: equal on two replicas that applied the same records."""
        return state_hash(self._state())

    # --- tables for files and clients ---------------------------------------------------------

    def topic_table(self) -> TopicConfigSerializeWrapper:
        """A copy of the topics, as in topics.json."""
        return TopicConfigSerializeWrapper(
            topic_config_table=dict(self.topics), data_version=self.version_of(self.topic_version)
        )

    def group_table(self) -> SubscriptionGroupTable:
        """A copy of the groups, as in subscriptionGroup.json."""
        return SubscriptionGroupTable(
            subscription_group_table=dict(self.groups),
            forbidden_table=dict(self.forbidden),
            data_version=self.version_of(self.group_version),
        )

    def offset_table(self) -> ConsumerOffsetTable:
        """The offsets, as in consumerOffset.json; the queues of a topic must not be modified."""
        return ConsumerOffsetTable(
            offset_table={
                f"{topic}@{group}": queues
                for group, topics in self._offsets.items()
                for topic, queues in topics.items()
            },
            data_version=self.version_of(self.offset_version),
        )

    def version_of(self, counter: int) -> DataVersion:
        """The version of a table, from one of the three counters."""
        # Without a clock, so that all replicas export the same bytes.
        return DataVersion(
            counter=counter, state_version=self.applied_term, timestamp=self.stamp_ms
        )
