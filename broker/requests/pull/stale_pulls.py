"""Pulls of consumers that a deletion has marked; `broker/state/stale_offsets.py` has the rule."""

import asyncio

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.broker.consumers.coordinator import Coordinator
from ledgermq.broker.state.stale_marks import Holder
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.connection import Connection

# Clients send a heartbeat every 30 s. A connection that has sent none by then is that of a tool.
_FIRST_HEARTBEAT_MS = 35_000
# A pull at the beginning waits for the log up to 1 s. Without a leader it is served after that.
_BEGIN_ATTEMPTS, _BEGIN_PAUSE_S = 20, 0.05
# Ordinal of V5_3_0.
_SAVES_MOVED_OFFSET_VERSION = 473


def marked_holder(
    groups: Coordinator, connection: Connection, group: str, topic: str, queue_id: int
) -> Holder | None:
    """Return the holder of a pull's offset, if it is marked in this queue.

    Raises:
        PeerError: the pull may be that of a marked member, which only a heartbeat would show.
    """
    stale = groups.node.stale_offsets
    if not (marked := stale.client_ids(group, topic)):
        return None
    known = groups.clients.consumer_group(group)
    member = known.members.get(connection) if known else None
    if member is None and mono_ms() - connection.opened_ms < _FIRST_HEARTBEAT_MS:
        members = (Holder(group, client_id) for client_id in marked if client_id)
        if any(stale.is_marked(holder, topic, queue_id) for holder in members):
            raise PeerError(
                ResponseCode.SUBSCRIPTION_NOT_LATEST,
                f"topic {topic} was created again, and this consumer of group {group} has sent no"
                " heartbeat yet; pull again after the next one",
            )
    holder = Holder(group)
    if groups.clients.message_model(group) == "BROADCASTING":
        if member is None:
            return None
        holder = Holder(group, member.client_id)
    return holder if stale.is_marked(holder, topic, queue_id) else None


def may_be_marked(
    groups: Coordinator, connection: Connection, group: str, topic: str, queue_id: int
) -> bool:
    """Whether `marked_holder` returns a holder or raises."""
    try:
        return marked_holder(groups, connection, group, topic, queue_id) is not None
    except PeerError:
        return True


def return_code(groups: Coordinator, connection: Connection, holder: Holder) -> int:
    """Return the response code that sends a holder to the beginning of a queue.

    After PULL_OFFSET_MOVED, Java 4 drops the queue, and a member that broadcasts reads the stale
    offset from its file again, for ever. The other code moves only its next pull.
    """
    known = groups.clients.consumer_group(holder.group)
    member = known.members.get(connection) if known and holder.client_id else None
    if member and (member.language != "JAVA" or member.version < _SAVES_MOVED_OFFSET_VERSION):
        return ResponseCode.PULL_RETRY_IMMEDIATELY
    return ResponseCode.PULL_OFFSET_MOVED


async def await_begin(groups: Coordinator, holder: Holder, topic: str, queue_id: int) -> None:
    """Wait until the log says that a holder has begun a queue: its next pull may go to any node."""
    created = groups.metadata.creation_index(topic)
    for _ in range(_BEGIN_ATTEMPTS):
        await asyncio.sleep(_BEGIN_PAUSE_S)
        is_marked = groups.node.stale_offsets.is_marked(holder, topic, queue_id)
        if not is_marked or groups.metadata.creation_index(topic) != created:
            return
        first = groups.reader.known_first_offset(topic, queue_id)
        groups.writer.begin_queue(holder, topic, queue_id, first)
