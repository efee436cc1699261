"""Pulls: the choice of the node, the request, and the messages of the response."""

from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.client.errors import BrokerRefused, ClientError, NoLeader, RequestFailed
from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.instance import Instance
from ledgermq.client.routing.route_table import TopicRoute
from ledgermq.client.subscription import Subscription
from ledgermq.client.unreadable import guard_body
from ledgermq.remoting import header_json
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, next_opaque
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.frame import EncodedRequest, json_frame
from ledgermq.remoting.headers.pull import SUBSCRIPTION_BIT, PullMessageRequest, PullMessageResponse
from ledgermq.remoting.message import MessageExt, PropertyName, decode_records
from ledgermq.remoting.names import LEADER_ID, RETRY_PREFIX

_COMMIT_BIT, _SUSPEND_BIT = 1, 2
_PULL_CODES = frozenset(
    {
        ResponseCode.SUCCESS,
        ResponseCode.PULL_NOT_FOUND,
        ResponseCode.PULL_RETRY_IMMEDIATELY,
        ResponseCode.PULL_OFFSET_MOVED,
    }
)
_CHANGING_FIELDS = "queueOffset", "commitOffset", "sysFlag"
# How long after the end of its suspension the response to a pull may arrive.
_GRACE_MS = 15_000

type Deserializer[V = Any] = Callable[[bytes], V]


class Pulled[V = Any](NamedTuple):
    """The result of `PullConsumer.read`; a tuple of its attributes.

    Example:
        pulled = await consumer.read(queue, 0)
        while pulled.messages:
            pulled = await consumer.read(queue, pulled.next_offset)

    Attributes:
        messages: the messages that match the subscription, in order.
        next_offset: the offset to pull next.
        moved: the requested offset does not exist, or no longer; continue at `next_offset`.
        suggested_id: the broker id to pull from next.
        min_offset: the oldest offset of the queue.
        max_offset: the offset that the next message will get.
    """

    messages: list[MessageExt[V]]
    next_offset: int
    moved: bool
    suggested_id: int
    min_offset: int
    max_offset: int


class PullReply(msgspec.Struct):
    """The reply to one pull, its messages not decoded yet.

    Attributes:
        header: has the offsets, and the node to pull from next.
        moved: see `Pulled`.
        queue: the pulled queue.
        subscription: filters the messages.
        records: the messages in the broker's storage format; b"" for none.
        replier: see `MessageExt.reply`.
        deserializer: see `MessageExt.value`.
    """

    header: PullMessageResponse
    moved: bool
    queue: MessageQueue
    subscription: Subscription
    records: bytes
    replier: Callable[[MessageExt, bytes | str], Any]
    deserializer: Deserializer | None

    def decode(self) -> list[MessageExt]:
        """Return the matching messages.

        Raises:
            PeerError: a message cannot be decoded.
        """
        try:
            found = decode_records(self.records)
        except PeerError as e:
            where = f"{self.queue} before offset {self.header.next_begin_offset}"
            raise PeerError(e.code, f"a message of {where} cannot be decoded: {e.remark}") from e
        subscription, name, deserializer = (
            self.subscription,
            self.queue.broker_name,
            self.deserializer,
        )
        messages = [m for m in found if subscription.wants(m.tag)] if subscription.tags else found
        for message in messages:
            message.broker_name = name
            message.replier = self.replier
            message.deserializer = deserializer
            if message.unpack_error:
                guard_body(message)
            # Show the original topic of a redelivered message, not the retry topic.
            if message.topic.startswith(RETRY_PREFIX):
                message.topic = message.properties.get(PropertyName.RETRY_TOPIC, message.topic)
        return messages

    def result(self) -> Pulled:
        """Return the matching messages with the offsets; for the error see `decode`."""
        h = self.header
        return Pulled(
            self.decode(),
            h.next_begin_offset,
            self.moved,
            h.suggest_which_broker_id,
            h.min_offset,
            h.max_offset,
        )


class PullTarget(msgspec.Struct):
    """The node to pull from."""

    address: str
    connection: Connection
    is_leader: bool


OnPulled = Callable[[PullReply | ClientError], None]


class Puller:
    """Sends the pulls of one queue; a pull needs no task.

    Args:
        instance: the client.
        group: the consumer group.
        queue: the queue to pull.
        subscription: filters the messages.
        max_messages: the limit of one pull.
        suspend_ms: how long the broker may wait for a message; 0 for an immediate response.
        replier, deserializer: see `PullReply`.

    Attributes:
        broker_id: the preferred node; without it, any node of the broker group serves.
    """

    def __init__(
        self,
        instance: Instance,
        group: str,
        queue: MessageQueue,
        subscription: Subscription,
        max_messages: int,
        suspend_ms: int,
        replier: Callable[[MessageExt, bytes | str], Any],
        deserializer: Deserializer | None,
    ) -> None:
        self.broker_id = LEADER_ID
        self._instance = instance
        self._queue = queue
        self._subscription = subscription
        self._replier = replier
        self._deserializer = deserializer
        self._timeout_ms = suspend_ms + _GRACE_MS
        self._flags = SUBSCRIPTION_BIT | (_SUSPEND_BIT if suspend_ms else 0)
        self._header = _header_format(group, queue, subscription, max_messages, suspend_ms)

    def connected_target(self) -> PullTarget | None:
        """Return the node to pull from, if its route and its connection exist."""
        route = self._instance.routes.cached(self._queue.topic)
        if route is None or route.provisional or (address := self._address(route)) is None:
            return None
        connection = self._instance.transport.peek(address)
        if connection is None:
            return None
        return PullTarget(address, connection, address == route.master(self._queue.broker_name))

    async def connect(self) -> PullTarget:
        """Return the node to pull from; get its route and its connection if necessary.

        Raises:
            NoLeader: the route has no node of the broker group.
            RequestFailed, TopicNotFound, NameServerUnreachable: see each.
        """
        queue = self._queue
        route = await self._instance.routes.get(queue.topic)
        address = self._address(route)
        if address is None:
            detail = f"no node of {queue.broker_name} is registered"
            raise NoLeader(queue.topic, 0, detail, nameserver=self._instance.name_servers.text)
        try:
            connection = await self._instance.connect(address, self._timeout_ms)
        except LedgerMQError as e:
            raise self._failed(address, e) from e
        return PullTarget(address, connection, address == route.master(queue.broker_name))

    def send(
        self,
        target: PullTarget,
        offset: int,
        commit: int | None,
        done: OnPulled,
        *,
        may_wait: bool = True,
    ) -> None:
        """Pull from `offset` on, and call `done` once with the outcome.

        `commit` is the consumer group's offset; only a leader stores it. Without `may_wait`, the
        broker responds at once.
        """
        flags, opaque = self._flags if may_wait else SUBSCRIPTION_BIT, next_opaque()
        if commit is None or not target.is_leader:
            commit = 0
        else:
            flags |= _COMMIT_BIT
        data = json_frame(self._header % (opaque, offset, commit, flags), b"")
        target.connection.call_encoded(
            self._instance.transport.signed(EncodedRequest(opaque, RequestCode.PULL_MESSAGE, data)),
            self._timeout_ms,
            lambda outcome: done(self._read(target.address, outcome)),
            reads_fields=True,
        )

    def _address(self, route: TopicRoute) -> str | None:
        is_suspect, name = self._instance.routes.is_suspect, self._queue.broker_name
        nodes = route.brokers.get(name, {})
        address = nodes.get(self.broker_id)
        if address is None or is_suspect(address):
            return route.address(name, self.broker_id, [*filter(is_suspect, nodes.values())])
        return address

    def _failed(self, address: str, error: Exception) -> RequestFailed:
        self._instance.routes.suspect(address)
        failure = RequestFailed("pull", address, error)
        failure.__cause__ = error
        return failure

    def _read(self, address: str, response: RemotingCommand | Exception) -> PullReply | ClientError:
        if isinstance(response, Exception):
            return self._failed(address, response)
        code = response.code
        if code not in _PULL_CODES:
            return BrokerRefused(address, code, response.remark)
        try:
            header = PullMessageResponse.of(response)
        except PeerError as e:
            return BrokerRefused(address, e.code, f"unreadable reply: {e.remark}")
        return PullReply(
            header,
            code == ResponseCode.PULL_OFFSET_MOVED,
            self._queue,
            self._subscription,
            response.body if code == ResponseCode.SUCCESS else b"",
            self._replier,
            self._deserializer,
        )


def _header_format(
    group: str, queue: MessageQueue, subscription: Subscription, max_messages: int, suspend_ms: int
) -> bytes:
    """Return the JSON header of a pull, with %d for the opaque and for `_CHANGING_FIELDS`."""
    fields = PullMessageRequest(
        consumer_group=group,
        topic=queue.topic,
        queue_id=queue.queue_id,
        queue_offset=0,
        max_msg_nums=max_messages,
        sys_flag=0,
        suspend_timeout_millis=suspend_ms,
        sub_version=subscription.version,
        subscription=subscription.expression,
        expression_type=subscription.kind,
    )
    # They come first, so that no text of the application is searched for the marker.
    changing = dict.fromkeys(_CHANGING_FIELDS, "?")
    command = RemotingCommand(RequestCode.PULL_MESSAGE, changing | fields.to_ext() | changing)
    header = header_json.encode(command).replace(b"%", b"%%")
    return header.replace(b'"opaque":0', b'"opaque":%d', 1).replace(b'"?"', b'"%d"', len(changing))
