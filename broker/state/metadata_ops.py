"""The operations in metadata records, and their encoding.

A payload is one version byte and a MessagePack array whose first item names the operation.
"""

from typing import Final

import msgspec

from ledgermq.dledger.membership import Members
from ledgermq.remoting.acl.users import User
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.bodies.registration import TopicConfig

from .archive_state import ArchiveOp
from .metadata_dump import MetadataError, Offsets
from .user_records import UserRecord

# First byte of every payload. A node stops at an unknown version; its replica would differ.
PAYLOAD_VERSION: Final = 1


class _Op(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    pass


class Noop(_Op, frozen=True, tag="noop"):
    """The first record of a leader's term."""

    term: int
    leader: str


class TopicPut(_Op, frozen=True, tag="topic.put"):
    """Create a topic or replace its settings."""

    config: TopicConfig


class TimedTopicPut(_Op, frozen=True, tag="topic.timed"):
    """A `TopicPut` from which on the topic's `reserve.time` counts; see `Feature.RESERVE_TIME`."""

    config: TopicConfig


class TopicExpire(_Op, frozen=True, tag="topic.expire"):
    """Raise the first offsets of queues, unless `Metadata.settings_index` has changed meanwhile."""

    name: str
    settings_index: int
    first_offsets: dict[int, int]


class ArchiveTrim(_Op, frozen=True, tag="archive.trim"):
    """All archived entries before this log position have expired."""

    begin_pos: int


class TopicCreate(_Op, frozen=True, tag="topic.create"):
    """Create a topic unless it exists: an operator may have created it a moment ago."""

    config: TopicConfig


class TopicDelete(_Op, frozen=True, tag="topic.delete"):
    """Delete a topic and every group's offsets in it."""

    name: str


class GroupPut(_Op, frozen=True, tag="group.put"):
    """Create a consumer group or replace its settings."""

    config: SubscriptionGroupConfig


class GroupCreate(_Op, frozen=True, tag="group.create"):
    """Create a consumer group unless it exists."""

    config: SubscriptionGroupConfig


class GroupDelete(_Op, frozen=True, tag="group.delete"):
    """Delete a consumer group; its offsets only with `clean_offsets`."""

    name: str
    clean_offsets: bool


class OffsetsPut(_Op, frozen=True, tag="offsets"):
    """Changed consumer offsets: group -> topic -> queue id -> next offset to read."""

    offsets: Offsets


class LogBegin(_Op, frozen=True, tag="log.begin"):
    """Remove the entries below `index` on every replica."""

    index: int


class MembersPut(_Op, frozen=True, tag="members"):
    """Replace the list of members. Nodes use it before its commit: see `dledger/members.py`."""

    members: Members


class UserPut(_Op, frozen=True, tag="user.put"):
    """Create a user or replace it, with all its rules; see `Feature.USERS`."""

    user: User


class UserDelete(_Op, frozen=True, tag="user.delete"):
    """Delete a user and its rules."""

    name: str


class UserMerge(_Op, frozen=True, tag="user.merge"):
    """Merge a change into a user's record; see `Feature.USER_VERSIONS`."""

    change: UserRecord


UserOp = UserPut | UserDelete | UserMerge
Op = (
    Noop
    | TopicPut
    | TimedTopicPut
    | TopicExpire
    | ArchiveTrim
    | TopicCreate
    | TopicDelete
    | GroupPut
    | GroupCreate
    | GroupDelete
    | OffsetsPut
    | LogBegin
    | MembersPut
    | UserOp
    | ArchiveOp
)

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Op] = msgspec.msgpack.Decoder(Op)


def encode_op(op: Op) -> bytes:
    """Encode one operation."""
    return bytes((PAYLOAD_VERSION,)) + _encoder.encode(op)


def decode_op(index: int, payload: bytes) -> Op:
    """Decode what `encode_op` wrote; error messages name the record's `index`.

    Raises:
        MetadataError: the payload is damaged, or from a newer program.
    """
    if not payload:
        raise MetadataError(
            f"metadata record {index} is empty. Restore this node's store from another peer"
        )
    if payload[0] != PAYLOAD_VERSION:
        raise MetadataError(
            f"metadata record {index} has version {payload[0]}; this program knows version"
            f" {PAYLOAD_VERSION}. Install the newer ledgermq that the other peers run"
        )
    try:
        return _decoder.decode(payload[1:])
    except msgspec.DecodeError as e:
        raise MetadataError(
            f"metadata record {index} is damaged: {e}. Restore this node's store from another peer"
        ) from e
