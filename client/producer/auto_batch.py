"""Automatic batching: `send_many` puts small messages into few requests."""

from collections.abc import Callable
from functools import partial

from ledgermq.client.errors import BrokerRefused, ClientError
from ledgermq.client.outgoing import COMPRESS_FROM_BYTES, Outgoing, make_batch
from ledgermq.client.result import SendResult
from ledgermq.remoting.codes import RequestCode, ResponseCode

from .delivery import Delivery, Outcome, Sender, Stored
from .send_request import send_request

Settle = Callable[[SendResult | ClientError], None]

# Most messages in one request; larger batches are hardly faster.
MAX_BATCH = 32
# Refusals that may concern the batch only; its messages are then sent one by one.
_BATCH_REFUSALS = (ResponseCode.MESSAGE_ILLEGAL, ResponseCode.REQUEST_CODE_NOT_SUPPORTED)


class AutoBatcher:
    """Sends the messages of one `send_many` call, consecutive small ones in batches.

    All messages of a batch go to one queue. To fill the queues evenly, a batch has at most 1/32 as
    many messages as were sent before it; the first messages are therefore sent one by one.

    Args:
        sender: the producer's sender.
        group: the producer group.
        topic: the topic of all batched messages.
        timeout_ms: for each request, from the time it is written.
    """

    def __init__(self, sender: Sender, group: str, topic: str, timeout_ms: int) -> None:
        self._sender = sender
        self._group = group
        self._topic = topic
        self._timeout_ms = timeout_ms
        self._sent = 0
        self._pending: list[tuple[Outgoing, Settle]] = []
        # Turned off when a broker refuses batches, as brokers before RocketMQ 4.1 do, and those of
        # DLedger groups before 4.8.
        self._batching = True

    def send(self, out: Outgoing, settle: Settle, *, alone: bool = False) -> None:
        """Send a message now, or keep it for a batch.

        Args:
            out: the message.
            settle: called once with the result or error.
            alone: do not put the message into a batch.
        """
        if alone or out.sys_flag or len(out.body) >= COMPRESS_FROM_BYTES:
            if self._pending:
                self.flush()
            self._send_one(out, settle)
            return
        self._pending.append((out, settle))
        if len(self._pending) >= MAX_BATCH or len(self._pending) > self._sent // MAX_BATCH:
            self.flush()

    def flush_if_stalled(self, in_flight: int) -> None:
        """Send the pending messages if no reply is expected whose arrival would let more in.

        Otherwise keep them: many small batches would not fill the queues evenly.

        Args:
            in_flight: messages without an outcome, the pending ones included.
        """
        if in_flight == len(self._pending):
            self.flush()

    def flush(self) -> None:
        """Send the pending messages now."""
        batch, self._pending = self._pending, []
        if len(batch) > 1 and self._batching:
            self._send_batch(batch)
            return
        for out, settle in batch:
            self._send_one(out, settle)

    def _send_one(self, out: Outgoing, settle: Settle) -> None:
        def done(outcome: Outcome) -> None:
            settle(outcome.result(out.msg_id) if isinstance(outcome, Stored) else outcome)

        self._sent += 1
        build = partial(send_request, self._group, out)
        Delivery(
            self._sender, out.topic, build, self._timeout_ms, done, None, out.key, out=out
        ).start()

    def _send_batch(self, batch: list[tuple[Outgoing, Settle]]) -> None:
        def done(outcome: Outcome) -> None:
            if isinstance(outcome, Stored):
                results = outcome.results([out.msg_id for out, _ in batch])
                for (_, settle), result in zip(batch, results, strict=True):
                    settle(result)
            elif _is_batch_refusal(outcome):
                # The broker refuses either batches or one of the messages: send each on its own.
                self._batching = False
                for out, settle in batch:
                    self._send_one(out, settle)
            else:
                for _, settle in batch:
                    settle(outcome)

        self._sent += len(batch)
        combined = make_batch(self._topic, [out for out, _ in batch])
        build = partial(send_request, self._group, combined, code=RequestCode.SEND_BATCH_MESSAGE)
        Delivery(self._sender, self._topic, build, self._timeout_ms, done, key=combined.key).start()


def _is_batch_refusal(outcome: Outcome) -> bool:
    return isinstance(outcome, BrokerRefused) and outcome.code in _BATCH_REFUSALS
