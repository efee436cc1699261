"""Appends the messages of a send, unless an earlier attempt has stored them, and responds."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace

from msgspec import UNSET

from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.base.last_entries import LastEntries
from ledgermq.broker.interfaces import AppendResult, OutgoingRecord
from ledgermq.broker.layout.service import Layouts
from ledgermq.broker.log.drafts import Drafts
from ledgermq.broker.log.node import BrokerNode, busy
from ledgermq.broker.log.stored_message import Stored
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.command import ONEWAY_FLAG, RemotingCommand, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.forwarding import CLIENT_FIELD
from ledgermq.remoting.headers.send import SendMessageRequest
from ledgermq.remoting.request_tasks import error_reply

from .recent_sends import RecentSends, Sent, unique_key
from .repeat_rules import Evidence, evidence_of, relay_key
from .repeat_search import Repeat
from .responses import SendResponses
from .rules import layout_rejection, property_value, retired_rejection
from .waiting_sends import WaitingSends

# As many as a follower has in flight to a leader.
_MAX_FORWARDED_AGAIN = 10_000
# Larger properties get no key: it could take the room that a later copy of the message needs.
_MAX_KEYED_BYTES = 30 << 10


class SendAppender:
    """Appends sends to a node.

    Attributes:
        recent: the window of recent sends.
        waiting: the sends that may be repeats, and those behind them.
    """

    def __init__(
        self,
        node: BrokerNode,
        responses: SendResponses,
        recent: RecentSends,
        waiting: WaitingSends,
        layouts: Layouts,
    ) -> None:
        """`responses` encodes the responses; `layouts` are those of this broker's topics."""
        self._layouts = layouts
        self.recent = recent
        self._node = node
        self._responses = responses
        self.waiting = waiting
        # The follower's connection, the key and the born time of each.
        self._forwarded_again = LastEntries[tuple[str, str, int], None](_MAX_FORWARDED_AGAIN)

    def append(
        self,
        connection: Connection,
        command: RemotingCommand,
        header: SendMessageRequest,
        queue_id: int,
        records: list[OutgoingRecord],
        rest: Iterator[list[OutgoingRecord]] | None = None,
    ) -> None:
        """Store the messages of one request, and respond.

        Args:
            connection: the connection of the sender.
            command: the request.
            header: its header.
            queue_id: the queue that the response names.
            records: its messages as they are stored.
            rest: yields those that follow in a large batch, or raises `PeerError`.
        """
        is_oneway = command.flag & ONEWAY_FLAG
        may_append = rest is None and connection not in self.waiting.by_connection
        if is_oneway and may_append:
            self._append_oneway(connection, command, header, records)
            return
        if key := relay_key(command):
            records[0] = self._with_key(records[0], key)
        send = _Send(
            self._node,
            self._responses,
            self._rejection,
            connection,
            command,
            header,
            queue_id,
            records,
        )
        key = None if is_oneway else send.sent.keys[0]
        repeat = self._as_repeat(connection, command, header, records, key)
        if rest is not None:
            send.steps = send.extend(rest, self.recent if key else None, is_repeat=bool(repeat))
        if repeat is None and may_append:
            send.append()
        elif self.waiting.is_full:
            send.fail(busy())
        else:
            self.waiting.add(connection, send, repeat)
        if send.sent.is_rejected or is_oneway:
            return
        if repeat is None:
            self.recent.add(send.sent)
        else:
            self.recent.add_repeat(repeat.key, send.sent)

    def _append_oneway(
        self,
        connection: Connection,
        command: RemotingCommand,
        header: SendMessageRequest,
        records: list[OutgoingRecord],
    ) -> None:
        def done(result: AppendResult | PeerError) -> None:
            if isinstance(result, PeerError):  # the connection retries or logs it
                connection.reply(command, response(result.code, result.remark))

        if rejection := self._rejection(command, header):
            connection.reply(command, rejection)
        else:
            self._node.append_all(records, done)

    def _with_key(self, record: OutgoingRecord, key: str) -> OutgoingRecord:
        """Add a unique key to a message that has none, if it has room."""
        own = record.properties.removesuffix(b"\x02")
        keyed = replace(record, properties=b"%b\x02UNIQ_KEY\x01%b\x02" % (own, key.encode()))
        is_full = len(own) > _MAX_KEYED_BYTES or self._node.records.misfit(keyed)
        return record if is_full or unique_key(own) else keyed

    def _as_repeat(
        self,
        connection: Connection,
        command: RemotingCommand,
        header: SendMessageRequest,
        records: list[OutgoingRecord],
        key: str | None,
    ) -> Repeat | None:
        """Return what to search for, unless the send counts as new."""
        if not key:
            return None
        earlier = self.recent.get(key)
        evidence = evidence_of(command, header, is_recent=earlier is not None)
        if evidence is None:
            return None
        if evidence is Evidence.SAME_REQUEST:
            # Two equal requests on one connection are two calls, which must not share a record.
            request = connection.remote, key, header.born_timestamp
            if request in self._forwarded_again:
                return None
            self._forwarded_again.put(request, None)
        return Repeat(records, key, evidence, earlier, command.field(CLIENT_FIELD) is not None)

    def _rejection(
        self, command: RemotingCommand, header: SendMessageRequest
    ) -> RemotingCommand | None:
        """The layout decides first, because its rejection makes the sender renew its route."""
        layouts, known = self._layouts, self._node.metadata.topics
        topic = known.get(header.topic)
        layout = UNSET if topic is None else topic.stored_layout
        if layout is not UNSET and (
            rejection := layout_rejection(header, layout, layouts.routes, oneway=command.is_oneway)
        ):
            return rejection
        if error := self._node.refuse_send(header.topic):  # also for delayed and half messages
            return response(error.code, error.remark)
        return retired_rejection(layouts.stored.broker_name, known)


class _Send:
    """One request with its messages."""

    def __init__(
        self,
        node: BrokerNode,
        responses: SendResponses,
        rejection: Callable[[RemotingCommand, SendMessageRequest], RemotingCommand | None],
        connection: Connection,
        command: RemotingCommand,
        header: SendMessageRequest,
        queue_id: int,
        records: list[OutgoingRecord],
    ) -> None:
        self._node = node
        self._responses = responses
        self._rejection = rejection
        self._connection = connection
        self._command = command
        self._header = header
        self._queue_id = queue_id
        self._records = records
        self.size = len(command.body) + len(header.properties or "")
        self._keys = [unique_key(record.properties) for record in records]
        self.sent = Sent(self._keys)
        self.steps: Iterable[None] = ()
        self._drafts: Drafts | None = None

    def extend(
        self, rest: Iterable[list[OutgoingRecord]], recent: RecentSends | None, *, is_repeat: bool
    ) -> Iterator[None]:
        """Draft the further messages of a large batch in steps.

        A repeat keeps them for its search; any other batch adds their keys to `recent`.
        """
        self._drafts = Drafts(self._node.records, self._records)
        for records in rest:
            self._drafts.add(records)
            keys = [unique_key(record.properties) for record in records]
            self._keys += keys
            if is_repeat:
                self._records += records
            elif recent is not None:
                recent.add_keys(self.sent, keys)
            yield

    def append(self) -> None:
        """Append the messages, unless their topic's layout or a retirement forbids it."""
        if rejection := self._rejection(self._command, self._header):
            self._reject(rejection)
            return
        places: list[AppendResult] = []

        def done(result: AppendResult | PeerError) -> None:
            if isinstance(result, PeerError):
                self._reject(response(result.code, result.remark))
            else:
                self._respond(self._queue_id, places or [result], result)

        if self._drafts is None:
            places += self._node.append_all(self._records, done)
        else:
            places += self._node.append_drafts(self._drafts, done)

    def confirm(self, found: Sequence[Stored]) -> None:
        """Respond with the records of an earlier attempt."""
        # The recall handle must name the due time of the stored message, not that of this attempt.
        first = self._records[0] = found[0].message
        queue_id = first.queue_id if first.topic == self._header.topic else self._queue_id
        places = [AppendResult(stored.offset, stored.pos) for stored in found]

        def confirmed(error: PeerError | None) -> None:
            if error is not None:
                places[-1].status = ResponseCode.FLUSH_SLAVE_TIMEOUT
            self._respond(queue_id, places, places[-1])

        self._node.confirming(confirmed)(None)

    def fail(self, error: LedgerMQError) -> None:
        """Respond with an error."""
        self._reject(error_reply(self._command, self._connection.remote, error))

    def _reject(self, error: RemotingCommand) -> None:
        self.sent.settle(())
        self._connection.reply(self._command, error)

    def _respond(self, queue_id: int, places: Sequence[AppendResult], last: AppendResult) -> None:
        if self._command.flag & ONEWAY_FLAG:
            return
        latency_ms = self.sent.settle(offsets := [place.physical_offset for place in places])
        self._node.send_latency.observe(latency_ms)
        ids = self._responses.message_ids(offsets)
        unique = property_value(self._header.properties or "", "UNIQ_KEY")
        context = (self._command.opaque, unique, queue_id)
        handle = self._responses.recall_handle(self._records[0])
        data = self._responses.encode(context, last.status, places[0].queue_offset, ids, handle)
        self._connection.send_bytes(data)
