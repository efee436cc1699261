"""Copies the dead letters of a broker group that is retired or drained to another one."""

from msgspec.structs import replace

from ledgermq.client.admin.dead_letters import copy_of
from ledgermq.client.admin.groups import put_offset, stored_offsets
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.session_reads import Queue, ReadRange, bounds, read_messages
from ledgermq.client.admin.session_sends import Target, send
from ledgermq.client.admin.topics import put_topic, topic_config, topic_table
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.message import MessageExt, PropertyName
from ledgermq.remoting.names import DLQ_PREFIX, PERM_READ, TOOLS_GROUP

from .facts import Broker

# A copy for redelivery loses these; a dead letter that only moves keeps them.
_KEPT = (PropertyName.UNIQ_KEY, PropertyName.DLQ_ERROR)


async def not_carried(session: Session, broker: Broker) -> dict[Queue, range]:
    """Return the offsets of the dead letters that have no copy yet.

    The offsets of `TOOLS_GROUP` record the progress, so that a repeated command resumes.
    """
    carried, found = await stored_offsets(session, broker.address), {}
    for topic, settings in (await topic_table(session, broker.address)).topic_config_table.items():
        for queue_id in range(settings.read_queue_nums if topic.startswith(DLQ_PREFIX) else 0):
            queue = Queue(topic, broker.name, queue_id, broker.address)
            start = carried.get((topic, TOOLS_GROUP), {}).get(queue_id)
            found[queue] = range(*await bounds(session, queue, _from(start)))
    return {queue: offsets for queue, offsets in found.items() if offsets}


async def carry(session: Session, source: Broker, target: Broker) -> int:
    """Copy dead letters, and return their number. An interruption may copy one of them twice."""
    count = 0
    for queue, offsets in (await not_carried(session, source)).items():
        for broker in source, target:
            await _make_readable(session, broker, queue.topic)
        async for letter in read_messages(session, queue, _from(offsets.start), len(offsets)):
            await _copy(session, letter, queue, target)
            count += 1
    return count


async def _make_readable(session: Session, broker: Broker, topic: str) -> None:
    """Create the topic if needed. RocketMQ 4 creates it unreadable, and a move copies that."""
    known = await topic_config(session, broker.address, topic)
    if known is None:
        settings = TopicConfig(topic_name=topic, read_queue_nums=1, write_queue_nums=1)
        await put_topic(session, broker.address, settings)
    elif not known.perm & PERM_READ:
        await put_topic(session, broker.address, replace(known, perm=known.perm | PERM_READ))


async def _copy(session: Session, letter: MessageExt, queue: Queue, target: Broker) -> None:
    copy = copy_of(letter, queue.topic)._replace(reconsume_times=letter.reconsume_times)
    copy.properties.update({name: v for name, v in letter.properties.items() if name in _KEPT})
    await send(session, copy, Target(target.name, 0, target.address))
    done = letter.queue_offset + 1
    await put_offset(session, queue.addr, TOOLS_GROUP, queue.topic, queue.queue_id, done)


def _from(offset: int | None) -> ReadRange:
    return ReadRange(TOOLS_GROUP, offset, None, None)
