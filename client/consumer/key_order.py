"""Lets one message of each key be processed at a time. No I/O."""

from collections import deque
from collections.abc import Callable, Hashable

from ledgermq.base.logger import get_logger
from ledgermq.remoting.message import MessageExt, PropertyName

from .assignment import Received

log = get_logger(__name__)

KeyOf = Callable[[MessageExt], Hashable]


def sender_key(message: MessageExt) -> Hashable:
    """Return topic and ordering key; for a message without one, its queue.

    Not `message.key`: it falls back to the search keys, which say nothing about the order.
    """
    key = message.properties.get(PropertyName.SHARDING_KEY)
    return (message.topic, key) if key else _queue(message)


class KeyOrder:
    """The messages that wait until an earlier one with the same key is settled.

    Args:
        key_of: returns the key of a message.
    """

    def __init__(self, key_of: KeyOf) -> None:
        self._key_of = key_of
        # Key -> the messages behind the one that is delivered; a key without messages is absent.
        self._waiting: dict[Hashable, deque[Received]] = {}
        # id(message) -> key, for delivered and waiting messages.
        self._keys: dict[int, Hashable] = {}

    def enter(self, received: Received) -> bool:
        """Return whether the message may be delivered; otherwise `leave` returns it later."""
        message = received.message
        if id(message) in self._keys:  # delivered again, in its place
            return True
        key = self._keys[id(message)] = self._key(message)
        if (waiting := self._waiting.get(key)) is None:
            self._waiting[key] = deque()
            return True
        waiting.append(received)
        return False

    def leave(self, received: Received) -> Received | None:
        """Record that a message is settled; return the next one with its key."""
        key = self._keys.pop(id(received.message), None)
        if key is None:
            return None
        waiting = self._waiting[key]
        if waiting:
            return waiting.popleft()
        del self._waiting[key]
        return None

    def _key(self, message: MessageExt) -> Hashable:
        try:
            key = self._key_of(message)
            hash(key)
        except Exception as e:  # noqa: BLE001 (the application's function)
            log.warning("order_by failed, %s keeps its queue's order: %r", message.msg_id, e)
            key = None
        return _queue(message) if key is None else key


def _queue(message: MessageExt) -> Hashable:
    return message.topic, message.broker_name, message.queue_id
