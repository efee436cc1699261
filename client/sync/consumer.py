"""The blocking push consumer."""

import functools
import sys
from types import TracebackType
from typing import Any

from ledgermq.client.consumer import push_consumer
from ledgermq.client.consumer.handlers.loop_exit import Outcome
from ledgermq.client.stats import ConsumerStats

from .blocking import blocking, constructor_of
from .handler_client import HandlerClient
from .message_loop import MessageLoop


class Consumer[V = Any](HandlerClient[push_consumer.Consumer[V], V]):
    """The blocking twin of `ledgermq.Consumer`, with the same arguments.

    Example:
        with sync.Consumer("stock", "Orders") as consumer:
            for message in consumer:
                print(message.body)

    Several threads may iterate over one consumer; `run` calls a function in threads of its own.
    """

    @constructor_of(push_consumer.Consumer[V])
    def __init__(self, client: push_consumer.Consumer[V]) -> None:
        super().__init__(client, f'sync.Consumer "{client.group}"')

    seek = blocking(push_consumer.Consumer.seek)

    @property
    def stats(self) -> ConsumerStats:
        """What the consumer has done since its start; a copy."""
        self._handoff.flush()
        return self._client.stats

    def __iter__(self) -> MessageLoop[V]:
        return MessageLoop(self._handoff, sys._getframe(1).f_code)

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if exc is None or isinstance(exc, Exception):
            end_loop = self._client._work.end_loop
            self._handoff.settle_own(functools.partial(end_loop, outcome=Outcome.UNKNOWN))
        super().__exit__(exc_type, exc, traceback)

    def close(self) -> None:
        """Close the client; a message that this thread processes comes again."""
        self._handoff.settle_own(self._client._work.release)
        super().close()
