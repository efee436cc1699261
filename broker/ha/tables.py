"""Copies topics, consumer groups and consumer offsets from a master to its slave, every 3 s.

Some consumer offsets go the other way. While the master is down, consumers read from the slave and
commit their offsets there. The master needs those that are ahead of its own, or the consumers would
read messages again:

- A master that starts requests them from its slaves, before it serves clients: `committed_at`.
- The slave sends those that the master still lacks: `TablesCopier.copy`. A Java master requests
  none, and some are committed after the request.

The master's offsets may be ahead of the slave's log. A promoted slave would then skip delayed, half
and popped messages whose delivery it lacks, so it takes offsets only when it has their log.

Source: SlaveSynchronize of RocketMQ.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.base.log_once import LogOnce
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.base.tasks import cancel_all, gather, start_task, wait_up_to
from ledgermq.broker.standalone.slave_node import SlaveNode
from ledgermq.broker.standalone.slave_room import SlaveRoom
from ledgermq.broker.state.hidden_rows import QUEUE_IDS, SKIP_REPORT_ID
from ledgermq.broker.state.metadata import Metadata
from ledgermq.broker.state.metadata_format import Op
from ledgermq.broker.state.offset_keys import FlatOffsets, from_table, nested
from ledgermq.broker.state.parts.groups import GroupDelete, GroupPut, OffsetsPut
from ledgermq.broker.state.parts.topics import TopicDelete, TopicPut
from ledgermq.remoting.bodies.base import Body
from ledgermq.remoting.bodies.group import (
    ConsumerOffsetTable,
    DelayOffsetTable,
    SubscriptionGroupTable,
)
from ledgermq.remoting.bodies.registration import TopicConfigSerializeWrapper
from ledgermq.remoting.bodies.route import KVTable
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from ledgermq.remoting.connection import Sign
from ledgermq.remoting.forwarding import HOP_FIELD
from ledgermq.remoting.headers.offset import UpdateConsumerOffsetRequest
from ledgermq.remoting.message.properties import whole_number
from ledgermq.remoting.names import (
    PARCEL_TOPIC,
    POP_GROUP,
    SCHEDULE_GROUP,
    SCHEDULE_TOPIC,
    TRANSACTION_GROUP,
)

log = logging.getLogger(__name__)

INTERVAL_S: Final = 3.0
_TIMEOUT_MS = 3000
_SERVICE_GROUPS: Final = (POP_GROUP, SCHEDULE_GROUP, TRANSACTION_GROUP)


class Tables(NamedTuple):
    """The topics, groups and consumer offsets of a master."""

    topics: TopicConfigSerializeWrapper
    groups: SubscriptionGroupTable
    offsets: FlatOffsets


def offsets_of(table: ConsumerOffsetTable, delays: DelayOffsetTable) -> FlatOffsets:
    """Return the consumer offsets, with the progress of delayed messages from Java's own table."""
    progress = {
        (SCHEDULE_GROUP, SCHEDULE_TOPIC, level - 1): offset
        for level, offset in delays.offset_table.items()
    }
    return progress | from_table(table.offset_table) | from_table(table.lmq_rows or {})


def ahead_of(offsets: FlatOffsets, committed: FlatOffsets) -> FlatOffsets:
    """Return the offsets committed at a slave that are ahead of the master's `offsets`."""
    return {key: offset for key, offset in committed.items() if offset > offsets.get(key, -1)}


def _listed(own: Metadata) -> set[str]:
    """Return a slave's topics without that of the parcels, which no broker lists."""
    return own.topics.keys() - {PARCEL_TOPIC}


def deletions(own: Metadata, topics: TopicConfigSerializeWrapper, end: int) -> Mapping[str, int]:
    """Return the topics that the master has deleted, each with the end of the log at that time.

    All older messages of the topic are deleted. A Java master does not report the position; `end`
    replaces it: the end of the slave's log before the slave requested `topics`.
    """
    gone = _listed(own) - topics.topic_config_table.keys()
    return dict.fromkeys(gone, end) | (topics.deleted_topics or {})


def changes(own: Metadata, master: Tables, committed: FlatOffsets) -> Iterator[Op]:
    """Yield the operations that make a slave's tables equal to its master's.

    Apply each one before the next is generated. The messages of deleted topics are removed before:
    see `deletions`. A topic may be back without them, if the master listed it while deleting it.

    Args:
        own: the slave's tables.
        master: the master's.
        committed: offsets committed at the slave. The master lacks them, and maybe their groups.
    """
    topics, groups = master.topics.topic_config_table, master.groups.subscription_group_table
    yield from [TopicDelete(name=name) for name in _listed(own) - topics.keys()]
    yield from (TopicPut(config=c) for name, c in topics.items() if own.topics.get(name) != c)
    offsets = master.offsets | committed
    # Groups that were deleted at the master. Those that were created again have lost their offsets.
    gone = own.groups.keys() - groups.keys() - {group for group, _, _ in committed}
    gone |= {key[0] for key in from_table(own.offset_table().offset_table).keys() - offsets.keys()}
    yield from (GroupDelete(name=name, clean_offsets=True) for name in gone)
    yield from (GroupPut(config=c) for name, c in groups.items() if own.groups.get(name) != c)
    moved = {key: offset for key, offset in offsets.items() if own.offset(*key) != offset}
    if moved:
        yield OffsetsPut(offsets=nested(moved))


async def ask[B: Body](
    client: RemotingClient, address: str, code: RequestCode, table: type[B]
) -> B:
    """Ask a broker for a table.

    Raises:
        LedgerMQError: it did not answer, or refused.
    """
    ext = {"lmqRows": "true"} if table is ConsumerOffsetTable else {}
    reply = await client.request(address, request(code, ext), _TIMEOUT_MS)
    if reply.code != ResponseCode.SUCCESS:
        raise PeerError(reply.code, f"{address} refuses request {code}: {reply.remark}")
    return table.decode(reply.body)


async def committed_at(
    slaves: Collection[str], sign: Sign | None = None, tls: ClientTls | None = None
) -> FlatOffsets:
    """Request the offsets that clients have committed at these slaves and their master lacks."""
    client = RemotingClient(sign=sign, tls=tls)
    try:
        answers = await gather(
            *(
                ask(client, s, RequestCode.GET_ALL_CONSUMER_OFFSET, ConsumerOffsetTable)
                for s in slaves
            ),
            return_exceptions=True,
        )
    finally:
        await client.close()
    found: FlatOffsets = {}
    for slave, answer in zip(slaves, answers, strict=True):
        if isinstance(answer, ConsumerOffsetTable):
            found |= ahead_of(found, from_table(answer.for_master or {}))
        else:
            log.warning(
                "slave %s does not answer; it sends the consumer offsets that this master lacks"
                " when it follows again: %s",
                slave,
                answer,
            )
    return found


class TablesCopier:
    """Asks the master every `INTERVAL_S`."""

    def __init__(
        self,
        node: SlaveNode,
        room: SlaveRoom,
        master: Callable[[], str | None],
        sign: Sign | None = None,
        tls: ClientTls | None = None,
    ) -> None:
        """`master` returns the master's address for clients, None: not known; `sign` signs."""
        self._node = node
        self._room = room
        self._master = master
        self._client = RemotingClient(sign=sign, tls=tls)
        self._task: asyncio.Task[None] | None = None
        self._due = asyncio.Event()
        self._once = LogOnce(log)
        # The end of the master's log and its offsets, from a time that this log has not reached.
        self._early: tuple[int, FlatOffsets] = 0, {}

    def start(self) -> None:
        """Copy now, then at intervals."""
        self._room.ask_master = self._ask_for_removals
        self._task = start_task(self._run())

    def copy_soon(self) -> None:
        """Copy without waiting for the interval, because the master is back or has a new topic."""
        self._due.set()

    async def _run(self) -> None:
        while True:
            address = self._master()
            if address is not None:
                try:
                    await self.copy(address)
                    self._once.reset()
                except LedgerMQError as e:
                    self._once.warning("the master's tables are not copied: %s", e, key="")
            self._node.save()
            await wait_up_to(INTERVAL_S, self._due.wait())
            self._due.clear()

    async def copy(self, address: str) -> None:
        """Make the tables equal once.

        Raises:
            LedgerMQError: the master did not answer, or refused.
        """
        client, node = self._client, self._node
        end = node.end_pos
        topics = await ask(
            client, address, RequestCode.GET_ALL_TOPIC_CONFIG, TopicConfigSerializeWrapper
        )
        await node.follow_deletions(deletions(node.metadata, topics, end))
        table = await ask(client, address, RequestCode.GET_ALL_CONSUMER_OFFSET, ConsumerOffsetTable)
        delays = await ask(client, address, RequestCode.GET_ALL_DELAY_OFFSET, DelayOffsetTable)
        offsets = offsets_of(table, delays)
        takes_rows = table.lmq_rows is not None  # a Java master would store a row as an offset
        while node.skip_reports:
            place, report = node.skip_reports.popitem()
            if takes_rows:
                await self._commit(address, *place, SKIP_REPORT_ID, report)
        masters_end = await self._follow_bounds(address)
        here = node.for_master
        for key, offset in list(here.items()):
            if ahead_of(offsets, {key: offset}) and (takes_rows or key[2] in QUEUE_IDS):
                await self._commit(address, *key, offset)
                offsets[key] = offset
            if here.get(key) == offset:
                del here[key]
        groups = await ask(
            client, address, RequestCode.GET_ALL_SUBSCRIPTIONGROUP_CONFIG, SubscriptionGroupTable
        )
        # A full slave gets no further log, so only these can end its holds.
        node.masters_offsets = offsets
        offsets = self._covered(offsets, masters_end)
        node.adopt(changes(node.metadata, Tables(topics, groups, offsets), here))

    async def _follow_bounds(self, address: str) -> int:
        """Follow the master's removals, and return the end of its log."""
        figures = await ask(self._client, address, RequestCode.GET_BROKER_RUNTIME_INFO, KVTable)
        begin, end = (
            whole_number(figures.table.get(f"commitLog{n}Offset", "")) for n in ("Min", "Max")
        )
        self._room.follow(begin, end)
        return end

    async def _ask_for_removals(self) -> None:
        if (address := self._master()) is not None:
            with suppress(LedgerMQError):  # `_run` reports a master that does not answer
                await self._follow_bounds(address)

    def _covered(self, offsets: FlatOffsets, end: int) -> FlatOffsets:
        """Hold the master's offsets back unless this log has reached `end`, the master's end.

        A consumer group without an earlier offset gets the new one, or it might start at the end.
        """
        if end <= self._node.end_pos:
            self._early = 0, {}
            return offsets
        known = from_table(self._node.metadata.offset_table().offset_table)
        if self._early[0] <= self._node.end_pos:
            known |= self._early[1]
            self._early = end, offsets
        return {
            key: min(offset, known.get(key, offset))
            for key, offset in offsets.items()
            if key in known or key[0] not in _SERVICE_GROUPS
        }

    async def _commit(
        self, address: str, group: str, topic: str, queue_id: int, offset: int
    ) -> None:
        header = UpdateConsumerOffsetRequest(
            consumer_group=group,
            topic=topic,
            queue_id=queue_id,
            commit_offset=offset,
            of_consumer=True,
        )
        command = request(RequestCode.UPDATE_CONSUMER_OFFSET, header.to_ext())
        if queue_id not in QUEUE_IDS:
            command.ext[HOP_FIELD] = "1"
        reply = await self._client.request(address, command, _TIMEOUT_MS)
        if reply.code != ResponseCode.SUCCESS:
            # For example, its topic was deleted there.
            log.info("the master refuses an offset of group %s: %s", group, reply.remark)

    async def close(self) -> None:
        """Stop copying."""
        await cancel_all(self._task)
        await self._client.close()
