"""Kombu's connection interface; delivers messages to the program's own thread or event loop."""

import os
import socket
import time
from contextlib import suppress
from typing import Any, Final, override

from kombu.transport import virtual

from ledgermq import __version__
from ledgermq.client import errors

from .channel import Channel as OwnChannel
from .link import Link, links
from .link_thread import new_event
from .names import is_for_results
from .target import DEFAULT_PORT, SCHEMES, Options, Target

# Maximum deliveries before the worker polls its other sockets.
_MAX_DELIVERIES: Final = 100


class Transport(virtual.Transport):
    """A Kombu connection; the connections of a process share a `Link`.

    Attributes:
        options: the transport options of this connection.
    """

    Channel = OwnChannel
    default_port = DEFAULT_PORT
    driver_type = driver_name = SCHEMES[0]
    connection_errors = (
        *virtual.Transport.connection_errors,
        errors.AdminError,
        errors.BrokerRefused,
        errors.ClientClosed,
        errors.NameServerUnreachable,
        errors.NoLeader,
        errors.RequestFailed,
        errors.SendTimeout,
    )
    channel_errors = (
        *virtual.Transport.channel_errors,
        errors.InvalidArgument,
        errors.TopicNotFound,
    )
    implements = virtual.Transport.implements.extend(
        asynchronous=True,
        batch_publish=True,
        exchange_type=frozenset(["direct", "topic", "fanout"]),
    )

    def __init__(self, client: Any, **kwargs: Any) -> None:
        super().__init__(client, **kwargs)
        self.options = Options()
        self._link: Link | None = None
        self._has_arrived = new_event()
        # The loop's thread writes a byte, the event loop of a worker reads it.
        self._ends: tuple[socket.socket, socket.socket] | None = None
        self._hub: Any = None
        self._hub_pid = 0

    @property
    def default_connection_params(self) -> dict[str, int]:
        """Kombu would add the host "localhost", which hides that a URL has none."""
        return {"port": DEFAULT_PORT}

    @override
    def driver_version(self) -> str:
        return __version__

    @property
    def link(self) -> Link:
        """The link of this process. A forked child inherits the transport but gets a new link."""
        if self._link is None or not self._link.is_own:
            self._has_arrived = new_event()
            self._link = links.get(self._target)
        return self._link

    @override
    def establish_connection(self) -> Any:
        self.options = Options.of(self.client.transport_options or {})
        self._target, self._link = Target.of(self.client), None
        link = self.link
        self.state = link.declared.state
        link.call(link.connect, self.options.send_timeout_s)
        return super().establish_connection()

    @override
    def close_connection(self, connection: Any) -> None:
        super().close_connection(connection)
        hub, self._hub = self._hub, None
        ends, self._ends = self._ends, None
        if ends is not None:
            if self._hub_pid == os.getpid():  # a forked child shares its parent's epoll object
                hub.remove(ends[0])
            for end in ends:
                end.close()
        if self._link is not None and self._link.is_own:
            for queue, inbox in list(self._link.inboxes.items()):
                inbox.owners.discard(self)
                if not (inbox.owners or queue in self._link.listeners or is_for_results(queue)):
                    self._link.end_inbox(queue)

    # --- deliveries ---------------------------------------------------------------------------

    def notify(self) -> None:
        """Wake the consumer, because a message may be ready; thread-safe."""
        self._has_arrived.set()
        if ends := self._ends:
            with suppress(OSError):  # full, or closed a moment ago
                ends[1].send(b"x")

    @override
    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        ends = socket.socketpair()
        for end in ends:
            end.setblocking(False)
        self._hub, self._hub_pid, self._ends = loop, os.getpid(), ends
        loop.add_reader(ends[0], self._on_readable, ends[0])
        self.notify()

    def _on_readable(self, end: socket.socket) -> None:
        with suppress(BlockingIOError):
            end.recv(4096)
        for _ in range(_MAX_DELIVERIES):
            if not self._deliver_next():
                return
        self.notify()

    @override
    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        """Deliver one message.

        Raises:
            TimeoutError: no message arrived in time.
        """
        end_s = None if timeout is None else time.monotonic() + timeout
        while not self._deliver_next():
            left_s = None if end_s is None else end_s - time.monotonic()
            if (left_s is not None and left_s <= 0) or not self._has_arrived.wait(left_s):
                raise TimeoutError
            self._has_arrived.clear()

    def _deliver_next(self) -> bool:
        for channel in list(self.channels):
            if found := channel.next_message():
                queue, payload = found
                self._deliver(payload, queue)
                return True
        return False
