"""The producer of a sender: it sends rows under their own ids, alone or as a batch."""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial

from ledgermq.client.errors import BrokerRefused, ClientError
from ledgermq.client.outgoing import Outgoing, make_batch
from ledgermq.client.producer.delivery import BuildRequest, Delivery, Outcome, QueueOf
from ledgermq.client.producer.producer import Producer
from ledgermq.client.producer.send_request import send_request
from ledgermq.client.result import MessageQueue, SendStatus
from ledgermq.client.routing.route_table import TopicRoute
from ledgermq.remoting.codes import RequestCode


class QueuesChanged(ClientError):
    """The keys of a batch may no longer share a queue."""


class RowProducer(Producer):
    """Its sends raise a `ClientError` unless the broker has confirmed them without reservation."""

    def check(self) -> None:
        """Raise if the producer has failed for good."""
        self._instance.check()

    async def route(self, topic: str) -> TopicRoute:
        """Return the route by which `queue_of` groups messages."""
        return await self._instance.routes.get(topic, self._timeout_ms(None), create=True)

    def queue_of(self, route: TopicRoute) -> Callable[[Outgoing], MessageQueue | None]:
        """Return a function for a message's queue; a single retry would reach the same group."""
        is_group = route.topic in self._sender.message_group_topics
        of_key = route.queue_of_group if is_group else route.queue_of
        return lambda out: of_key(out.key) if out.key else route.queue_of_id(out.msg_id)

    async def send_alone(self, out: Outgoing, queue: MessageQueue | None, *, again: bool) -> None:
        """Send one message; with `again`, the broker first searches for an earlier copy."""
        # The next row of the lane waits for this one.
        await self._compressor.compress(out, self._compress, may_repeat=True)
        build = partial(send_request, self.group, out)
        await self._send(out, build, _new_outcome(), queue=queue, again=again)

    async def send_together(self, outs: Sequence[Outgoing], route: TopicRoute) -> None:
        """Send messages that have one queue in this route, and all or none of which have keys.

        Raises:
            QueuesChanged: the topic has other queues by now.
        """
        first, outcome = outs[0], _new_outcome()
        batch = make_batch(first.topic, outs, key=first.key)
        batch.msg_id = first.msg_id

        def queue_of(current: TopicRoute, key: str) -> MessageQueue | None:
            if current.mark == route.mark:
                return self.queue_of(current)(first)
            if not outcome.done():
                outcome.set_result(QueuesChanged(f"{key!r} may have moved", "", maybe_stored=True))
            return MessageQueue(first.topic, "", 0)  # it has no leader, so nothing is written

        build = partial(send_request, self.group, batch, code=RequestCode.SEND_BATCH_MESSAGE)
        await self._send(batch, build, outcome, queue_of=queue_of)

    async def _send(
        self,
        out: Outgoing,
        build: BuildRequest,
        outcome: asyncio.Future[Outcome],
        *,
        queue: MessageQueue | None = None,
        queue_of: QueueOf | None = None,
        again: bool = False,
    ) -> None:
        def done(result: Outcome) -> None:
            if not outcome.done():
                outcome.set_result(result)

        await self._room.enter(len(out.body))
        delivery = Delivery(
            self._sender, out.topic, build, self._timeout_ms(None), done, queue, out.key, out=out
        )
        try:
            delivery.on_behalf(out.msg_id, None, again=again, queue_of=queue_of)
            delivery.start()
            stored = await outcome
        finally:
            delivery.abandon()
            self._room.leave(len(out.body))
        if isinstance(stored, ClientError):
            raise stored
        if stored.status is not SendStatus.SEND_OK:
            remark = f"{stored.status.name}: the message is stored, but not safely yet"
            raise BrokerRefused(stored.queue.broker_name, stored.status, remark, maybe_stored=True)


def _new_outcome() -> asyncio.Future[Outcome]:
    return asyncio.get_running_loop().create_future()
