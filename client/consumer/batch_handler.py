"""A handler that gets several messages in one call."""

from collections.abc import Callable

from ledgermq.client.arguments import Seconds, pause_s, whole_number
from ledgermq.remoting.message import MessageExt

from .handler import check_handler

MAX_SIZE = 10_000
MAX_WAIT_S = 3600


class BatchHandler[M: MessageExt]:
    """Makes `run` and `serve` of any consumer call a function with lists of messages.

    Example:
        sync.Consumer("stock", "Orders").serve(BatchHandler(insert_all, max_size=500, max_wait=0.1))

    If the function returns, all its messages are acknowledged. If it fails, it gets them again in
    smaller batches, and only a message that fails alone uses up a retry. `Retry` and `Reject` can
    name the failed messages instead, and `Pause` waits for the end of an outage. With `ordered`, a
    batch has each key's messages in order, and a key is in one batch at a time. The consumer's
    `concurrency` and `handler_timeout` apply to batches.

    Args:
        function: like any handler, but it gets a list, which is never empty.
        max_size: messages in a batch, up to 10,000.
        max_wait: seconds for which a batch may wait for further messages, up to an hour. With 0,
            it has the messages that are ready.
    """

    def __init__(
        self, function: Callable[[list[M]], object], *, max_size: int = 100, max_wait: Seconds = 0
    ) -> None:
        check_handler(function)
        self.function = function
        self.max_size = whole_number("max_size", max_size, 1, MAX_SIZE)
        self.max_wait = pause_s("max_wait", max_wait, MAX_WAIT_S)

    def __call__(self, message: M) -> object:
        """Call the function with a batch of one message."""
        return self.function([message])
