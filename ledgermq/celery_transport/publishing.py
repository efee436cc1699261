"""Buffers the messages of `with producer.batch():`, and sends them concurrently."""

from collections.abc import Callable, Coroutine
from typing import Any

from ledgermq.base.tasks import gather

from .names import Payload

_Send = Callable[[], Coroutine[Any, Any, None]]


class Batch:
    """Messages that are not sent yet."""

    def __init__(self, channel: Any, call: Callable[[_Send], None], max_size: int) -> None:
        self.channel = channel
        self._call = call
        self._max_size = max_size
        self._waiting: list[_Send] = []

    def publish(self, message: Payload, **kwargs: Any) -> None:
        """Add a message; a full batch is sent."""
        self.channel.basic_publish(message, _publish_batch=self, **kwargs)
        if len(self._waiting) >= self._max_size:
            self.flush()

    def add(self, send: _Send) -> None:
        """Add a send that `basic_publish` has deferred."""
        self._waiting.append(send)

    def flush(self) -> None:
        """Send all messages and wait until they are stored."""
        waiting, self._waiting = self._waiting, []

        async def send_all() -> None:
            await gather(*(send() for send in waiting))

        self._call(send_all)

    def discard(self) -> None:
        """Drop the messages."""
        self._waiting.clear()

    close = discard
