"""A consumer's requests about one queue: pull, offsets, send back."""

import asyncio
from contextlib import suppress
from typing import Any

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import ConnectionLostError, LedgerMQError, PeerError
from ledgermq.client.errors import BrokerRefused, ClientError, RequestFailed
from ledgermq.client.producer.delivery import Sender
from ledgermq.client.producer.request_reply import send_reply
from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.failure import LeaderChangedError
from ledgermq.client.routing.instance import Instance
from ledgermq.client.routing.leader_calls import LeaderCalls
from ledgermq.client.subscription import Subscription
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.offset import (
    InvokeResetOffsetRequest,
    OffsetResponse,
    QueryConsumerOffsetRequest,
    QueueOffsetRequest,
    SearchOffsetRequest,
    UpdateConsumerOffsetRequest,
)
from ledgermq.remoting.headers.send import SendBackRequest
from ledgermq.remoting.message import MessageExt
from ledgermq.remoting.names import LEADER_ID

from .pulls import Deserializer, OnPulled, Puller, PullReply

# How long a broker may hold a pull without messages.
SUSPEND_MS = 15_000
_REPLY_TIMEOUT_MS = 3000
# Concurrent requests that send a message back.
_MAX_SEND_BACKS = 64


class QueueCalls(LeaderCalls):
    """Sends one group's requests about queues."""

    def __init__(
        self, instance: Instance, group: str, deserializer: Deserializer | None = None
    ) -> None:
        super().__init__(instance)
        self._deserializer = deserializer
        self.group = group
        self._replies = Sender(instance)
        self._send_back_slots = asyncio.Semaphore(_MAX_SEND_BACKS)
        # The callbacks of the waiting calls of `pull`, and their addresses.
        self._pulls: dict[OnPulled, str] = {}

    def close(self) -> None:
        """Fail the replies and the calls of `pull` that are in flight."""
        self._replies.close()
        for done, address in self._pulls.items():
            closed = ConnectionLostError(address, "this client has been closed")
            done(RequestFailed("pull", address, closed))

    # --- offsets ------------------------------------------------------------------------------

    async def committed(
        self,
        queue: MessageQueue,
        timeout_ms: int,
        *,
        or_latest: bool = False,
        or_first: bool = False,
    ) -> int | None:
        """Return the group's committed offset; else None, or see `QueryConsumerOffsetRequest`."""
        header = QueryConsumerOffsetRequest(
            consumer_group=self.group,
            topic=queue.topic,
            queue_id=queue.queue_id,
            # Otherwise brokers return 0 for a queue whose first message is recent.
            set_zero_if_not_found=False,
            or_latest=or_latest or None,
            or_first=or_first or None,
        )
        try:
            reply = await self.ask(
                "query offset", queue, RequestCode.QUERY_CONSUMER_OFFSET, header, timeout_ms
            )
        except BrokerRefused as e:
            if e.code == ResponseCode.QUERY_NOT_FOUND:
                return None
            raise
        return _decode_offset(queue, reply)

    async def commit(self, queue: MessageQueue, offset: int, timeout_ms: int) -> None:
        """Commit the group's offset and wait until the broker has stored it."""
        header = self._commit_header(queue, offset)
        code = RequestCode.UPDATE_CONSUMER_OFFSET
        await self.ask("commit offset", queue, code, header, timeout_ms)

    async def commit_oneway(self, queue: MessageQueue, offset: int) -> bool:
        """Commit the group's offset without a reply; return False if no leader is connected."""
        route = self._instance.routes.cached(queue.topic)
        address = self.find_with_offsets(route, queue.broker_name) if route else None
        if address is not None:
            ext = self._commit_header(queue, offset).to_ext()
            with suppress(LedgerMQError):
                await self._instance.transport.oneway(
                    address, request(RequestCode.UPDATE_CONSUMER_OFFSET, ext)
                )
                return True
        # No other request may need this route soon: a held pull waits at a follower, for example.
        self._instance.routes.refresh_in_background(queue.topic)
        return False

    async def min_offset(self, queue: MessageQueue, timeout_ms: int) -> int:
        """Return the oldest offset of a queue."""
        return await self._queue_offset(queue, RequestCode.GET_MIN_OFFSET, timeout_ms)

    async def max_offset(self, queue: MessageQueue, timeout_ms: int) -> int:
        """Return the offset that the next message of a queue will get."""
        return await self._queue_offset(queue, RequestCode.GET_MAX_OFFSET, timeout_ms)

    async def search_offset(self, queue: MessageQueue, timestamp_ms: int, timeout_ms: int) -> int:
        """Return the first offset stored at `timestamp_ms` (since 1970) or later."""
        header = SearchOffsetRequest(
            topic=queue.topic, queue_id=queue.queue_id, timestamp=timestamp_ms
        )
        code = RequestCode.SEARCH_OFFSET_BY_TIMESTAMP
        reply = await self.ask("search offset", queue, code, header, timeout_ms)
        return _decode_offset(queue, reply)

    async def reset(self, queue: MessageQueue, timestamp_ms: int, timeout_ms: int) -> None:
        """Move the group in all queues of the topic and broker; -1: to their ends."""
        header = InvokeResetOffsetRequest(
            topic=queue.topic, group=self.group, timestamp=timestamp_ms, is_force=True
        )
        code = RequestCode.INVOKE_BROKER_TO_RESET_OFFSET
        await self.ask("reset offsets", queue, code, header, timeout_ms)

    # --- messages -----------------------------------------------------------------------------

    def puller(
        self,
        queue: MessageQueue,
        subscription: Subscription,
        max_messages: int,
        suspend_ms: int = SUSPEND_MS,
    ) -> Puller:
        """Return the sender of a series of pulls; for the arguments see `Puller`."""
        return Puller(
            self._instance,
            self.group,
            queue,
            subscription,
            max_messages,
            suspend_ms,
            self.reply,
            self._deserializer,
        )

    async def pull(
        self,
        queue: MessageQueue,
        offset: int,
        subscription: Subscription,
        *,
        max_messages: int,
        suspend_ms: int = SUSPEND_MS,
        commit: int | None = None,
        broker_id: int = LEADER_ID,
    ) -> PullReply:
        """Pull once, at the new leader if it changes; for the arguments see `Puller`.

        Raises:
            NoLeader: the route has no node of the broker group.
            RequestFailed, BrokerRefused: see each.
        """
        end_ms = mono_ms() + suspend_ms
        while True:
            puller = self.puller(queue, subscription, max_messages, suspend_ms)
            puller.broker_id = broker_id
            try:
                return await self._pull_with(puller, offset, commit)
            except RequestFailed as e:
                if not isinstance(e.__cause__, LeaderChangedError):
                    raise
            suspend_ms = max(end_ms - mono_ms(), 0)

    async def _pull_with(self, puller: Puller, offset: int, commit: int | None) -> PullReply:
        target = await puller.connect()
        future: asyncio.Future[PullReply | ClientError] = asyncio.get_running_loop().create_future()

        def done(outcome: PullReply | ClientError) -> None:
            if not future.done():
                future.set_result(outcome)

        self._pulls[done] = target.address
        try:
            puller.send(target, offset, commit, done)
            outcome = await future
        finally:
            del self._pulls[done]
        if isinstance(outcome, ClientError):
            raise outcome
        return outcome

    def reply(self, message: MessageExt, body: bytes | str) -> Any:
        """Reply to a request message; see `MessageExt.reply`."""
        return self._instance.transport.run(
            lambda: send_reply(self._replies, self.group, message, body, _REPLY_TIMEOUT_MS)
        )

    async def send_back(
        self,
        message: MessageExt,
        max_retries: int,
        timeout_ms: int,
        delay_level: int = 0,
        *,
        failed: bool = True,
        error: str | None = None,
    ) -> None:
        """Ask the broker to store a message again, for any member of the group.

        Args:
            message: the message.
            max_retries: after so many failures it goes to `%DLQ%group`.
            timeout_ms: for all attempts.
            delay_level: how long the broker keeps it; below 0: it goes to `%DLQ%group` at once.
            failed: count this as a failure of the message.
            error: why it failed; the broker stores it with a dead letter.
        """
        header = SendBackRequest(
            offset=message.physical_offset,
            group=self.group,
            delay_level=delay_level,
            origin_msg_id=message.msg_id,
            origin_topic=message.topic,
            max_reconsume_times=max_retries,
            not_a_failure=None if failed else True,
            error=error,
            attempts=message.reconsume_times + 1 if delay_level < 0 else None,
        )
        queue = MessageQueue(message.topic, message.broker_name, message.queue_id)
        code = RequestCode.CONSUMER_SEND_MSG_BACK
        async with self._send_back_slots:
            await self.ask("send back", queue, code, header, timeout_ms)

    # --- internal -----------------------------------------------------------------------------

    def _commit_header(self, queue: MessageQueue, offset: int) -> UpdateConsumerOffsetRequest:
        return UpdateConsumerOffsetRequest(
            consumer_group=self.group,
            topic=queue.topic,
            queue_id=queue.queue_id,
            commit_offset=offset,
            of_consumer=True,
        )

    async def _queue_offset(self, queue: MessageQueue, code: int, timeout_ms: int) -> int:
        header = QueueOffsetRequest(topic=queue.topic, queue_id=queue.queue_id)
        reply = await self.ask("query queue offset", queue, code, header, timeout_ms)
        return _decode_offset(queue, reply)


def _decode_offset(queue: MessageQueue, reply: RemotingCommand) -> int:
    try:
        return OffsetResponse.from_ext(reply.ext).offset
    except PeerError as e:
        where = f"leader of {queue.broker_name}"
        raise BrokerRefused(where, e.code, f"unreadable reply: {e.remark}") from e
