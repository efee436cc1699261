"""Lets an unordered pop take the messages of `StalledPops` again."""

from ledgermq.base import budget
from ledgermq.broker.consumers.waiting_pops import ANY_QUEUE
from ledgermq.broker.delivery.pop.invisible import Handle, Invisible, Popped
from ledgermq.broker.delivery.pop.retries import to_retry
from ledgermq.broker.log.stored_message import unpack_messages
from ledgermq.broker.queues.pulls import keep_matches
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.state import topics
from ledgermq.broker.state.offset_keys import GroupQueue

from .response import Taken
from .search import MAX_MESSAGES, Search, find, max_bytes, read_records, without_handles


async def take_stalled(broker: RequestContext, p: Search) -> bool:
    """Take stalled messages of one of the pop's queues; return whether it has some."""
    header, stalled = p.header, broker.popped.stalled
    if header.order or p.by_key or not p.max_count:
        return False
    retry = topics.pop_retry_topic(header.consumer_group, header.topic)
    for queue, pops in list(stalled.by_group[header.consumer_group].items()):
        is_own = queue.topic == header.topic and header.queue_id in (ANY_QUEUE, queue.queue_id)
        while pops and (is_own or queue.topic == retry) and not p.is_late():
            if not stalled.allowed.get(queue.group):
                return False
            first = next(iter(pops))
            await _take_from(broker, p, queue, first)
            pops.pop(first, None)
            if p.parts:
                p.rest += len(pops)
                return True
            await p.will_wait()
            await budget.pause()
    return False


async def _take_from(broker: RequestContext, p: Search, queue: GroupQueue, first: int) -> None:
    """Take the stalled messages among those from an offset on."""
    popped, size = broker.popped, max_bytes(broker)
    if popped.stalled.pop_of(queue, first) is None:
        return
    found = await find(broker, p, queue, first, MAX_MESSAGES, size, None)
    records = await read_records(broker, p, queue, found) if found.units else None
    count = min(p.max_count, popped.stalled.allowed.get(queue.group, 0))
    if not (records and count and popped.is_ready):
        return
    former = _former_pops(broker, queue, records)
    is_taken = map(former.__contains__, found.offsets)
    if records := keep_matches(found, records, is_taken, count, size):
        offsets, now_ms = found.offsets, popped.now_ms()
        lease_ms = p.lease_ms(now_ms)
        handle = Handle(queue, offsets[0], p.pop_ms)
        p.set_terms(note := Popped(handle, lease_ms, list(offsets), found.units[0].physical_offset))
        p.uncommitted += 1
        pops = dict.fromkeys(former[offset] for offset in offsets)
        popped.stalled.pop_again(note, pops, now_ms, p.on_written)
        p.add(Taken(queue, offsets, (), without_handles(found, records)))


def _former_pops(broker: RequestContext, queue: GroupQueue, records: bytes) -> dict[int, Invisible]:
    """Return the stalled pop of each of these messages that has a retry left, by offset."""
    stalled, found = broker.popped.stalled, {}
    group = topics.find_group(broker.metadata.groups, queue.group)
    for stored in unpack_messages(records):
        one = stalled.pop_of(queue, stored.offset)
        # Messages after the note belong to a later topic of the same name.
        if group is None or one is None or stored.pos >= one.note_pos:
            continue
        if topics.is_dlq(to_retry(group, one.note, stored.message).topic):
            stalled.dead.add((one, stored.offset))
        else:
            found[stored.offset] = one
    return found
