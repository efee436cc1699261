"""Consumer groups whose workers fail, so that each message gets copies until they work again."""

import asyncio
from collections.abc import Coroutine
from random import Random
from typing import TYPE_CHECKING

from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.bodies.pop import BatchAck, BatchAckRequest, BatchFailure, FailuresRequest
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.pop import PopMessageResponse
from ledgermq.remoting.headers.send import SendBackRequest
from ledgermq.remoting.message import MessageExt, decode_records
from ledgermq.remoting.names import RETRY_PREFIX

from .consumer import Consumer, _batch
from .subscriptions import Subscription
from .worker import Worker

if TYPE_CHECKING:
    from .group import Group

RETRIED = Subscription("retrying", "retried")
# No message of these groups becomes a dead letter.
_MAX_RETRIES = 1000


class FailingGroups:
    """The groups of `RETRIED`; a message is consumed once all of them have handled it.

    Attributes:
        failing_share: the share of the deliveries that fail.
        spread: the longest delay of a retry, in seconds.
    """

    def __init__(self, group: Group, rng: Random, pops: list[bool], spread: int) -> None:
        """`pops` says for each consumer group whether it pops or pulls."""
        self.failing_share, self.spread = 1.0, spread
        self._group, self._rng = group, rng
        self._pops = {f"{RETRIED.group}{n}": one for n, one in enumerate(pops)}

    def requests(self) -> list[RemotingCommand]:
        """Return the requests that create the consumer groups."""
        code = RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP
        configs = (
            SubscriptionGroupConfig(group_name=name, retry_max_times=_MAX_RETRIES)
            for name in self._pops
        )
        return [request(code, {}, config.encode()) for config in configs]

    def workers(self) -> list[Coroutine]:
        """Return what each worker runs."""
        found = []
        for name, pops in self._pops.items():
            if pops:
                found.append(_Popper(self._group, self._rng, self, name).run())
            else:
                topics = RETRIED.topic, RETRY_PREFIX + name
                found += (_Puller(self._group, self._rng, self, name, t).run() for t in topics)
        return found

    def handles(self, name: str, message: MessageExt) -> bool:
        """Let a consumer group's worker try a message."""
        sent = self._group.deliveries.received(RETRIED, message.body)
        if self._rng.random() < self.failing_share:
            return False
        sent.handled_by |= {name}
        sent.consumed = sent.handled_by == self._pops.keys()
        return True


class _Popper(Consumer):
    def __init__(self, group: Group, rng: Random, groups: FailingGroups, name: str) -> None:
        super().__init__(group, group.deliveries, rng, RETRIED._replace(group=name))
        self._groups = groups

    async def run(self) -> None:
        while True:
            if (reply := await self._pop(3000)).code:
                await asyncio.sleep(0.1)
                continue
            messages, acks, failures = decode_records(reply.body), [], []
            receipts = self._receipts(messages, PopMessageResponse.of(reply).pop_time)
            delay_ms = self._rng.randint(1000, 1000 * self._groups.spread)
            for message, batch in zip(messages, map(_batch, receipts), strict=True):
                if self._groups.handles(self._subscription.group, message):
                    acks.append(BatchAck(**batch))
                else:
                    failures.append(BatchFailure(**batch, delay_ms=delay_ms, error="down"))
            if acks:
                body = BatchAckRequest(acks=acks).encode()
                await self._client.call(RequestCode.BATCH_ACK_MESSAGE, {}, body)
            if failures:
                body = FailuresRequest(acks=failures).encode()
                await self._client.call(RequestCode.FAIL_MESSAGES, {}, body)


class _Puller(Worker):
    """It sends failed messages back, and tries one again if that is refused, as Java does."""

    def __init__(
        self, group: Group, rng: Random, groups: FailingGroups, name: str, topic: str
    ) -> None:
        super().__init__(group, rng, Subscription(name, topic))
        self._groups, self._rng = groups, rng
        self._subscribed = RETRIED.topic
        if topic != RETRIED.topic:
            self._offsets = [0]

    async def _process(self, message: MessageExt) -> bool:
        if self._groups.handles(self._name, message):
            return True
        header = SendBackRequest(
            offset=message.physical_offset,
            group=self._name,
            delay_level=self._rng.randint(1, 1 + (self._groups.spread > 1)),
            max_reconsume_times=_MAX_RETRIES,
        )
        reply = await self._ask(request(RequestCode.CONSUMER_SEND_MSG_BACK, header.to_ext()))
        return reply.code == ResponseCode.SUCCESS
