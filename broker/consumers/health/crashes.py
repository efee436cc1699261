"""Finds a popped message whose leases keep expiring without a report of its consumer."""

from collections.abc import Iterable
from typing import Final

from ledgermq.base import budget
from ledgermq.broker.delivery.pop.lease_states import History
from ledgermq.broker.delivery.pop.popped import PoppedMessages
from ledgermq.broker.log.reader import MessageReader
from ledgermq.broker.state import topics
from ledgermq.broker.state.offset_keys import GroupQueue
from ledgermq.remoting.bodies.health import Cause
from ledgermq.remoting.headers.pop import FREE_EXPIRIES

from .facts import Now, QueueFacts
from .messages import read_message

# The count of an unordered message is in its record; a survey reads so many of a retry queue.
_MAX_READS: Final = 16


async def crashing_message(
    reader: MessageReader,
    popped: PoppedMessages,
    group: str,
    queues: Iterable[QueueFacts],
    now: Now,
) -> Cause | None:
    """Return the message with the most expiries, if it has used up its free ones."""
    most, equal, place = FREE_EXPIRIES, 0, None
    for queue in queues:
        for offset, count in (await _expiries(reader, popped, group, queue)).items():
            if count > most or (count == most and place is None):
                most, equal, place = count, 0, (*queue.place, offset)
            elif count == most:
                equal += 1
    if place is None:
        return None
    topic, queue_id, offset = place
    detail = History(expiries=most).reason
    if equal:
        detail += f"; that is true of at least {equal + 1} messages, and any may be the cause"
    message = await read_message(reader, *place)
    cause = Cause(blocks=True, topic=topic, queue_ids=[queue_id], offset=offset, detail=detail)
    if topics.is_retry(topic) and message.origin:
        cause = Cause(blocks=True, topic=message.origin, detail=detail)
    message.add_to(cause, now)
    return cause


async def _expiries(
    reader: MessageReader, popped: PoppedMessages, group: str, queue: QueueFacts
) -> dict[int, int]:
    """Return the expiries by offset, for the messages that consumers have or get next."""
    await budget.pause()
    own = GroupQueue(group, *queue.place)
    if not (queue.is_unordered_pop and topics.is_retry(queue.topic)):
        return popped.expiries(own)
    offsets = [*popped.awaiting_report(own, _MAX_READS), *range(queue.fetched, queue.end)[:1]]
    return {at: (await read_message(reader, *queue.place, at)).expiries for at in offsets}
