"""Second connections, on which a blocking producer sends in the caller's thread.

Passing a send to the event loop's thread and back costs more than the send. A link accompanies the
event loop's connection to the same broker, which keeps the heartbeats and the broker's requests.
"""

import socket
import threading
from collections.abc import Collection, Generator
from contextlib import suppress
from types import coroutine

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import ConnectionLostError, FrameError, RequestTimeoutError
from ledgermq.base.logger import get_logger
from ledgermq.base.net import keepalive
from ledgermq.base.net.addresses import split_address
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.base.net.tls.errors import why_lost
from ledgermq.remoting.client import UNACKNOWLEDGED_MS
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.frame import CommandDecoder, EncodedRequest

log = get_logger(__name__)

# Links are used after this many sends without a pause of `_IDLE_MS`, so that a producer that sends
# rarely needs no second connection.
BUSY_AFTER_SENDS = 32
# A link that was unused for longer is replaced: a broker or a firewall may have dropped it.
_IDLE_MS = 10_000
# After a failure all sends go through the event loop for this long.
_PAUSE_MS = 10_000
_MAX_CONNECT_MS = 500
# A waiting thread checks its deadline and `abort` at this interval.
_CHECK_S = 0.05
_CHUNK_BYTES = 16 << 10


class BlockingLink:
    """A blocking socket with one request at a time; the event loop watches it as a `Watched`.

    Args:
        address: "host:port" of the broker.
        main: the event loop's connection to it.
        tls: encrypts the link.
        timeout_ms: for each step of opening it.

    Raises:
        OSError: it cannot be opened.
    """

    def __init__(
        self, address: str, main: Connection, tls: ClientTls | None, timeout_ms: int
    ) -> None:
        self.main = main
        self.used_ms = mono_ms()
        self._decoder = CommandDecoder()
        self._asked_ms: int | None = None
        self._aborted_because = ""
        ip, _, port = main.remote.rpartition(":")
        self._socket = socket.create_connection((ip, int(port)), timeout_ms / 1000)
        try:
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            keepalive.enable_keepalive(self._socket, UNACKNOWLEDGED_MS, idle_s=1)
            if tls is not None:
                host, _ = split_address(address) or (ip, 0)
                name = host.partition("%")[0]
                self._socket = tls.context().wrap_socket(self._socket, server_hostname=name)
            self._socket.settimeout(_CHECK_S)
        except BaseException:
            self._socket.close()
            raise

    def call(self, request: EncodedRequest, timeout_ms: int) -> RemotingCommand | Exception:
        """Send a request; return its response, or the error that a `Connection` would report.

        Without a response the link is closed: only then does a leader recognise a repeated send.
        """
        self._asked_ms = mono_ms()
        response = None
        try:
            response = self._exchange(request, self._asked_ms + timeout_ms)
        except (OSError, FrameError) as e:
            return ConnectionLostError(self.main.remote, self._aborted_because or why_lost(e))
        finally:
            self._asked_ms = None
            if response is None:
                self.close()
        return response or RequestTimeoutError(self.main.remote, request.code, timeout_ms)

    def _exchange(self, request: EncodedRequest, deadline_ms: int) -> RemotingCommand | None:
        unsent = memoryview(request.data)
        while not self._aborted_because:
            try:
                if unsent:
                    unsent = unsent[self._socket.send(unsent) :]
                if not unsent and (response := self._receive(request.opaque)) is not None:
                    return response
            except TimeoutError as e:
                if e.errno is not None:  # from the kernel, not from `_CHECK_S`
                    raise
            if mono_ms() >= deadline_ms:
                return None
        raise ConnectionAbortedError

    def _receive(self, opaque: int) -> RemotingCommand | None:
        """Read once; return the response with this opaque if it is complete."""
        data = self._socket.recv(_CHUNK_BYTES)
        if not data:
            raise ConnectionResetError("closed by the other side")
        self.used_ms = mono_ms()
        for command in self._decoder.feed(data):
            if command.opaque == opaque and command.is_response:
                return command
        return None

    def close(self) -> None:
        """Close the socket, also if a forked process has a copy of it."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()

    @property
    def is_usable(self) -> bool:
        """Whether the link and the connection that it accompanies are open and in recent use."""
        is_closed = self._aborted_because or self.main.closed or self._socket.fileno() < 0
        return not is_closed and mono_ms() - self.used_ms < _IDLE_MS

    # --- for the event loop -------------------------------------------------------------------

    @property
    def has_calls(self) -> bool:
        """Whether a request waits for its response."""
        return self._asked_ms is not None

    @property
    def last_activity_ms(self) -> int:
        """When the broker last sent something; a busy one responds to heartbeats on `main`."""
        return max(self.used_ms, self.main.last_activity_ms)

    def oldest_call_ms(self, _except_codes: Collection[int] = (), /) -> int | None:
        """Return when the waiting request was sent; None if none waits."""
        return self._asked_ms

    def unacknowledged_ms(self) -> int | None:
        """Return the result of `keepalive.unacknowledged_ms` for this link."""
        return keepalive.unacknowledged_ms(self._socket)

    def abort(self, reason: str) -> None:
        """Make the waiting thread close the link."""
        self._aborted_because = reason


class BlockingLinks:
    """The links of one client. One thread at a time borrows them; others use the event loop.

    Attributes:
        is_enabled: whether threads may borrow the links.
        by_address: the links; only the borrowing thread changes it.
    """

    def __init__(self, tls: ClientTls | None) -> None:
        # With optional TLS, only the event loop finds out whether a broker has it. The sockets of
        # gevent and eventlet belong to one thread of the system.
        self.is_enabled = (tls is None or tls.is_required) and socket.socket.__module__ == "socket"
        self.by_address: dict[str, BlockingLink] = {}
        self.tls = tls
        self._lock = threading.Lock()
        self._borrower: int | None = None
        self._sends = 0
        self._last_send_ms = self._paused_until_ms = 0

    def borrow(self) -> bool:
        """Count a send; return whether it may use the links. If so, call `give_back` after it."""
        now_ms = mono_ms()
        self._sends = self._sends + 1 if now_ms - self._last_send_ms < _IDLE_MS else 1
        self._last_send_ms = now_ms
        is_busy = self._sends > BUSY_AFTER_SENDS and now_ms >= self._paused_until_ms
        if not (is_busy and self.is_enabled and self._lock.acquire(blocking=False)):
            return False
        self._borrower = threading.get_ident()
        return True

    def give_back(self) -> None:
        """Let other threads borrow the links."""
        self._borrower = None
        self._lock.release()
        if not self.is_enabled:
            self._close_if_free()

    def is_borrowed_here(self) -> bool:
        """Whether the calling thread has borrowed the links."""
        return self._borrower is not None and self._borrower == threading.get_ident()

    def get(self, address: str, main: Connection, timeout_ms: int) -> BlockingLink | None:
        """Return the link that accompanies `main`; None if it cannot be opened in time."""
        link = self.by_address.get(address)
        if link is not None and link.is_usable:
            return link
        for known, old in list(self.by_address.items()):
            if not old.is_usable:
                self.by_address.pop(known).close()
        try:
            link = BlockingLink(address, main, self.tls, min(timeout_ms, _MAX_CONNECT_MS))
        except OSError as e:
            log.debug("no second connection to %s, the event loop sends: %s", address, e)
            self.pause()
            return None
        self.by_address[address] = link
        return link

    def pause(self) -> None:
        """Leave all sends to the event loop for a while, because a link has failed."""
        self._paused_until_ms = mono_ms() + _PAUSE_MS

    @coroutine
    def continue_in_loop(self) -> Generator[None]:
        """Suspend the coroutine that the borrowing thread runs; the event loop runs the rest."""
        self._sends = 0
        yield

    def close(self) -> None:
        """End the waiting request, close the links, and open no further ones."""
        self.is_enabled = False
        for link in self.by_address.copy().values():
            link.abort("this client has been closed")
        self._close_if_free()

    def _close_if_free(self) -> None:
        if self._lock.acquire(blocking=False):
            while self.by_address:
                self.by_address.popitem()[1].close()
            self._lock.release()
