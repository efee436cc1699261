"""The pop requests behind a receive call."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec import Struct

from ledgermq.base.clock import mono_ms
from ledgermq.base.logger import get_logger
from ledgermq.base.tasks import start_task
from ledgermq.client.errors import BrokerRefused
from ledgermq.proxy.clients.consumer import Consumer
from ledgermq.proxy.clients.shared import MAX_SHARED_RESPONSE_BYTES
from ledgermq.proxy.clients.watches import withdraw
from ledgermq.proxy.popped import Popped
from ledgermq.proxy.receipts import RELEASE_MS, renew_last
from ledgermq.proxy.status import Code, Rejection
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.headers.pop import PopMessageRequest

from .leader_call import LeaderCall, Outcome

log = get_logger(__name__)

# Clients poll again at once, so an empty response of a broker that holds no more polls is delayed.
_FULL_PAUSE_MS = 500
# A broker ignores the withdrawal of a pop that it is just running, so that is repeated.
_WITHDRAWALS, _WITHDRAWAL_S = 60, 0.05
# Later messages wait for an ordered one, so its release takes effect at once.
_ORDERED_RELEASE_MS: Final = 10
_POP: Final = int(RequestCode.POP_MESSAGE)
_NOTHING = frozenset(
    {ResponseCode.POLLING_TIMEOUT, ResponseCode.POLLING_FULL, ResponseCode.PULL_NOT_FOUND}
)


class Pop(Struct, eq=False):
    """One pop at the leader of a broker group.

    Attributes:
        client: the consumer.
        header: the request.
        broker_name: the broker group.
        done: gets the messages, None or the error, unless the pop is cancelled. It must not raise.
    """

    client: Consumer
    header: PopMessageRequest
    broker_name: str
    done: Callable[[Popped | Exception | None], None]
    _call: LeaderCall | None = None
    _pause: asyncio.TimerHandle | None = None

    def start(self, deadline_ms: int) -> None:
        """Send the request; the deadline is that of all attempts, on the clock of `mono_ms`."""
        client, header = self.client, self.header
        if client.is_closed:
            self._end()
            return
        upstream = client.shared.for_pop(header.topic, is_bulky=client.is_bulky)
        self._call = LeaderCall(
            "receive",
            upstream,
            header.topic,
            self.broker_name,
            _POP,
            header,
            deadline_ms,
            self._on_outcome,
        )
        client.on_close.add(self._end)
        self._call.start()

    def _end(self) -> None:
        # Java's simple consumer leaves its receive open when it shuts down.
        self.cancel()
        self.done(Rejection(Code.MESSAGE_NOT_FOUND, "the consumer has been closed"))

    def cancel(self) -> None:
        """Ask the broker to stop holding the pop, and release the messages that it has taken."""
        call, self._call = self._call, None
        self.client.on_close.discard(self._end)
        if self._pause is not None:
            self._pause.cancel()
        if call is None:
            return
        self.client.shared.cancelled_ms = mono_ms()
        header = self.header
        if sent := call.cancel(self._on_late):
            withdraw(*sent, header.consumer_group, header.topic, header.queue_id)

    async def end_after(self, wait: Callable[[], Awaitable[None]]) -> None:
        """Have the broker respond once `wait` has returned; `done` still gets taken messages."""
        header = self.header
        await wait()
        for _ in range(_WITHDRAWALS):
            sent = self._call.last_attempt() if self._call else None
            if sent:
                withdraw(*sent, header.consumer_group, header.topic, header.queue_id)
            await asyncio.sleep(_WITHDRAWAL_S)
            if not (sent and sent[0].awaits(sent[1])):
                break
        self.cancel()
        self.done(None)

    def _on_late(self, reply: RemotingCommand) -> None:
        if reply.code == ResponseCode.SUCCESS:
            release(self.client, Popped(reply, self.header, self.broker_name))

    def _on_outcome(self, outcome: Outcome) -> None:
        self._call = None  # it refers to this pop
        self.client.on_close.discard(self._end)
        header = self.header
        if isinstance(outcome, RemotingCommand):
            self.client.is_bulky = len(outcome.body) > MAX_SHARED_RESPONSE_BYTES
            if self.client.is_bulky:
                self.client.shared.prepare_bulk(header.topic)
            self.done(Popped(outcome, header, self.broker_name) if outcome.body else None)
        elif not isinstance(outcome, BrokerRefused) or outcome.code not in _NOTHING:
            self.done(outcome)
        elif outcome.code == ResponseCode.POLLING_FULL:
            pause_s = min(header.poll_time, _FULL_PAUSE_MS) / 1000
            self._pause = asyncio.get_running_loop().call_later(pause_s, self.done, None)
        else:
            self.done(None)


async def pop(
    client: Consumer,
    header: PopMessageRequest,
    broker_name: str,
    timeout_ms: int,
    until: Callable[[], Awaitable[None]] | None = None,
) -> Popped | None:
    """Run a `Pop`; cancelling the caller cancels it. For `until`, see `Pop.end_after`."""
    outcomes: asyncio.Queue[Popped | Exception | None] = asyncio.Queue()
    running = Pop(client, header, broker_name, outcomes.put_nowait)
    running.start(mono_ms() + timeout_ms)
    ending = start_task(running.end_after(until)) if until else None
    try:
        outcome = await outcomes.get()
    except asyncio.CancelledError:
        running.cancel()
        if not outcomes.empty() and isinstance(late := outcomes.get_nowait(), Popped):
            release(client, late)
        raise
    finally:
        if ending is not None:
            ending.cancel()
    if isinstance(outcome, Exception):
        raise outcome
    return outcome


def release(client: Consumer, popped: Popped) -> None:
    """Have the messages of a cancelled receive redelivered soon: the client never got them."""
    try:
        receipts = [received.receipt for received in popped.decode()]
    except Rejection as e:
        log.debug("messages of a cancelled receive of %s were not released: %s", client.group, e)
    else:
        delay_ms = _ORDERED_RELEASE_MS if popped.header.order else RELEASE_MS
        client.shared.jobs.start(renew_last(client.calls, receipts, delay_ms))
