"""The simple consumer: `receive` messages, then `ack` each; no queue belongs to one consumer."""

import asyncio
from base64 import b64encode
from collections.abc import Mapping
from functools import partial
from itertools import count
from typing import Self

from ledgermq.base.clock import mono_ms, wall_ms
from ledgermq.base.errors import PeerError
from ledgermq.base.logger import get_logger
from ledgermq.client.arguments import Seconds, to_ms
from ledgermq.client.async_with import enter, leave
from ledgermq.client.connection.encryption import Tls
from ledgermq.client.connection.signing import keys_of
from ledgermq.client.errors import BrokerRefused, InvalidArgument, WrongType
from ledgermq.client.outgoing import check_group
from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.instance import Instance
from ledgermq.client.routing.nameservers import NameServer
from ledgermq.client.routing.route_table import TopicRoute
from ledgermq.client.subscription import Subscription, parse
from ledgermq.remoting.bodies.heartbeat import ConsumerData
from ledgermq.remoting.bodies.pop import BatchAck, BatchAckRequest
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.base import Header
from ledgermq.remoting.headers.pop import ChangeInvisibleTimeResponse, PopMessageRequest
from ledgermq.remoting.message import MessageExt, PropertyName

from .pop_handle import PopHandle, decode_popped
from .queue_calls import QueueCalls
from .start_offset import Start, StartOffsets, consume_from_where

log = get_logger(__name__)

DEFAULT_TIMEOUT_S = 3.0
DEFAULT_INVISIBLE_S = 60.0
MAX_BATCH = 32
_ANY_QUEUE = -1
# A pop waits this long at one broker, and a shorter time if there are several to ask.
_POLL_MS, _SHORT_POLL_MS = 5000, 500
_NOTHING = frozenset(
    {ResponseCode.POLLING_TIMEOUT, ResponseCode.POLLING_FULL, ResponseCode.PULL_NOT_FOUND}
)


class SimpleConsumer:
    """Receives messages as one of any number of consumers of a group.

    Example:
        async with SimpleConsumer("mail", "Orders") as consumer:
            for message in await consumer.receive(invisible=30):
                await consumer.ack(message)

    A received message is invisible to the group for some time. If it is not acknowledged until
    then, it is delivered again with a higher `reconsume_times`, and after 16 times it goes to
    `%DLQ%` and the group's name.

    Args:
        group, topics, nameserver, tls, start, sql, access_key, secret_key: see `Consumer`.
        timeout: seconds for the start and for each acknowledgement.
    """

    def __init__(
        self,
        group: str,
        topics: str | Mapping[str, str],
        nameserver: NameServer = None,
        *,
        tls: Tls = None,
        start: Start = "latest",
        timeout: Seconds = DEFAULT_TIMEOUT_S,
        sql: str | None = None,
        access_key: str | None = None,
        secret_key: str | None = None,
    ) -> None:
        check_group(group)
        self.group = group
        self._timeout_ms = to_ms("timeout", timeout)
        self._start = start
        self._subscriptions = parse(topics, group, wall_ms(), retries=False, sql=sql)
        self._instance = Instance(
            f'SimpleConsumer "{group}"',
            nameserver,
            tls=tls,
            consumer_data=self._consumer_data,
            on_route=self._route_changed,
            keys=keys_of(access_key, secret_key),
        )
        self._calls = QueueCalls(self._instance, group)
        self._start_offsets = StartOffsets(self._calls, start)
        # Queues in which the group has an offset.
        self._begun: set[MessageQueue] = set()
        # The pops in progress; each ends when its timeout is rescheduled.
        self._pops: dict[asyncio.Timeout, MessageQueue] = {}
        self._turns = count()

    def _consumer_data(self) -> ConsumerData:
        return ConsumerData(
            group_name=self.group,
            consume_type="CONSUME_POP",
            message_model="CLUSTERING",
            consume_from_where=consume_from_where(self._start),
            subscription_data_set=[s.to_data() for s in self._subscriptions.values()],
        )

    async def start(self) -> Self:
        """Connect; `async with` calls this.

        Raises:
            NameServerUnreachable: none responded. Missing topics are consumed once they exist.
        """
        if self._instance.running:
            return self  # or messages that came since the first call could be skipped
        await self._instance.start(self._subscriptions, self._timeout_ms)
        async with self._instance.closed_on_error():
            await self._start_offsets.record_end_offsets(self._queues())
        return self

    async def close(self) -> None:
        """Close the connections; messages that are not acknowledged are delivered again."""
        await self._instance.close()

    __aenter__, __aexit__ = enter, leave

    # --- messages -----------------------------------------------------------------------------

    async def receive(
        self,
        max: int = MAX_BATCH,  # noqa: A002 (as in `PullConsumer.poll`)
        *,
        timeout: Seconds = 15.0,
        invisible: Seconds = DEFAULT_INVISIBLE_S,
    ) -> list[MessageExt]:
        """Return up to `max` messages; wait up to `timeout` seconds for the first one.

        While no leader responds, the call may take the consumer's own timeout longer. If the caller
        is cancelled, messages that arrive later are released.

        Args:
            max: 1 to 32.
            timeout: seconds; 0 for an immediate reply.
            invisible: seconds until the messages are delivered again unless they are acknowledged.

        Raises:
            NoLeader, BrokerRefused, RequestFailed: see each.
        """
        self._instance.check()
        if not 0 < max <= MAX_BATCH:
            raise InvalidArgument(f"max={max}", f"Give 1 to {MAX_BATCH}")
        deadline_ms = mono_ms() + to_ms("timeout", timeout, least_ms=0)
        first = next(self._turns)
        for asked in count():
            await self._begin()
            brokers = sorted({q._replace(queue_id=_ANY_QUEUE) for q in self._begun})
            left_ms = deadline_ms - mono_ms()
            if asked >= len(brokers) and left_ms <= 0:
                return []
            if not brokers:
                await asyncio.sleep(min(left_ms, _SHORT_POLL_MS) / 1000)
                continue
            longest_ms = _POLL_MS if len(brokers) == 1 else _SHORT_POLL_MS if asked else 0
            wait_ms = sorted((0, left_ms, longest_ms))[1]
            queue = brokers[(first + asked) % len(brokers)]
            found = await self._pop_while_routed(queue, max, wait_ms, to_ms("invisible", invisible))
            if found:
                return found
        return []

    async def ack(self, *messages: MessageExt) -> None:
        """Acknowledge messages: the group does not get them again.

        An acknowledgement that comes after the invisible time has no effect.

        Raises:
            NoLeader, BrokerRefused, RequestFailed: see each.
        """
        self._instance.check()
        if len(messages) == 1:
            header = _handle(messages[0]).ack_request(self.group, messages[0].topic)
            await self._call("ack", messages[0], RequestCode.ACK_MESSAGE, header)
            return
        by_leader: dict[MessageQueue, dict[PopHandle, int]] = {}
        for message in messages:
            handle = _handle(message)
            pops = by_leader.setdefault(
                MessageQueue(message.topic, message.broker_name, _ANY_QUEUE), {}
            )
            pop = handle._replace(offset=0)
            pops[pop] = pops.get(pop, 0) | 1 << handle.offset - int(handle.start)
        await asyncio.gather(*(self._ack_many(queue, pops) for queue, pops in by_leader.items()))

    async def _ack_many(self, queue: MessageQueue, pops: Mapping[PopHandle, int]) -> None:
        """Acknowledge messages of one broker; bits: their distances to the first of each pop."""
        acks = [
            BatchAck(
                consumer_group=self.group,
                topic=queue.topic,
                retry=pop.retry,
                start_offset=int(pop.start),
                queue_id=pop.queue_id,
                revive_queue_id=pop.revive_queue_id,
                pop_time=pop.pop_time,
                invisible_time=pop.invisible_time,
                bits=b64encode(bits.to_bytes(bits.bit_length() // 8 + 1, "little")).decode(),
            )
            for pop, bits in pops.items()
        ]
        body = BatchAckRequest(broker_name=queue.broker_name, acks=acks).encode()
        code = RequestCode.BATCH_ACK_MESSAGE
        await self._calls.ask("ack", queue, code, Header(), self._timeout_ms, body)

    async def change_invisible(
        self, message: MessageExt, seconds: Seconds, *, failed: bool = True
    ) -> None:
        """Deliver a message again in `seconds` from now, unless it is acknowledged before.

        Args:
            message: a received message.
            seconds: 0 gives it back at once.
            failed: False if it was not processed: its `reconsume_times` stays, and it never becomes
                a dead letter by this. Older brokers count it as a failure.

        Raises:
            BrokerRefused: code 208, its invisible time is over; others: see `receive`.
        """
        self._instance.check()
        handle = _handle(message)
        invisible_ms = to_ms("seconds", seconds, least_ms=0)
        header = handle.hide_request(self.group, message.topic, invisible_ms, failed=failed)
        code = RequestCode.CHANGE_MESSAGE_INVISIBLETIME
        reply = await self._call("change invisible time", message, code, header)
        changed = ChangeInvisibleTimeResponse.from_ext(reply.ext)
        message.properties[PropertyName.POP_CK] = handle.renewed(changed).text()

    # --- internal -----------------------------------------------------------------------------

    def _queues(self) -> set[MessageQueue]:
        routes = map(self._instance.routes.cached, self._subscriptions)
        return {queue for route in routes if route for queue in route.read_queues}

    async def _begin(self) -> None:
        """Set the group's offset to `start` in the queues where it has no offset yet."""
        for queue in self._queues() - self._begun:
            # Brokers start at the earliest message by default.
            if self._start != "earliest":
                committed = await self._calls.committed(queue, self._timeout_ms)
                if committed is None:
                    first = await self._start_offsets.first_offset(queue, self._timeout_ms)
                    await self._calls.commit(queue, first, self._timeout_ms)
            self._begun.add(queue)

    def _route_changed(self, route: TopicRoute) -> None:
        """Stop asking a broker group that has left the route; it may never return."""
        self._begun &= self._queues()
        for pop, queue in self._pops.items():
            is_gone = queue.topic == route.topic and queue.broker_name not in route.brokers
            if is_gone and not pop.expired():
                pop.reschedule(0)

    async def _pop_while_routed(
        self, queue: MessageQueue, max_messages: int, wait_ms: int, invisible_ms: int
    ) -> list[MessageExt]:
        pop = asyncio.timeout(None)
        self._pops[pop] = queue
        try:
            async with pop:
                return await self._pop(queue, max_messages, wait_ms, invisible_ms)
        except TimeoutError:
            if not pop.expired():
                raise
            return []
        finally:
            del self._pops[pop]

    async def _pop(
        self, queue: MessageQueue, max_messages: int, wait_ms: int, invisible_ms: int
    ) -> list[MessageExt]:
        subscription = self._subscriptions[queue.topic]
        header = PopMessageRequest(
            consumer_group=self.group,
            topic=queue.topic,
            queue_id=queue.queue_id,
            max_msg_nums=max_messages,
            invisible_time=invisible_ms,
            poll_time=wait_ms,
            born_time=wall_ms(),
            exp_type=subscription.kind,
            exp=subscription.expression,
        )
        timeout_ms = wait_ms + self._timeout_ms
        on_late = partial(self._return_all, queue, subscription)
        try:
            reply = await self._calls.ask(
                "receive", queue, RequestCode.POP_MESSAGE, header, timeout_ms, on_late=on_late
            )
        except BrokerRefused as e:
            if e.code == ResponseCode.POLLING_FULL:  # the broker has not waited
                await asyncio.sleep(min(wait_ms, _SHORT_POLL_MS) / 1000)
            if e.code in _NOTHING:
                return []
            raise
        return self._decode(queue, subscription, reply)

    def _return_all(
        self,
        queue: MessageQueue,
        subscription: Subscription,
        connection: Connection,
        reply: RemotingCommand,
    ) -> None:
        """Release messages that arrive after a cancellation, or after this consumer was closed."""
        if reply.code != ResponseCode.SUCCESS:
            return
        try:
            found = self._decode(queue, subscription, reply)
        except BrokerRefused as e:  # they come again when their invisible time is over
            log.debug("%s: cannot release late messages: %s", self._instance.transport.name, e)
            return
        for message in found:
            header = _handle(message).hide_request(self.group, message.topic, 0, failed=False)
            code = RequestCode.CHANGE_MESSAGE_INVISIBLETIME
            connection.oneway(request(code, header.to_ext()))

    def _decode(
        self, queue: MessageQueue, subscription: Subscription, reply: RemotingCommand
    ) -> list[MessageExt]:
        try:
            found = decode_popped(reply, queue.broker_name, queue.topic)
        except (PeerError, ValueError, KeyError) as e:
            where = f"leader of {queue.broker_name}"
            raise BrokerRefused(where, ResponseCode.SYSTEM_ERROR, f"unreadable reply: {e}") from e
        for message, handle in found:
            message.properties[PropertyName.POP_CK] = handle.text()
        return [message for message, _ in found if subscription.wants(message.tag)]

    async def _call(
        self, what: str, message: MessageExt, code: int, header: Header
    ) -> RemotingCommand:
        queue = MessageQueue(message.topic, message.broker_name, message.queue_id)
        return await self._calls.ask(what, queue, code, header, self._timeout_ms)


def _handle(message: object) -> PopHandle:
    if not isinstance(message, MessageExt):
        kind = type(message).__name__
        raise WrongType(f"a message of type {kind}", "For a list write ack(*messages)")
    try:
        return PopHandle.parse(message.properties.get(PropertyName.POP_CK, ""))
    except ValueError:
        raise InvalidArgument(
            f"message {message.msg_id} does not come from SimpleConsumer.receive",
            "Only such messages are acknowledged one by one",
        ) from None
