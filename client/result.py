"""Queues and send results, with the string format of RocketMQ's tools. No I/O."""

from enum import IntEnum
from typing import NamedTuple, Self

from ledgermq.base.logger import get_logger

from .errors import InvalidArgument, WrongType

log = get_logger(__name__)


class MessageQueue(NamedTuple):
    """One queue of a topic in one broker group; a tuple that sorts by topic, broker name, id.

    Example:
        queue = (await producer.queues("Orders"))[0]
        await producer.send("Orders", "order 1", queue=queue)
    """

    topic: str
    broker_name: str
    queue_id: int

    def __str__(self) -> str:
        return (
            f"MessageQueue [topic={self.topic}, brokerName={self.broker_name},"
            f" queueId={self.queue_id}]"
        )


def check_queue(queue: object) -> None:
    """Check an argument that names a queue.

    Raises:
        InvalidArgument: for example a tuple, or an id below 0.
    """
    if not isinstance(queue, MessageQueue):
        kind = type(queue).__name__
        raise WrongType(f"a queue of type {kind}", "Give a MessageQueue, one of queues(topic)")
    # Brokers take an id below 0 for any queue.
    if not (hasattr(queue.queue_id, "__index__") and 0 <= queue.queue_id < 1 << 31):
        raise InvalidArgument(f"queue_id={queue.queue_id!r}", "Give one of queues(topic)")


class SendStatus(IntEnum):
    """How durably a message was stored; the value is the response code.

    Example:
        if result.status != SendStatus.SEND_OK:
            print("stored on one disk only")
    """

    SEND_OK = 0
    FLUSH_DISK_TIMEOUT = 10
    SLAVE_NOT_AVAILABLE = 11
    FLUSH_SLAVE_TIMEOUT = 12


class SendResult(NamedTuple):
    """The result of a successful send; a tuple of its attributes.

    Example:
        result = await producer.send("Orders", "order 1")
        print(result.msg_id, result.queue.queue_id, result.queue_offset)

    Attributes:
        status: with any value but SEND_OK the message is stored, but less durably.
        msg_id: the id that the client gave the message (UNIQ_KEY).
        offset_msg_id: the broker's id, from its address and the commitlog offset, in hex.
        queue: the queue that stores the message.
        queue_offset: the offset in that queue, from 0.
    """

    status: SendStatus
    msg_id: str
    offset_msg_id: str
    queue: MessageQueue
    queue_offset: int

    def __str__(self) -> str:
        return (
            f"SendResult [sendStatus={self.status.name}, msgId={self.msg_id},"
            f" offsetMsgId={self.offset_msg_id}, messageQueue={self.queue},"
            f" queueOffset={self.queue_offset}]"
        )


class RecallableResult(SendResult):
    """The result of a send with a delay; `Producer.recall` takes such a message back.

    Attributes:
        recall_handle: the broker's name for the message.
        maybe_at: the other broker groups at which a failed attempt may have stored the message.
    """

    recall_handle: str
    maybe_at: tuple[str, ...] = ()

    @classmethod
    def of(cls, result: SendResult, handle: str, maybe_at: tuple[str, ...] = ()) -> Self:
        """Add the handle to a result."""
        found = cls(*result)
        found.recall_handle, found.maybe_at = handle, maybe_at
        return found


class Transaction(SendResult):
    """The stored message of an open transaction, from `TransactionProducer.begin`.

    Example:
        async with producer.begin("Orders", "order 1") as transaction:
            if not await reserve_stock():
                transaction.rollback()

    Attributes:
        is_rolled_back: the end of the block rolls the transaction back.
    """

    is_rolled_back = False
    _has_ended = False

    def rollback(self) -> None:
        """Have the end of the block drop the message, however the block ends."""
        if self._has_ended and not self.is_rolled_back:
            log.warning(
                "rollback() after the block does not drop message %s. Call it inside the block",
                self.msg_id,
            )
        self.is_rolled_back = True
