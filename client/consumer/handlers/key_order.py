"""Lets one message or batch of each key be processed at a time. No I/O."""

from collections import deque
from collections.abc import Callable, Hashable

from ledgermq.base.logger import get_logger
from ledgermq.remoting.message import MessageExt, PropertyName

from .ready_queue import Delivery

log = get_logger(__name__)

KeyOf = Callable[[MessageExt], Hashable]


def sender_key(message: MessageExt) -> Hashable:
    """Return topic and ordering key; for a message without one, its queue.

    Not `message.key`: it falls back to the search keys, which say nothing about the order.
    """
    key = message.properties.get(PropertyName.SHARDING_KEY)
    return (message.topic, key) if key else _queue(message)


class KeyOrder[D: Delivery]:
    """The messages that wait until an earlier one with the same key is settled.

    Args:
        key_of: returns the key of a message.
    """

    def __init__(self, key_of: KeyOf) -> None:
        self._key_of = key_of
        # Key -> the messages behind the one that is delivered; a key without messages is absent.
        self._waiting: dict[Hashable, deque[D]] = {}
        # id(message) -> key, for delivered and waiting messages.
        self._keys: dict[int, Hashable] = {}
        # Key -> the number of its delivered messages besides one, while a batch has several.
        self._batched: dict[Hashable, int] = {}

    def enter(self, received: D) -> bool:
        """Return whether the message may be delivered; otherwise `leave` returns it later."""
        message = received.message
        if id(message) in self._keys:  # delivered again, in its place
            return True
        key = self._keys[id(message)] = self.key(message)
        if (waiting := self._waiting.get(key)) is None:
            self._waiting[key] = deque()
            return True
        waiting.append(received)
        return False

    def leave(self, received: D) -> D | None:
        """Record that a message is settled; return the next one with its key."""
        key = self._keys.pop(id(received.message), None)
        if key is None or (self._batched and self._leave_batch(key)):
            return None
        waiting = self._waiting[key]
        if waiting:
            return waiting.popleft()
        del self._waiting[key]
        return None

    def take_following(self, received: D, take: Callable[[D], bool]) -> None:
        """Offer the messages that wait for this one to its batch, until `take` returns False."""
        key = self._keys.get(id(received.message))
        waiting = self._waiting.get(key)
        while waiting and waiting[0].is_deliverable() and take(waiting[0]):
            waiting.popleft()
            self._batched[key] = self._batched.get(key, 0) + 1

    def put_back(self, received: D) -> bool:
        """Like `enter`, for the last taken message of a key; it keeps its place."""
        key = self._keys.get(id(received.message))
        if must_wait := self._leave_batch(key):
            self._waiting[key].appendleft(received)
        return not must_wait

    def held_key(self, received: D) -> Hashable:
        """Return the key of a taken message; None if no other message can wait for it."""
        return self._keys.get(id(received.message))

    def _leave_batch(self, key: Hashable) -> bool:
        """Count one delivered message less; return whether the key has others."""
        others = self._batched.pop(key, 0)
        if others > 1:
            self._batched[key] = others - 1
        return others > 0

    def key(self, message: MessageExt) -> Hashable:
        """Return the key of a message; its queue if it has none."""
        try:
            key = self._key_of(message)
            hash(key)
        except Exception as e:  # noqa: BLE001 (the application's function)
            log.warning("order_by failed, %s keeps its queue's order: %r", message.msg_id, e)
            key = None
        return _queue(message) if key is None else key


def _queue(message: MessageExt) -> Hashable:
    return message.topic, message.broker_name, message.queue_id
