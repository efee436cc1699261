"""The pulled messages that wait for the application, and the idle tasks or threads."""

from collections import deque
from collections.abc import Callable
from contextlib import suppress

from .assignment import Received
from .key_order import KeyOf, KeyOrder

Wake = Callable[[], object]


class ReadyQueue:
    """One queue for all loops and handlers of a consumer; each takes one message at a time.

    Arriving messages wake one waiter, and each woken waiter wakes others while messages remain.
    So fast handlers cause few wake-ups, and slow ones soon all have a message.

    The event loop adds the messages. The threads of a blocking consumer pop `messages` and use the
    waiter methods without a lock: each step is one atomic operation on a deque.

    Args:
        order_by: see `Options`.

    Attributes:
        messages: in the order of delivery; check `Received.is_deliverable` after taking one.
        is_stopped: the consumer is closing and delivers no further message.
        is_ordered: messages with the same key are delivered one after the other.
    """

    def __init__(self, order_by: KeyOf | None) -> None:
        self.messages: deque[Received] = deque()
        self.is_stopped = False
        self.is_ordered = order_by is not None
        self._order = KeyOrder(order_by) if order_by else None
        self._waiters: deque[Wake] = deque()

    def add(self, *arrived: Received) -> None:
        """Queue messages; one that must wait for an earlier one with its key is queued later."""
        self.messages.extend(arrived if self._order is None else filter(self._order.enter, arrived))
        if self.messages:
            self._wake(1)

    def take(self) -> Received | None:
        """Return the next message if one is ready, else None."""
        while self.messages and not self.is_stopped:
            received = self.messages.popleft()
            if received.is_deliverable():
                return received
            self.end_iteration(received)
        return None

    def end_iteration(self, received: Received) -> None:
        """Queue the next message with the same key; this one may be unacknowledged."""
        if self._order is not None and (following := self._order.leave(received)):
            self.messages.append(following)
            self._wake(1)

    def stop(self) -> None:
        """Deliver no further message."""
        self.is_stopped = True
        self.wake_all()

    def add_waiter(self, wake: Wake) -> None:
        """Call `wake` once, when a message may be ready or the consumer ends."""
        self._waiters.append(wake)

    def remove_waiter(self, wake: Wake) -> None:
        """Remove a waiter, whether it was woken or not; wake the next one if messages remain."""
        with suppress(ValueError):
            self._waiters.remove(wake)
        if self.messages:
            self._wake(1)

    def wake_more(self) -> None:
        """Wake two waiters if messages remain, so that n idle tasks need log n loop iterations."""
        if self.messages:
            self._wake(min(len(self.messages), 2))

    def wake_all(self) -> None:
        """Wake all waiters, so that they check the state of the consumer."""
        self._wake(len(self._waiters))

    def _wake(self, count: int) -> None:
        for _ in range(count):
            try:
                wake = self._waiters.popleft()
            except IndexError:
                return
            wake()
