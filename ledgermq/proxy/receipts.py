"""Receipt handles, which identify received messages, and the broker requests that use them."""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple, Self

from ledgermq.base.logger import get_logger
from ledgermq.base.tasks import gather
from ledgermq.client.consumer.pop.pop_handle import PopHandle
from ledgermq.client.consumer.pop.renewal import MAX_IN_FLIGHT, RenewalQueue, Renewals, Schedule
from ledgermq.client.errors import BrokerRefused, ClientError
from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.leader_calls import LeaderCalls
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.headers.pop import (
    IN_ORDER,
    RENEWABLE,
    ChangeInvisibleTimeRequest,
    ChangeInvisibleTimeResponse,
)
from ledgermq.remoting.headers.send import SendBackRequest

from .config import ProxyConfig
from .requests import checked_field
from .status import Code, Rejection

log = get_logger(__name__)

# The delay level that dead-letters a message.
_NO_MORE_DELIVERIES: Final = -1
# A released message is redelivered after this time.
RELEASE_MS: Final = 1000
_TIMEOUT_MS: Final = 3000


class Receipt(NamedTuple):
    """Identifies a received message for its client.

    Attributes:
        group: the consumer group that has received it.
        topic: the topic to which it was sent.
        handle: the broker's pop handle.
        physical_offset: its offset in the broker's log.
    """

    group: str
    topic: str
    handle: PopHandle
    physical_offset: int

    @classmethod
    def parse(cls, group: str, topic: str, text: str) -> Self:
        """Parse a client's receipt handle.

        Raises:
            Rejection: the text is malformed.
        """
        handle, _, offset = checked_field("receipt handle", text).rpartition(" ")
        try:
            return cls(group, topic, PopHandle.parse(handle), int(offset))
        except ValueError:
            reason = f"{text[:100]!r} is not the receipt handle of a received message"
            raise Rejection(Code.INVALID_RECEIPT_HANDLE, reason) from None

    def text(self) -> str:
        """Return the receipt handle for the client."""
        return f"{self.handle.text()} {self.physical_offset}"

    def place(self) -> str:
        """Return the command that shows the message."""
        handle, topic = self.handle, self.handle.stored_topic(self.group, self.topic)
        where = f"-t {topic} -b {handle.broker_name} -i {handle.queue_id} -o {handle.offset}"
        return f"mqadmin queryMsgByOffset {where}"

    @property
    def is_renewable(self) -> bool:
        """Whether its broker keeps the handle valid, and refuses renewals after the settlement."""
        return self.handle.revive_queue_id == RENEWABLE

    @property
    def outlasts_renewals(self) -> bool:
        """Whether another mqproxy can settle the message with this receipt after a renewal."""
        return self.handle.revive_queue_id in (RENEWABLE, IN_ORDER)

    def lateness(self, now_ms: int) -> Rejection | None:
        """Return the error for a receipt whose invisible time is over at `now_ms`, ms since 1970.

        A renewable receipt does not show when that is.
        """
        late_ms = now_ms - self.handle.pop_time - self.handle.invisible_time
        if late_ms >= 0 and not self.is_renewable:
            reason = (
                f"the receipt handle expired {late_ms} ms ago, so the message may be delivered"
                " again. Receive with a longer invisible duration, or change it in time"
            )
            return Rejection(Code.INVALID_RECEIPT_HANDLE, reason)
        return None

    @property
    def queue(self) -> MessageQueue:
        """The queue, under the topic to which the message was sent."""
        return MessageQueue(self.topic, self.handle.broker_name, self.handle.queue_id)

    async def acknowledge(self, calls: LeaderCalls, timeout_ms: int) -> None:
        """Acknowledge the message at its broker."""
        header = self.handle.ack_request(self.group, self.topic)
        await calls.ask("ack", self.queue, RequestCode.ACK_MESSAGE, header, timeout_ms)

    async def change_invisible(
        self, calls: LeaderCalls, invisible_ms: int, timeout_ms: int, *, failed: bool = True
    ) -> Self:
        """Set the message's invisible time, counted from now; return its new receipt.

        `failed`: the redelivery counts as a retry.
        """
        header = self.handle.hide_request(self.group, self.topic, invisible_ms, failed=failed)
        return await self._change(calls, header, timeout_ms)

    async def renew(self, calls: LeaderCalls, invisible_ms: int, *, is_last: bool = False) -> Self:
        """Set the invisible time on behalf of the consumer; `is_last`: it will report nothing."""
        header = self.handle.hide_request(self.group, self.topic, invisible_ms, failed=False)
        header.lmq_renewal = self.is_renewable or None
        header.lmq_last = (self.is_renewable and is_last) or None
        return await self._change(calls, header, _TIMEOUT_MS)

    async def _change(
        self, calls: LeaderCalls, header: ChangeInvisibleTimeRequest, timeout_ms: int
    ) -> Self:
        code = RequestCode.CHANGE_MESSAGE_INVISIBLETIME
        reply = await calls.ask("change invisible time", self.queue, code, header, timeout_ms)
        if header.lmq_renewal:
            return self  # the leader keeps the last request's handle valid
        changed = ChangeInvisibleTimeResponse.from_ext(reply.ext)
        return self._replace(handle=self.handle.renewed(changed))

    async def dead_letter(self, calls: LeaderCalls, message_id: str, timeout_ms: int) -> None:
        """Move the message to the dead-letter topic of its consumer group."""
        header = SendBackRequest(
            offset=self.physical_offset,
            group=self.group,
            delay_level=_NO_MORE_DELIVERIES,
            origin_msg_id=message_id,
            origin_topic=self.handle.stored_topic(self.group, self.topic),
            max_reconsume_times=0,
        )
        code = RequestCode.CONSUMER_SEND_MSG_BACK
        await calls.ask("send to dead letters", self.queue, code, header, timeout_ms)
        await self.acknowledge(calls, timeout_ms)


def longest_renewal_ms(config: ProxyConfig) -> int:
    """Return the invisible time of a message that has been held for long, or at a stop."""
    return min(2 * config.default_invisible_time_mills, config.max_invisible_time_mills)


def new_renewals(
    calls: LeaderCalls,
    config: ProxyConfig,
    queue: RenewalQueue,
    is_alive: Callable[[], bool] = lambda: True,
) -> Renewals[Receipt]:
    """Return the renewals of one push consumer; the keys are the receipt handles that it knows."""
    first_ms, ahead_ms = config.default_invisible_time_mills, config.renew_ahead_time_millis
    steps_ms = (first_ms, first_ms, longest_renewal_ms(config))

    async def give_up(receipt: Receipt) -> None:
        log.warning(
            "a handler of %s has taken longer than renewMaxTimeMillis, so message %s has failed",
            receipt.group,
            receipt.text(),
        )
        await receipt.change_invisible(calls, RELEASE_MS, _TIMEOUT_MS)

    return Renewals(
        lambda receipt, invisible_ms: receipt.renew(calls, invisible_ms),
        Schedule(steps_ms, ahead_ms, min(ahead_ms, first_ms) // 10, config.renew_max_time_millis),
        queue,
        on_error=lambda error: log.info("a message could not be renewed: %s", error),
        # Usually the client has settled it through another mqproxy.
        on_lost=lambda key, reason: log.debug("message %s is no longer renewed: %s", key, reason),
        give_up=give_up,
        is_alive=is_alive,
    )


async def renew_last(
    calls: LeaderCalls, receipts: list[Receipt], invisible_ms: int, *, is_released: bool = True
) -> None:
    """Renew messages for the last time; unless `is_released`, their consumer still handles them.

    After the first request without a response, the rest are left to their invisible time.
    """
    waiting = deque(receipts)

    async def work() -> None:
        try:
            while waiting:
                receipt = waiting.popleft()
                with suppress(BrokerRefused):  # the message is settled, or visible already
                    await receipt.renew(calls, invisible_ms, is_last=is_released)
        except ClientError as e:
            log.debug("%d messages were not renewed: %s", len(waiting) + 1, e)
            waiting.clear()

    await gather(*(work() for _ in range(min(len(waiting), MAX_IN_FLIGHT))))
