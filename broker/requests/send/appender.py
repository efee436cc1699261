"""Appends the messages of a send, unless an earlier attempt has stored them, and responds."""

from collections.abc import Callable, Sequence

from msgspec import UNSET

from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.base.tasks import Tasks
from ledgermq.broker.interfaces import AppendResult, OutgoingRecord
from ledgermq.broker.layout.service import Layouts
from ledgermq.broker.log.node import BrokerNode
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.command import ONEWAY_FLAG, RemotingCommand, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.forwarding import REPEAT_FIELD
from ledgermq.remoting.headers.send import SendMessageRequest
from ledgermq.remoting.request_tasks import error_reply

from .recent_sends import RecentSends, Sent
from .responses import SendResponses
from .rules import layout_rejection, property_value, retired_rejection

# Maximum sends that are compared with stored messages at a time; further ones are stored again.
_MAX_COMPARING = 1000


class SendAppender:
    """Appends sends to a node.

    Attributes:
        recent: recognises sends that repeat an earlier one.
    """

    def __init__(
        self, node: BrokerNode, responses: SendResponses, recent: RecentSends, layouts: Layouts
    ) -> None:
        """`responses` encodes the responses; `layouts` are those of this broker's topics."""
        self._layouts = layouts
        self.recent = recent
        self._node = node
        self._responses = responses
        self._comparing = Tasks()

    def append(
        self,
        connection: Connection,
        command: RemotingCommand,
        header: SendMessageRequest,
        queue_id: int,
        records: list[OutgoingRecord],
    ) -> None:
        """Store the messages of one request, and respond.

        Args:
            connection: the connection of the sender.
            command: the request.
            header: its header.
            queue_id: the queue that the response names.
            records: its messages as they are stored.
        """
        if command.flag & ONEWAY_FLAG:

            def done(result: AppendResult | PeerError) -> None:
                if isinstance(result, PeerError):  # the connection retries or logs it
                    connection.reply(command, response(result.code, result.remark))

            if rejection := self._rejection(command, header):
                connection.reply(command, rejection)
            else:
                self._node.append_all(records, done)
            return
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
        earlier = self.recent.claim(send.sent, marked=command.field(REPEAT_FIELD) is not None)
        if earlier and len(self._comparing) < _MAX_COMPARING:
            work = send.compare(self.recent, earlier)
            self._comparing.start(work)
            return
        send.append()
        if not earlier and not send.sent.is_rejected:
            self.recent.add(send.sent)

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
        keys = [property_value(r.properties.decode(errors="replace"), "UNIQ_KEY") for r in records]
        self.sent = Sent(connection, keys, [record.born_host for record in records])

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

        places += self._node.append_all(self._records, done)

    async def compare(self, recent: RecentSends, earlier: Sequence[Sent]) -> None:
        """Respond with the offsets of the earlier messages if they are the same; else append."""
        try:
            found = await recent.stored(self._records, earlier)
            if not found:
                self.append()
                return
        except LedgerMQError as e:
            self._reject(error_reply(self._command, self._connection.remote, e))
            return
        places = [AppendResult(f.queue_offset, f.physical_offset) for f in found]
        try:
            await self._node.confirm()
        except PeerError:
            places[-1].status = ResponseCode.FLUSH_SLAVE_TIMEOUT
        # The recall handle must name the due time of the stored message, not that of this attempt.
        self._records[0].properties = found[0].properties
        is_delivered = self._records[0].topic == self._header.topic
        self._respond(found[0].queue_id if is_delivered else self._queue_id, places, places[-1])

    def _reject(self, error: RemotingCommand) -> None:
        self.sent.settle(())
        self._connection.reply(self._command, error)

    def _respond(self, queue_id: int, places: Sequence[AppendResult], last: AppendResult) -> None:
        latency_ms = self.sent.settle([place.physical_offset for place in places])
        self._node.send_latency.observe(latency_ms)
        ids = ",".join(self._responses.message_id(place.physical_offset) for place in places)
        unique = property_value(self._header.properties or "", "UNIQ_KEY")
        context = (self._command.opaque, unique, queue_id)
        handle = self._responses.recall_handle(self._records[0])
        data = self._responses.encode(context, last.status, places[0].queue_offset, ids, handle)
        self._connection.send_bytes(data)
