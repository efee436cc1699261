"""What Kombu calls to declare, bind, purge and delete queues.

A queue is a topic with a consumer group of the same name, which its consumers share:
`task_queue.py`. Exclusive queues, and those that Celery creates for one process, have no topic:
`inbox.py`.
"""

import time
from collections.abc import Callable, Coroutine
from typing import Any, Final, Protocol, override

from kombu.transport import virtual
from kombu.transport.base import to_rabbitmq_queue_arguments
from kombu.utils.functional import LRUCache
from kombu.utils.uuid import uuid

from .inbox import Inbox
from .link import Link
from .names import is_for_results, is_generated
from .priorities import declared_levels
from .target import Options

_MAX_ENDED: Final = 100


class Owner(Protocol):
    """What a channel uses of its `Transport`."""

    options: Options

    @property
    def link(self) -> Link:
        """The link of this process."""

    def notify(self) -> None:
        """Wake the consumer."""


class DeclaringChannel(virtual.Channel):
    """The half of `Channel` that manages queues."""

    supports_fanout = True

    def __init__(self, connection: Owner, **kwargs: Any) -> None:
        super().__init__(connection, **kwargs)
        self._transport = connection
        self._last_link: Link = connection.link
        # Bindings of recent inboxes that were deleted with their consumer, in case it restarts.
        self._ended = LRUCache(_MAX_ENDED)
        # Kombu declares a queue's exchange right before the queue.
        self._follows_fanout = False

    @property
    def _link(self) -> Link:
        """The link of this process; a forked child gets a new one."""
        if not self._last_link.is_own:
            self._last_link = self._transport.link
            self._after_fork()
        return self._last_link

    def _after_fork(self) -> None:
        """In a forked child, register this channel's consumers with the child's new link.

        An example is the consumer of `rpc://` results.
        """
        for queue in self._active_queues:
            self._listen(queue)

    def _call[T](
        self, work: Callable[[], Coroutine[Any, Any, T]], timeout: float | None = None
    ) -> T:
        """Run a publisher's request in the event loop, within the option `send_timeout`."""
        return self._link.call(work, timeout or self._transport.options.send_timeout_s)

    # --- queues -------------------------------------------------------------------------------

    @override
    def exchange_declare(
        self, exchange: str | None = None, type: str = "direct", *args: Any, **kwargs: Any
    ) -> None:
        super().exchange_declare(exchange, type, *args, **kwargs)
        self._follows_fanout = type == "fanout"

    @override
    def prepare_queue_arguments(self, arguments: Any, **options: Any) -> Any:
        """Pass `expires` and `max_priority` on to `queue_declare`."""
        known = {name: options.get(name) for name in ("expires", "max_priority")}
        return to_rabbitmq_queue_arguments(arguments, **known)

    @override
    def queue_declare(self, queue: str | None = None, passive: bool = False, **kwargs: Any) -> Any:
        """Declare a queue. Its length is returned only if `passive`: counting costs requests."""
        queue = queue or f"amq.gen-{uuid()}"
        if not passive:
            self._new_queue(queue, **kwargs)
        elif not self._has_queue(queue):
            super().queue_declare(queue, passive=True)  # raises Kombu's error
        return virtual.base.queue_declare_ok_t(queue, self._size(queue) if passive else 0, 0)

    @override
    def _has_queue(self, queue: str, **_: Any) -> bool:
        link = self._link
        if queue in link.inboxes or queue in link.declared.topics:
            return True
        return self._call(lambda: link.catalog.find(queue)) is not None

    @override
    def _new_queue(
        self,
        queue: str,
        auto_delete: bool = False,
        exclusive: bool = False,
        arguments: dict[str, Any] | None = None,
        **_: Any,
    ) -> None:
        link, options = self._link, self._transport.options
        # As with Redis, each process that consumes such a queue of a fanout exchange gets a copy.
        is_private = exclusive or (auto_delete and (is_generated(queue) or self._follows_fanout))
        self._follows_fanout = False
        self._ended.pop(queue, None)
        if is_private or queue in link.inboxes:
            self._declare_inbox(queue, (arguments or {}).get("x-expires"))
            return
        levels = declared_levels(queue, arguments or {})
        if queue not in link.declared.topics or (levels and queue not in link.declared.prioritized):
            self._call(lambda: link.catalog.declare(queue, options, levels))
        if levels:
            link.declared.prioritized.add(queue)
        link.declared.bindings_of(queue)
        if auto_delete:
            link.declared.auto_delete.add(queue)

    def _declare_inbox(self, queue: str, expires_ms: float | None) -> None:
        link = self._link

        async def create() -> None:
            start = await link.end_of_bus()
            if queue not in link.inboxes:
                link.inboxes[queue] = Inbox(link, queue, start, expires_ms and expires_ms / 1000)
            link.inboxes[queue].owners.add(self._transport)

        if inbox := link.inboxes.get(queue):
            inbox.owners.add(self._transport)
            inbox.used_s = time.monotonic()
        elif queue not in link.declared.topics:
            self._call(create)

    def _queue_bind(self, exchange: str, key: str, pattern: str | None, queue: str) -> None:
        link = self._link
        is_by_name = queue in link.declared.topics and queue not in link.declared.auto_delete
        if is_by_name and exchange == key == queue:
            return  # publishers find the queue without a binding
        link.declared.bindings_of(queue).add(exchange, key, pattern)
        if inbox := link.inboxes.get(queue):
            link.soon(inbox.rebind)
        for user in list(link.users):
            if user.consumes(queue):
                link.call(user.consume)

    @override
    def queue_unbind(
        self, queue: str, exchange: str | None = None, routing_key: str = "", *a: Any, **kw: Any
    ) -> None:
        exchange = exchange or "amq.direct"  # as in `queue_bind`
        super().queue_unbind(queue, exchange, routing_key, *a, **kw)
        self._link.declared.bindings_of(queue).discard(exchange, routing_key)

    @override
    def queue_delete(
        self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: Any
    ) -> None:
        link = self._link
        if inbox := link.inboxes.get(queue):
            if not (if_empty and inbox.messages) and not (if_unused and queue in link.listeners):
                link.end_inbox(queue)
            return
        if self._has_queue(queue):
            if if_unused and link.call(lambda: link.catalog.is_consumed(queue)):
                return
            if if_empty and not link.call(lambda: link.catalog.is_empty(queue)):
                return
            link.call(lambda: link.catalog.delete(queue))
        link.declared.forget(queue)

    @override
    def after_reply_message_received(self, queue: str) -> None:
        """Delete a reply queue, unless it was deleted with its consumer; that saves a lookup."""
        if queue in self._link.inboxes or queue in self._link.declared.topics:
            self.queue_delete(queue)

    @override
    def _size(self, queue: str) -> int:
        link = self._link
        if inbox := link.inboxes.get(queue):
            return len(inbox.messages)
        return link.call(lambda: link.catalog.length(queue))

    @override
    def _purge(self, queue: str) -> int:
        link = self._link
        if inbox := link.inboxes.get(queue):
            count = len(inbox.messages)
            inbox.messages.clear()
            return count
        return link.call(lambda: link.catalog.purge(queue))

    # --- consumers of inboxes -----------------------------------------------------------------

    def _listen(self, queue: str) -> None:
        listeners = self._link.listeners
        listeners[queue] = (*listeners.get(queue, ()), self._transport.notify)

    def _stop_listening(self, queue: str) -> None:
        """Delete an inbox with its last consumer, unless results may still arrive there."""
        link = self._link
        others = list(link.listeners.get(queue, ()))
        if self._transport.notify in others:
            others.remove(self._transport.notify)
        if others:
            link.listeners[queue] = tuple(others)
            return
        link.listeners.pop(queue, None)
        if inbox := link.inboxes.get(queue):
            inbox.used_s = time.monotonic()
            if not is_for_results(queue):
                self._ended[queue] = list(self.state.queue_bindings(queue))
                link.end_inbox(queue)

    def _restore_inbox(self, queue: str) -> None:
        """Redeclare a deleted inbox when its consumer restarts; Kombu does not do that."""
        if (bindings := self._ended.pop(queue, None)) is not None:
            self._declare_inbox(queue, None)
            for binding in bindings:
                self.queue_bind(queue, *binding)
