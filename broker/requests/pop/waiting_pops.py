"""Holds pops and notification requests that found no message, until one arrives for their group.

If several requests of a group wait for the same queue, each new message wakes only one of them.
Messages that arrive together wake no more pops than they fill: the others would find nothing.
"""

from typing import Final

from ledgermq.broker.delivery.invisible import GroupQueue
from ledgermq.broker.interfaces import Arrivals
from ledgermq.broker.requests.pull.long_polling import HeldPull, LongPolling, Rejection
from ledgermq.broker.state.topics import is_retry, pop_retry_topic

ANY_QUEUE: Final = -1


class WaitingPops:
    """The held pops, by group, topic and queue.

    Attributes:
        names: topic or retry topic -> keys in `_polling` of the pops that its messages may wake.
    """

    def __init__(self) -> None:
        self._polling = LongPolling()
        self.names: dict[str, dict[tuple[str, int], None]] = {}

    def hold(self, group: str, topic: str, queue_id: int, pop: HeldPull) -> bool:
        """Hold a pop; False: too many are held."""
        name = f"{topic}@{group}"
        if not self._polling.hold(name, queue_id, pop):
            return False
        for source in (topic, pop_retry_topic(group, topic)):
            self.names.setdefault(source, {})[name, queue_id] = None
        return True

    def count(self, group: str, topic: str, queue_id: int) -> int:
        """Number of pops that are held under these names."""
        return self._polling.count(f"{topic}@{group}", queue_id)

    def arrived(self, arrivals: Arrivals | None) -> None:
        """Wake pops for new messages; None: wake all."""
        if arrivals is None:
            self._polling.arrived(None)
            return
        # How many further messages the pop that was woken last under a key takes.
        room: dict[tuple[str, int], int] = {}
        for (topic, queue_id), codes in arrivals.items() if self.names else ():
            names = self.names.get(topic)
            if names is None:
                continue
            # Pops take all messages of the retry topic, whatever their filter.
            accepts_all = is_retry(topic)
            for key in list(names):
                if not accepts_all and key[1] not in (ANY_QUEUE, queue_id):
                    continue
                if 0 < len(codes) <= room.get(key, 0):
                    room[key] -= len(codes)
                else:
                    room[key] = self._wake(topic, *key, [] if accepts_all else codes) - len(codes)

    def _wake(self, topic: str, name: str, queue_id: int, codes: list[int]) -> int:
        """Wake a pop; return how many messages it takes."""
        woken = self._polling.wake_one(name, queue_id, codes)
        if not self._polling.count(name, queue_id):
            names = self.names[topic]
            del names[name, queue_id]
            if not names:
                del self.names[topic]
        return woken.takes if woken else 0

    def wake_next(self, group: str, topic: str, queue_id: int) -> None:
        """Wake the next held pop of a group, because an earlier pop has left messages behind."""
        self._polling.wake_one(f"{topic}@{group}", queue_id, [])

    def wake_topic(self, topic: str) -> None:
        """Wake all pops of a topic."""
        for name in {name for name, _ in self.names.get(topic, ())}:
            self._polling.wake_topic(name)

    def lease_ended(self, queue: GroupQueue) -> None:
        """Wake a held pop, because the ordered lease of a queue has ended."""
        if is_retry(queue.topic):
            # Pops of every queue of the topic wait for the messages of its retry topic.
            self.arrived({queue[1:]: []})
            return
        for queue_id in (queue.queue_id, ANY_QUEUE):
            self.wake_next(queue.group, queue.topic, queue_id)

    def reject(self, rejection: Rejection) -> None:
        """See `LongPolling.reject`."""
        self._polling.reject(rejection)

    def wake_all(self) -> None:
        """Wake all pops, because the node stops, or its role changed."""
        self._polling.wake_all()

    def close(self) -> None:
        """Respond to all pops and stop."""
        self._polling.close()
