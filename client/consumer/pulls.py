"""Encodes pull requests, with their constant fields cached, and decodes the responses."""

from collections.abc import Callable
from functools import lru_cache
from typing import Any, NamedTuple

import msgspec

from ledgermq.client.errors import BrokerRefused
from ledgermq.client.result import MessageQueue
from ledgermq.client.subscription import RETRY_PREFIX, Subscription
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.errors import PeerError
from ledgermq.remoting.header_json import decode_ext
from ledgermq.remoting.headers.pull import PullMessageRequest, PullMessageResponse
from ledgermq.remoting.message import MessageExt, PropertyName, decode_records

_COMMIT_BIT, _SUSPEND_BIT, _SUBSCRIPTION_BIT = 1, 2, 4
_PULL_CODES = frozenset(
    {
        ResponseCode.SUCCESS,
        ResponseCode.PULL_NOT_FOUND,
        ResponseCode.PULL_RETRY_IMMEDIATELY,
        ResponseCode.PULL_OFFSET_MOVED,
    }
)
_CHANGING_FIELDS = b'{"queueOffset":"%d","commitOffset":"%d","sysFlag":"%d",%b'

Deserializer = Callable[[bytes], Any]


class Pulled(NamedTuple):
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

    messages: list[MessageExt]
    next_offset: int
    moved: bool
    suggested_id: int
    min_offset: int
    max_offset: int


class PullReply(msgspec.Struct):
    """The reply to one pull, its messages not decoded yet.

    Attributes:
        pulled: the result without the messages.
        queue: the pulled queue.
        subscription: filters the messages.
        records: the messages in the broker's storage format; b"" for none.
        replier: see `MessageExt.reply`.
        deserializer: see `MessageExt.value`.
    """

    pulled: Pulled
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
            where = f"{self.queue} before offset {self.pulled.next_offset}"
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
            if deserializer is not None:
                message.deserializer = deserializer
            # Show the original topic of a redelivered message, not the retry topic.
            if message.topic.startswith(RETRY_PREFIX):
                message.topic = message.properties.get(PropertyName.RETRY_TOPIC, message.topic)
        return messages


def pull_request(
    group: str,
    queue: MessageQueue,
    subscription: Subscription,
    offset: int,
    max_messages: int,
    suspend_ms: int,
    commit: int | None,
) -> RemotingCommand:
    """Return a pull request; for the arguments see `QueueCalls.pull`."""
    flags = _SUBSCRIPTION_BIT
    flags |= _COMMIT_BIT if commit is not None else 0
    flags |= _SUSPEND_BIT if suspend_ms else 0
    constant = _constant_fields(group, queue, subscription, max_messages, suspend_ms)
    command = request(RequestCode.PULL_MESSAGE)
    command.set_raw_ext(_CHANGING_FIELDS % (offset, commit or 0, flags, constant), decode_ext)
    return command


@lru_cache(maxsize=4096)
def _constant_fields(
    group: str, queue: MessageQueue, subscription: Subscription, max_messages: int, suspend_ms: int
) -> bytes:
    """Return the JSON that follows `_CHANGING_FIELDS`."""
    ext = PullMessageRequest(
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
    ).to_ext()
    del ext["queueOffset"], ext["commitOffset"], ext["sysFlag"]
    return msgspec.json.encode(ext).removeprefix(b"{")


def read_response(address: str, response: RemotingCommand) -> tuple[Pulled, bytes]:
    """Return the result of a pull without its messages, and their records.

    Raises:
        BrokerRefused: the response is an error, or cannot be read.
    """
    code = response.code
    if code not in _PULL_CODES:
        raise BrokerRefused(address, code, response.remark)
    try:
        header = PullMessageResponse.of(response)
    except PeerError as e:
        raise BrokerRefused(address, e.code, f"unreadable reply: {e.remark}") from e
    pulled = Pulled(
        [],
        header.next_begin_offset,
        code == ResponseCode.PULL_OFFSET_MOVED,
        header.suggest_which_broker_id,
        header.min_offset,
        header.max_offset,
    )
    return pulled, response.body if code == ResponseCode.SUCCESS else b""
