"""Reads acknowledged messages at the offsets that their acknowledgements have named."""

from collections.abc import Callable, Mapping

from ledgermq import MessageQueue, Reader

from .tally import Place

_BATCH = 1000


def by_queue(places: Mapping[int, Place]) -> dict[MessageQueue, dict[int, int]]:
    """Return the offsets of messages by their queues and numbers."""
    found: dict[MessageQueue, dict[int, int]] = {}
    for number, place in places.items():
        found.setdefault(place.queue, {})[number] = place.offset
    return found


async def read_back(
    reader: Reader,
    queue: MessageQueue,
    offsets: Mapping[int, int],
    number_of: Callable[[bytes], int | None],
    later_offset: int | None = None,
) -> tuple[set[int], set[int]]:
    """Return the numbers of the messages that a queue has, and of those that it has lost.

    A queue that ends before an offset proves no loss, because a deposed leader may have responded.
    A loss needs another message at that offset, or `later_offset` at or before it.

    Args:
        reader: it reads the queue.
        offsets: the offsets of the messages by their numbers.
        number_of: it returns the number in a body; None for a message of another load.
        later_offset: that of a message which was sent after all of these were acknowledged.

    Raises:
        ClientError: the queue cannot be read now.
    """
    found: set[int | None] = set()
    offset, last = min(offsets.values()), max(offsets.values())
    while offset <= last:
        pulled = await reader.read(queue, offset, max=_BATCH)
        found.update(number_of(message.body) for message in pulled.messages)
        if pulled.next_offset <= offset:
            break
        offset = pulled.next_offset
    lost = {
        number
        for number, own in offsets.items()
        if number not in found
        and (own < offset or (later_offset is not None and later_offset <= own))
    }
    return {number for number in offsets if number in found}, lost
