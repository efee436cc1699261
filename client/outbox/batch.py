"""Sends the rows of one read, and keeps the order of each lane.

A row is written only after the broker has stored the one before it in its lane, or behind that row
in one request. Small rows of one queue share requests, which saves most of the CPU time.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from ledgermq.base.tasks import gather
from ledgermq.client.errors import BrokerRefused, ClientError
from ledgermq.client.outgoing import COMPRESS_FROM_BYTES, Outgoing
from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.route_table import TopicRoute
from ledgermq.remoting.message import PropertyName
from ledgermq.remoting.message.priority import PRIORITY

from .row_producer import QueuesChanged, RowProducer
from .rows import Row

_REQUEST_BYTES: Final = 48 << 10
_KEY: Final = re.compile(f"(?:^|\x02){PropertyName.SHARDING_KEY}\x01([^\x02]*)")
# A broker ignores these properties in a batch. A match in a value only costs time.
_NEEDS_OWN_REQUEST: Final = re.compile(f"{PropertyName.DELAY}\x01|TIMER_|{PRIORITY}".encode())

type _Entry = tuple[Row, Outgoing]


class Batch:
    """The rows of one topic, in the order of their ids.

    Args:
        may_be_stored: a broker may have any of the rows already. Each is then sent alone, because
            brokers recognise a request with several messages only as a whole.
        may_send: False ends the batch early.

    Attributes:
        sent: the rows that are stored.
        failed: rows with their errors. The rows behind them are in neither list.
    """

    def __init__(
        self,
        producer: RowProducer,
        topic: str,
        rows: Sequence[Row],
        *,
        may_be_stored: bool,
        may_send: Callable[[], bool],
    ) -> None:
        self._producer, self._topic, self._rows = producer, topic, rows
        self._may_be_stored, self._may_send = may_be_stored, may_send
        self.sent: list[Row] = []
        self.failed: list[tuple[Row, ClientError]] = []

    async def send(self) -> None:
        """Send the rows; the outcomes are in the attributes, also after a cancellation."""
        try:
            route = await self._producer.route(self._topic)
        except ClientError as e:
            self.failed += [(row, e) for row in self._rows]
            return
        entries = [(row, self._outgoing(row)) for row in self._rows]
        if self._may_be_stored or not route.write_queues:
            await self._send_lanes(entries, again=self._may_be_stored)
            return
        apart = {row.lane for row in self._rows if not _may_share_request(row)}
        queue_of = self._producer.queue_of(route)
        shared = defaultdict[tuple[MessageQueue | None, bool], list[_Entry]](list)
        for row, out in entries:
            if row.lane not in apart:
                shared[queue_of(out), bool(out.key)].append((row, out))
        await gather(
            self._send_lanes([entry for entry in entries if entry[0].lane in apart], again=False),
            *(self._send_queue(some, route) for some in shared.values()),
        )

    def _outgoing(self, row: Row) -> Outgoing:
        properties = row.properties.decode()
        key = _KEY.search(properties)
        return Outgoing(
            self._topic, row.body, row.flag, 0, properties, row.msg_id, key[1] if key else ""
        )

    async def _send_queue(self, entries: list[_Entry], route: TopicRoute) -> None:
        for start, end in _requests(entries):
            if not self._may_send():
                return
            rows, outs = zip(*entries[start:end], strict=True)
            try:
                await self._producer.send_together(outs, route)
            except (BrokerRefused, QueuesChanged) as e:
                # A refusal may concern a single row, which must hold only its own lane.
                await self._send_lanes(entries[start:], again=e.maybe_stored)
                return
            except ClientError as e:
                self.failed += [(row, e) for row in rows]
                return
            self.sent += rows

    async def _send_lanes(self, entries: list[_Entry], *, again: bool) -> None:
        lanes = defaultdict[int, list[_Entry]](list)
        for entry in entries:
            lanes[entry[0].lane].append(entry)
        await gather(*(self._send_lane(lane, again=again) for lane in lanes.values()))

    async def _send_lane(self, entries: list[_Entry], *, again: bool) -> None:
        for row, out in entries:
            if not self._may_send():
                return
            queue = row.fixed_queue(self._topic)
            try:
                await self._producer.send_alone(out, queue, again=again or row.attempts > 0)
            except ClientError as e:
                self.failed.append((row, e))
                return
            self.sent.append(row)


def _may_share_request(row: Row) -> bool:
    is_unusual = row.attempts or row.queue or _NEEDS_OWN_REQUEST.search(row.properties)
    return not is_unusual and len(row.body) < COMPRESS_FROM_BYTES


def _requests(entries: Sequence[_Entry]) -> Iterator[tuple[int, int]]:
    """Return the start and the end of the entries of each request."""
    start = size = 0
    for end, (row, _) in enumerate(entries, 1):
        size += row.size
        if size >= _REQUEST_BYTES or end == len(entries):
            yield start, end
            start, size = end, 0
