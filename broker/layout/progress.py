"""Finds out how far consumer groups have read the queues before a cut.

It uses only requests that Java brokers serve too (11, 14 and 202), so the old queues may be theirs.
"""

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.remoting.bodies.layout import Cut, Hold
from ledgermq.remoting.bodies.stats import MessageQueue, TopicOffset, TopicStatsTable
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from ledgermq.remoting.headers.offset import QueryConsumerOffsetRequest, QueryConsumerOffsetResponse
from ledgermq.remoting.headers.topic import TopicRequest

from .filtered import FilteredReader
from .other_groups import OtherGroups

# The bounds of a broker's queues are requested again after this time.
BOUNDS_MS = 5000

_Bounds = dict[int, TopicOffset]


class Progress:
    """The progress in the queues of one topic."""

    def __init__(self, topic: str, others: OtherGroups) -> None:
        self._topic = topic
        self._others = others
        # Broker name and cut number -> when the bounds were requested, and the bounds.
        self._bounds: dict[tuple[str, int], tuple[int, _Bounds]] = {}

    async def hold(
        self,
        group: str,
        cut: Cut,
        first: MessageQueue | None = None,
        reader: FilteredReader | None = None,
    ) -> Hold | None:
        """Return a queue that a consumer group has not finished, trying `first` first, or None.

        With a `reader`, only the messages that it wants count.
        """
        for queue, end in sorted(self._ends(cut), key=lambda found: found[0] != first):
            hold = Hold(consumer_group=group, cut=cut.number, queue=queue, end=end)
            try:
                hold.offset = await self._offset(group, queue)
                if hold.offset >= end:
                    continue  # without the bounds, which may need the archive
                retained = await self._retained(cut, queue, end)
                hold.offset, hold.end = max(hold.offset, retained.start), retained.stop
                if reader is not None:
                    hold.offset = await reader.skip(queue, hold.offset, hold.end)
            except PeerError as e:
                hold.problem = e.remark
            if hold.offset < hold.end:
                return hold
        return None

    async def has_expired(self, cut: Cut) -> bool:
        """Whether no broker has a message from before a cut; False if one does not respond."""
        try:
            for queue, end in self._ends(cut):
                if await self._retained(cut, queue, end):
                    return False
        except PeerError:
            return False
        return True

    def _ends(self, cut: Cut) -> list[tuple[MessageQueue, int]]:
        return [
            (MessageQueue(topic=self._topic, broker_name=name, queue_id=queue_id), end)
            for name, ends in cut.ends.items()
            for queue_id, end in enumerate(ends)
            if end
        ]

    async def _retained(self, cut: Cut, queue: MessageQueue, end: int) -> range:
        """Return the offsets before `end` that a queue has; after a restore it may end earlier."""
        bounds = (await self._bounds_at(queue.broker_name, cut)).get(queue.queue_id)
        return range(bounds.min_offset, min(end, bounds.max_offset)) if bounds else range(0)

    async def _bounds_at(self, broker_name: str, cut: Cut) -> _Bounds:
        """Return the bounds of a broker's queues, as of some time after the cut."""
        key, now_ms = (broker_name, cut.number), mono_ms()
        self._bounds = {k: v for k, v in self._bounds.items() if now_ms - v[0] < BOUNDS_MS}
        if key in self._bounds:
            return self._bounds[key][1]
        command = request(
            RequestCode.GET_TOPIC_STATS_INFO, TopicRequest(topic=self._topic).to_ext()
        )
        answer = await self._others.ask(broker_name, command, {ResponseCode.TOPIC_NOT_EXIST})
        table = TopicStatsTable.decode(answer.body).offset_table
        bounds = {queue.queue_id: found for queue, found in table.items()}
        self._bounds[key] = now_ms, bounds
        return bounds

    async def _offset(self, group: str, queue: MessageQueue) -> int:
        header = QueryConsumerOffsetRequest(
            consumer_group=group,
            topic=self._topic,
            queue_id=queue.queue_id,
            set_zero_if_not_found=False,
        )
        command = request(RequestCode.QUERY_CONSUMER_OFFSET, header.to_ext())
        answer = await self._others.ask(queue.broker_name, command, {ResponseCode.QUERY_NOT_FOUND})
        if answer.code == ResponseCode.QUERY_NOT_FOUND:
            return 0
        return QueryConsumerOffsetResponse.of(answer).offset
