"""Decides where a consumer group starts in a queue in which it has no offset.

Pulls, pops and the lag all ask `start_of`. They differ only in the rules that they accept.
"""

from typing import NamedTuple

from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.log.reader import MessageReader
from ledgermq.broker.state.hidden_rows import DISK_START_IDS, OPENED_ID, SUBSCRIBED_ID


class Accepts(NamedTuple):
    """The rules that a reader accepts, in the order in which they apply.

    Attributes:
        opened: start at the moment when a `PullConsumer` of the group was opened.
        young: start at 0 while the first message is in memory, as RocketMQ does, or in a parcel.
        subscribed: start at the moment when the first member subscribed; see `latest.py`.
    """

    opened: bool = True
    young: bool = True
    subscribed: bool = True


class Moment(NamedTuple):
    """A start at the first message from this time on, in ms since 1970."""

    ms: int
    is_opened: bool = False


def start_of(
    node: BrokerNode, reader: MessageReader, queue: tuple[str, str, int], accepts: Accepts
) -> int | Moment | None:
    """Return an offset or a moment; None leaves the choice to the reader.

    A group that has read a deleted topic of this name always starts at the first message.
    """
    group, topic, queue_id = queue
    first = reader.known_first_offset(topic, queue_id)
    if node.stale_offsets.has_mark(group, topic):
        return first
    ms = node.query_offset(group, topic, SUBSCRIBED_ID)
    is_opened = bool(ms and accepts.opened and node.query_offset(group, topic, OPENED_ID))
    if not is_opened and accepts.young and reader.is_young(topic, queue_id):
        return 0
    if ms and (is_opened or accepts.subscribed):
        return disk_start(node, *queue) or Moment(ms, is_opened)
    return None


def disk_start(node: BrokerNode, group: str, topic: str, queue_id: int) -> int | None:
    """Return the offset that replaces a group's moment in a queue with archived messages."""
    has_row = 0 <= queue_id < len(DISK_START_IDS)
    return node.query_offset(group, topic, DISK_START_IDS[queue_id]) if has_row else None
