"""Commits and rolls back transactions in batches.

One task serves all requests. It reads the half messages of a batch together, and appends all
outcomes at once. The requests that arrive until that append is committed are the next batch.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Container, Sequence
from typing import Final, NamedTuple

from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.base.tasks import cancel_all
from ledgermq.broker.interfaces import OnWritten, OutgoingRecord
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.log.stored_message import Stored
from ledgermq.broker.state.topics import queue_now
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.message.properties import PropertyName, decode_properties

from .half_messages import HALVES, committed, transaction_key
from .internal_queues import InternalQueues, NoRoomError, NotStoredError
from .leader_service import LeaderService
from .open_transactions import OpenTransactions, Outcome

# Limits of one batch: requests, and bytes of message bodies.
_MAX_BATCH: Final = 256
_MAX_BATCH_BYTES: Final = 1 << 20
# Further requests get SYSTEM_BUSY. A connection then pauses and retries its one-way requests.
_MAX_WAITING: Final = 10_000


class EndRequest(NamedTuple):
    """A producer's request to commit or roll back a transaction.

    Attributes:
        group: the producer group.
        offset: queue offset of any copy of the half message.
        pos: physical offset of the same copy.
        commit: whether to deliver the message.
        may_end: returns whether the producer may end a transaction of a topic.
        on_done: gets the result. Error codes: SYSTEM_ERROR, the transaction is unknown or has
            ended; NO_PERMISSION; TOPIC_NOT_EXIST or MESSAGE_ILLEGAL, the message cannot be
            stored and the transaction stays open; others: the producer should retry.
    """

    group: str
    offset: int
    pos: int
    commit: bool
    may_end: Callable[[str], bool]
    on_done: OnWritten


class _End(NamedTuple):
    """A request with its half message; `key` is the transaction's id."""

    request: EndRequest
    key: int
    half: OutgoingRecord
    properties: dict[str, str]


class TransactionEnds:
    """The queue of requests that end transactions; a client's disconnect cancels none."""

    def __init__(
        self,
        service: LeaderService,
        table: OpenTransactions,
        node: BrokerNode,
        queues: InternalQueues,
        hold: Callable[[OutgoingRecord], OutgoingRecord],
    ) -> None:
        """Create an empty queue.

        Args:
            service: is ready while `table` is complete.
            table: the open transactions.
            node: has the topics.
            queues: reads the half messages.
            hold: addresses a committed message that has a delay to the queue where it waits.
        """
        self._service = service
        self._table = table
        self._node = node
        self._queues = queues
        self._hold = hold
        self._waiting: deque[EndRequest] = deque()
        self._task: asyncio.Task[None] | None = None

    def add(self, request: EndRequest) -> None:
        """Queue a request for the next batch."""
        if len(self._waiting) >= _MAX_WAITING:
            remark = "too many commits and rollbacks wait; try again"
            request.on_done(PeerError(ResponseCode.SYSTEM_BUSY, remark))
            return
        self._waiting.append(request)
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._serve())

    async def close(self, timeout_s: float) -> None:
        """Serve the requests for so long; transaction checks will end those that are left."""
        if self._task is not None and not self._task.done():
            await asyncio.wait([self._task], timeout=timeout_s)
            await cancel_all(self._task)

    async def _serve(self) -> None:
        while self._waiting:
            try:
                await self._service.ready()
            except PeerError as e:
                waiting, self._waiting = self._waiting, deque()
                for request in waiting:
                    request.on_done(e)
            else:
                await self._end_all(await self._next_batch())

    # --- reading the half messages ------------------------------------------------------------

    async def _next_batch(self) -> list[_End]:
        """Take the first requests and read their half messages; reject invalid requests."""
        count = min(len(self._waiting), _MAX_BATCH)
        unread = {self._waiting[n].offset for n in range(count)}
        halves: dict[int, Stored] = {}
        batch: list[_End] = []
        size = 0
        for _ in range(count):
            if size >= _MAX_BATCH_BYTES and self._waiting[0].offset not in halves:
                break
            request = self._waiting.popleft()
            try:
                if request.offset not in halves:
                    for stored in await self._read(request.offset, unread):
                        halves[stored.offset] = stored
                        unread.discard(stored.offset)
                        size += len(stored.message.body)
                batch.append(_with_half(request, halves.get(request.offset)))
            except LedgerMQError as e:
                request.on_done(_as_response(e))
        return batch

    async def _read(self, offset: int, unread: Container[int]) -> list[Stored]:
        """Read a half message, and the unread ones of the batch that directly follow it."""
        end = offset + 1
        while end in unread:
            end += 1
        try:
            return await self._queues.read(HALVES, offset, end - offset)
        except PeerError:
            return await self._queues.read(HALVES, offset, 1)  # the damage may be in a later one

    # --- appending the outcomes ---------------------------------------------------------------

    async def _end_all(self, batch: Sequence[_End]) -> None:
        """Append the outcomes of a batch, and call `on_done` of each request."""
        unanswered = [end.request for end in batch]
        error: PeerError | None = None
        try:
            if batch:
                unknown = await self._prepare(batch)
                unanswered, outcomes = self._decide(batch, unknown)
                if outcomes:
                    await self._table.finish(outcomes)
        except LedgerMQError as e:
            error = _as_response(e)

        def respond(outcome: PeerError | None) -> None:
            for request in unanswered:
                request.on_done(outcome)

        self._node.confirming(respond)(error)

    async def _prepare(self, batch: Sequence[_End]) -> PeerError:
        """Wait until `finish` may be called; return the error for transactions that are not open.

        Raises:
            NotStoredError, PeerError: this node ends no transactions now.
        """
        table = self._table
        while True:
            await self._service.ready()
            async with table.copying:
                unknown = PeerError(ResponseCode.SYSTEM_ERROR, "the transaction has ended already")
                if any(end.key not in table.by_key for end in batch):
                    try:
                        await table.read_new()
                    except PeerError as e:
                        unknown = e
                await self._queues.keep_position()
                if self._service.is_ready:  # during a recovery, the table also has ended ones
                    return unknown

    def _decide(
        self, batch: Sequence[_End], unknown: PeerError
    ) -> tuple[list[EndRequest], list[Outcome]]:
        """Return the valid requests and their outcomes; reject the others.

        Of several requests for one transaction, the first wins.
        """
        accepted: list[EndRequest] = []
        outcomes: dict[int, Outcome] = {}
        for end in batch:
            if end.key in outcomes or end.key not in self._table.by_key:
                end.request.on_done(unknown)
                continue
            try:
                outcomes[end.key] = self._outcome(end)
            except LedgerMQError as e:
                end.request.on_done(_as_response(e))
            else:
                accepted.append(end.request)
        return accepted, list(outcomes.values())

    def _outcome(self, end: _End) -> Outcome:
        """Check one request, so that it cannot make the append of the whole batch fail."""
        transaction, node = self._table.by_key[end.key], self._node
        message = committed(end.half, end.properties, transaction.pos)
        if not end.request.may_end(message.topic):
            raise PeerError(
                ResponseCode.NO_PERMISSION,
                f"AclException: No permission to end this transaction: it needs PUB of topic"
                f" {message.topic}",
            )
        if not end.request.commit:
            return transaction, None
        if topic := node.metadata.topics.get(message.topic):
            message.queue_id = queue_now(topic, message.queue_id, message.properties)
        message = self._hold(message)
        self._table.check_room(transaction, message)
        if rejection := node.refuse_topic(message.topic) or node.records.misfit(message):
            raise rejection  # not SYSTEM_BUSY: its retries would block the connection
        return transaction, message


def _with_half(request: EndRequest, stored: Stored | None) -> _End:
    """Check that a request names this half message and its producer group."""
    if stored is None or stored.pos != request.pos:
        raise PeerError(
            ResponseCode.SYSTEM_ERROR,
            f"there is no half message with queue offset {request.offset} at byte {request.pos}",
        )
    properties = decode_properties(stored.message.properties)
    if properties.get(PropertyName.PGROUP) != request.group:
        raise PeerError(
            ResponseCode.SYSTEM_ERROR, f"the half message is not of producer group {request.group}"
        )
    return _End(request, transaction_key(stored, properties), stored.message, properties)


def _as_response(error: LedgerMQError) -> PeerError:
    if isinstance(error, PeerError):
        return error
    if isinstance(error, NoRoomError):
        # Not SYSTEM_BUSY, after which a connection retries a one-way request and reads no others.
        # The next transaction check makes the producer repeat the request.
        return PeerError(ResponseCode.SERVICE_NOT_AVAILABLE, str(error))
    is_busy = isinstance(error, NotStoredError)
    return PeerError(ResponseCode.SYSTEM_BUSY if is_busy else ResponseCode.SYSTEM_ERROR, str(error))
