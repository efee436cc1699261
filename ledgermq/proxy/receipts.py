"""How clients name the messages that they have received, and what they do with them."""

from typing import NamedTuple, Self

from ledgermq.client.consumer.pop_handle import PopHandle
from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.leader_calls import LeaderCalls
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.headers.pop import (
    ChangeInvisibleTimeResponse,
)
from ledgermq.remoting.headers.send import SendBackRequest

from .status import Code, Refusal

# A delay level that sends a message to the dead letters.
_NO_MORE_DELIVERIES = -1


class Receipt(NamedTuple):
    """Identifies a received message for its client.

    Attributes:
        group: the consumer group that has received it.
        topic: the topic to which it was sent.
        handle: by which its broker knows it.
        physical_offset: its place in the broker's log.
    """

    group: str
    topic: str
    handle: PopHandle
    physical_offset: int

    @classmethod
    def parse(cls, group: str, topic: str, text: str) -> Self:
        """Read the text that a client has received.

        Raises:
            Refusal: it is another text.
        """
        handle, _, offset = text.rpartition(" ")
        try:
            return cls(group, topic, PopHandle.parse(handle), int(offset))
        except ValueError:
            reason = f"{text[:100]!r} is no receipt handle of a received message"
            raise Refusal(Code.INVALID_RECEIPT_HANDLE, reason) from None

    def text(self) -> str:
        """Return the text for the client."""
        return f"{self.handle.text()} {self.physical_offset}"

    def check_in_time(self, now_ms: int) -> None:
        """Reject the receipt if its invisible time is over at `now_ms` (ms since 1970)."""
        late_ms = now_ms - self.handle.pop_time - self.handle.invisible_time
        if late_ms >= 0:
            reason = (
                f"the receipt handle expired {late_ms} ms ago, so the message may be delivered"
                " again. Receive with a longer invisible duration, or change it in time"
            )
            raise Refusal(Code.INVALID_RECEIPT_HANDLE, reason)

    @property
    def _queue(self) -> MessageQueue:
        return MessageQueue(self.topic, self.handle.broker_name, self.handle.queue_id)

    async def acknowledge(self, calls: LeaderCalls, timeout_ms: int) -> None:
        """Tell the broker that the message is processed."""
        header = self.handle.ack_request(self.group, self.topic)
        await calls.ask("ack", self._queue, RequestCode.ACK_MESSAGE, header, timeout_ms)

    async def hide(
        self, calls: LeaderCalls, invisible_ms: int, timeout_ms: int, *, failed: bool = True
    ) -> Self:
        """Let the message come again after a time from now; return its new receipt.

        `failed`: that delivery counts as one after a failure.
        """
        header = self.handle.hide_request(self.group, self.topic, invisible_ms, failed=failed)
        code = RequestCode.CHANGE_MESSAGE_INVISIBLETIME
        reply = await calls.ask("change invisible time", self._queue, code, header, timeout_ms)
        changed = ChangeInvisibleTimeResponse.from_ext(reply.ext)
        return self._replace(handle=self.handle.renewed(changed))

    async def bury(self, calls: LeaderCalls, message_id: str, timeout_ms: int) -> None:
        """Move the message to the dead letters of its group."""
        header = SendBackRequest(
            offset=self.physical_offset,
            group=self.group,
            delay_level=_NO_MORE_DELIVERIES,
            origin_msg_id=message_id,
            origin_topic=self.handle.stored_topic(self.group, self.topic),
            max_reconsume_times=0,
        )
        code = RequestCode.CONSUMER_SEND_MSG_BACK
        await calls.ask("send to dead letters", self._queue, code, header, timeout_ms)
        await self.acknowledge(calls, timeout_ms)
