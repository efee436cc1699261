"""Encodes the whole metadata: a version byte, then a MessagePack array of short parts.

The parts let the event loop serve requests between two of them.
"""

import hashlib
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple, TypeVar

import msgspec

from ledgermq.dledger.membership import MemberList
from ledgermq.remoting.acl.users import User
from ledgermq.remoting.bodies.base import plain
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.errors import StorageError

from .archive_state import ArchiveState
from .expiry import Expiry
from .user_records import UserRecord

DUMP_VERSION: Final = 1
# Most topics, groups, users, or topics with offsets in one part.
_SLICE = 200
# First byte of a MessagePack array whose length has four bytes.
_ARRAY_32 = 0xDD

Offsets = dict[str, dict[str, dict[int, int]]]
T = TypeVar("T")


class MetadataError(StorageError):
    """Metadata cannot be applied or restored; the node must stop."""


class State(NamedTuple):
    """The content of `Metadata`; `topics` are (index of the creating record, settings)."""

    topics: list[tuple[int, TopicConfig]]
    groups: list[SubscriptionGroupConfig]
    offsets: Offsets
    versions: tuple[int, int, int]
    applied: tuple[int, int]
    leader: str
    log_begin: int
    members: MemberList | None
    users: Sequence[User] = ()
    archive: ArchiveState | None = None
    expiry: Expiry | None = None
    user_records: Sequence[UserRecord] = ()


class _Part(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    pass


class _Head(_Part, frozen=True, tag="head"):
    versions: tuple[int, int, int]
    applied: tuple[int, int]
    leader: str
    log_begin: int


class _Topics(_Part, frozen=True, tag="topics"):
    rows: list[tuple[int, TopicConfig]]


class _Groups(_Part, frozen=True, tag="groups"):
    rows: list[SubscriptionGroupConfig]


class _Offsets(_Part, frozen=True, tag="offsets"):
    group: str
    topics: dict[str, dict[int, int]]


class _Members(_Part, frozen=True, tag="members"):
    newest: MemberList


class _Users(_Part, frozen=True, tag="users"):
    """Only present if there are users without versions: older releases cannot read it."""

    rows: list[User]


class _UserRecords(_Part, frozen=True, tag="user.records"):
    """Only present if there are users with versions."""

    rows: list[UserRecord]


class _Archive(_Part, frozen=True, tag="archive"):
    """Only present if the group has had an archive: older releases cannot read it."""

    state: ArchiveState


class _Expiry(_Part, frozen=True, tag="expiry"):
    """Only present if a topic has a retention time, or the archive was trimmed."""

    expiry: Expiry


_encoder = msgspec.msgpack.Encoder()
_Optional = _Members | _Users | _UserRecords | _Archive | _Expiry
_decoder = msgspec.msgpack.Decoder(list[_Head | _Topics | _Groups | _Offsets | _Optional])


def encode_state(state: State) -> Iterator[bytes]:
    """Encode part by part; `state` must not change meanwhile."""
    counts = [
        len(state.topics),
        len(state.groups),
        len(state.users),
        len(state.user_records),
        *map(len, state.offsets.values()),
    ]
    parts = 1 + sum(-(-count // _SLICE) for count in counts) + (state.members is not None)
    parts += (state.archive is not None) + (state.expiry is not None)
    yield bytes((DUMP_VERSION,)) + array_head(parts)
    yield _encoder.encode(_Head(state.versions, state.applied, state.leader, state.log_begin))
    if state.members is not None:
        yield _encoder.encode(_Members(state.members))
    if state.archive is not None:
        yield _encoder.encode(_Archive(state.archive))
    if state.expiry is not None:
        yield _encoder.encode(_Expiry(state.expiry))
    for topics in slices(state.topics):
        yield _encoder.encode(_Topics(topics))
    for groups in slices(state.groups):
        yield _encoder.encode(_Groups(groups))
    for users in slices(list(state.users)):
        yield _encoder.encode(_Users(users))
    for records in slices(list(state.user_records)):
        yield _encoder.encode(_UserRecords(records))
    for group, offsets in state.offsets.items():
        rest = iter(offsets.items())
        while some := dict(islice(rest, _SLICE)):
            yield _encoder.encode(_Offsets(group, some))


def decode_state(data: bytes) -> State:
    """Decode what `encode_state` wrote.

    Raises:
        MetadataError: the data is damaged, or from a newer program.
    """
    if data[:1] != bytes((DUMP_VERSION,)):
        raise MetadataError(
            f"the snapshot's metadata has version {data[0] if data else 'none'}; this program knows"
            f" version {DUMP_VERSION}. Install the newer ledgermq that wrote it"
        )
    try:
        head, *parts = _decoder.decode(data[1:])
    except (msgspec.DecodeError, ValueError) as e:
        raise _damaged(str(e)) from e
    if not isinstance(head, _Head):
        raise _damaged("its head is missing")
    members = next((part.newest for part in parts if isinstance(part, _Members)), None)
    users = [user for part in parts if isinstance(part, _Users) for user in part.rows]
    archive = next((part.state for part in parts if isinstance(part, _Archive)), None)
    state = State(
        [],
        [],
        {},
        head.versions,
        head.applied,
        head.leader,
        head.log_begin,
        members,
        users,
        archive,
        next((part.expiry for part in parts if isinstance(part, _Expiry)), None),
        [record for part in parts if isinstance(part, _UserRecords) for record in part.rows],
    )
    for part in parts:
        if isinstance(part, _Topics):
            state.topics.extend(part.rows)
        elif isinstance(part, _Groups):
            state.groups.extend(part.rows)
        elif isinstance(part, _Offsets):
            state.offsets.setdefault(part.group, {}).update(part.topics)
    return state


def state_hash(state: State) -> str:
    """Hash of a state; the order in which topics, groups and offsets were added has no effect."""
    topics, groups = state.topics, state.groups
    content = (
        sorted((config.topic_name, _sorted(plain(config))) for _, config in topics),
        sorted((config.topic_name, created) for created, config in topics),
        sorted((config.group_name, _sorted(plain(config))) for config in groups),
        _sorted(state.offsets),
        state.versions,
        (*state.applied, state.leader, state.log_begin),
        state.members,
        *sorted(state.users, key=lambda user: user.name),
        *sorted(state.user_records, key=lambda record: record.name),
        *filter(None, (state.archive, state.expiry)),
    )
    return hashlib.sha256(_encoder.encode(content)).hexdigest()


def _sorted(value: object) -> object:
    """Replace maps at any depth by lists sorted by key."""
    if isinstance(value, dict):
        return [(key, _sorted(item)) for key, item in sorted(value.items())]
    return value


def slices(rows: list[T]) -> Iterator[list[T]]:
    """Split a long list into parts."""
    return (rows[at : at + _SLICE] for at in range(0, len(rows), _SLICE))


def array_head(length: int) -> bytes:
    """The first bytes of a MessagePack array of `length` values."""
    return bytes((_ARRAY_32,)) + length.to_bytes(4)


def _damaged(what: str) -> MetadataError:
    return MetadataError(
        f"the snapshot's metadata is damaged: {what}. Move this node's store away and start it"
        " again: the leader sends it a new one"
    )
