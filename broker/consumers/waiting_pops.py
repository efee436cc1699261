"""Holds pops and notification requests that found no message, until one arrives for their group.

If several requests of a group wait for the same queue, each new message wakes only one of them.
Messages that the group has taken by then wake none, nor do those behind a lease: it would find
nothing.
"""

from collections.abc import Callable, Container, Iterable, Iterator
from typing import Final

from ledgermq.broker.interfaces import Arrivals
from ledgermq.broker.state.offset_keys import GroupQueue
from ledgermq.broker.state.topics import is_retry, pop_retry_topic

from .long_polling import SWEEP_MS, Held, LongPolling, Rejection

ANY_QUEUE: Final = -1


class WaitingPops:
    """The held pops, by group, topic and queue.

    Attributes:
        names: for each topic or retry topic, the held pops that a new message in it may wake. The
            inner dictionary maps the key of such pops in `_polling` to their consumer group.
    """

    def __init__(self, has_unread: Callable[[GroupQueue], bool], sweep_ms: int = SWEEP_MS) -> None:
        """`has_unread` returns whether a group's request may find messages in a queue."""
        self._has_unread = has_unread
        self._polling = LongPolling(sweep_ms)
        self.names: dict[str, dict[tuple[str, int], str]] = {}

    def hold(self, group: str, topic: str, queue_id: int, pop: Held) -> bool:
        """Hold a pop; False: too many are held."""
        name = f"{topic}@{group}"
        is_known = queue_id in self._polling.held.get(name, ())
        if not self._polling.hold(name, queue_id, pop):
            return False
        for source in () if is_known else (topic, pop_retry_topic(group, topic)):
            self.names.setdefault(source, {})[name, queue_id] = group
        return True

    def held_for(self, topic: str, queue_ids: Container[int]) -> Iterator[Iterable[Held]]:
        """Yield the pops that wait for these queues: those of one group and key together."""
        for name, queue_id in () if is_retry(topic) else list(self.names.get(topic, ())):
            if queue_id == ANY_QUEUE or queue_id in queue_ids:
                yield self._polling.held.get(name, {}).get(queue_id, ())

    def remove(self, pop: Held) -> None:
        """Stop holding a pop, without waking it."""
        self._polling.remove(pop)

    def count(self, group: str, topic: str, queue_id: int) -> int:
        """Number of pops that are held under these names."""
        return self._polling.count(f"{topic}@{group}", queue_id)

    def held(self, group: str, topic: str, queue_id: int) -> Iterable[Held]:
        """The pops that are held under these names."""
        return self._polling.held.get(f"{topic}@{group}", {}).get(queue_id, ())

    def arrived(self, arrivals: Arrivals | None) -> None:
        """Wake pops for new messages; None: wake all."""
        if arrivals is None:
            self._polling.arrived(None)
            return
        for (topic, queue_id), codes in arrivals.items() if self.names else ():
            names = self.names.get(topic)
            if names is None:
                continue
            # Pops take all messages of the retry topic, whatever their filter.
            accepts_all = is_retry(topic)
            for key, group in list(names.items()):
                if not accepts_all and key[1] not in (ANY_QUEUE, queue_id):
                    continue
                if accepts_all or self._has_unread(GroupQueue(group, topic, queue_id)):
                    self._polling.wake_one(*key, [] if accepts_all else codes)
                if not self._polling.count(*key):
                    names.pop(key, None)
            if not names:
                self.names.pop(topic, None)

    def wake_next(self, group: str, topic: str, queue_id: int) -> None:
        """Wake the next held pop of a group, because an earlier pop has left messages behind."""
        self._polling.wake_one(f"{topic}@{group}", queue_id, [])

    def wake_group(self, group: str, topic: str) -> None:
        """Wake all pops of a group in a topic."""
        self._polling.wake_topic(f"{topic}@{group}")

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
