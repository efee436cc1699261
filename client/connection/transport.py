"""One client's use of connections, bound to one process and one event loop."""

import asyncio
import os
from collections.abc import Callable, Collection, Coroutine
from typing import Any

from ledgermq.base.errors import ConnectError
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.client.errors import ClientClosed, ForkedClient, WrongLoop
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.client import CONNECT_TIMEOUT_MS
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection, OnLate
from ledgermq.remoting.frame import EncodedRequest
from ledgermq.remoting.registry import ProcessorRegistry

from .blocking_links import BlockingLinks
from .shared_connections import Group, SharedConnections, Watched
from .thread_call import ThreadCall

# On close, the time to write out one-way messages that are still buffered.
_FLUSH_MS = 1000


class Transport:
    """The connections, with checks against use in a wrong process or event loop.

    Args:
        name: the client's name in errors, for example `Producer "pg"`.
        registry, on_lost, keys, tls, groups, on_silent: see `SharedConnections`.

    Attributes:
        keys, tls: the same; encoded requests need the keys.
        links: for the sends of a blocking producer.
    """

    def __init__(
        self,
        name: str,
        registry: ProcessorRegistry | None = None,
        on_lost: Callable[[str], None] = lambda _address: None,
        keys: Credentials | None = None,
        *,
        tls: ClientTls | None = None,
        groups: Callable[[], Collection[Group]] | None = tuple,
        on_silent: Callable[[str], None] = lambda _address: None,
    ) -> None:
        self.name = name
        self.keys, self.tls = keys, tls
        self.links = BlockingLinks(tls)
        self._client = SharedConnections(
            registry, groups=groups, on_lost=on_lost, on_silent=on_silent, keys=keys, tls=tls
        )
        self._loop: asyncio.AbstractEventLoop | None = None
        self._pid = 0
        self._closed = False

    def use_tls(self, tls: ClientTls | None) -> None:
        """Replace the TLS context, before the first connection."""
        self.tls = self.links.tls = self._client.tls = tls

    def open(self) -> None:
        """Bind the client to this process and to the running event loop.

        Raises:
            ClientClosed: a closed client cannot be opened again.
        """
        if self._closed:
            raise ClientClosed(f"{self.name} is closed", "Create a new one; it cannot be reopened")
        self._loop = asyncio.get_running_loop()
        self._pid = os.getpid()

    def check(self) -> None:
        """Raise if a call from here would hang or share sockets with another process.

        Raises:
            ClientClosed, ForkedClient, WrongLoop: see each.
        """
        loop = self._usable_loop()
        if not self.links.is_borrowed_here() and asyncio.get_running_loop() is not loop:
            state = ", which is closed" if loop.is_closed() else ""
            raise WrongLoop(
                f"{self.name} was started in another event loop{state}",
                "Use it inside the asyncio.run() that started it, or use ledgermq.sync",
            )

    def _usable_loop(self) -> asyncio.AbstractEventLoop:
        """Return the client's event loop, if it is open and belongs to this process."""
        if self._closed:
            raise ClientClosed(f"{self.name} is closed", "Create a new one and keep it open")
        if self._loop is None:
            raise ClientClosed(
                f"{self.name} was not started", "Use `async with …:`, or await start() first"
            )
        if self._pid != os.getpid():
            raise ForkedClient(
                f"{self.name} was started in process {self._pid}, this is its fork {os.getpid()}",
                "Start a new one in the child process, after the fork",
            )
        return self._loop

    @property
    def closed(self) -> bool:
        """True once `close` was called."""
        return self._closed

    def peek(self, address: str) -> Connection | None:
        """Return the open connection to `address`, if there is one."""
        connection = self._client.peek(address)
        return None if connection is None or connection.closed else connection

    def signed(self, request: EncodedRequest) -> EncodedRequest:
        """Return an encoded request with its signature, if the client has an account."""
        if self.keys is None:
            return request
        return EncodedRequest(request.opaque, request.code, self.keys.sign_frame(request.data))

    def connections(self) -> list[tuple[str, Watched]]:
        """Return the open connections and links with their addresses."""
        return [*self._client.connections(), *self.links.by_address.copy().items()]

    def give_up(self, address: str, connection: Watched, reason: str) -> None:
        """Close all connections to a silent broker: a retry would hang on another one."""
        others = [c for a, c in self.connections() if a == address and c is not connection]
        for each in (connection, *others):
            self._client.give_up(address, each, reason)

    def _client_for(self, address: str) -> SharedConnections:
        """Fail a call that outlives `close`, because nothing would close its new connection."""
        if self._closed:
            raise ConnectError(address, f"{self.name} is closed")
        return self._client

    async def connect(self, address: str, timeout_ms: int) -> Connection:
        """Return the connection to `address`; open it if necessary.

        Raises:
            ConnectError: refused, unreachable, or not open in time.
        """
        return await self._client_for(address).connect(address, min(timeout_ms, CONNECT_TIMEOUT_MS))

    async def request(
        self,
        address: str,
        command: RemotingCommand,
        timeout_ms: int,
        on_late: OnLate | None = None,
    ) -> RemotingCommand:
        """Send a request and return the reply, whatever its code.

        `on_late`: see `Connection.request`.

        Raises:
            ConnectError: the request was not sent.
            ConnectionLostError, RequestTimeoutError: the server may have executed it.
        """
        return await self._client_for(address).request(address, command, timeout_ms, on_late)

    async def oneway(self, address: str, command: RemotingCommand) -> None:
        """Send a request that gets no reply.

        Raises:
            ConnectError: the request was not sent.
        """
        await self._client_for(address).oneway(address, command)

    def run[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> Coroutine[Any, Any, T] | T:
        """Return the work to await; in a thread without an event loop do it and return its result.

        Raises:
            ClientClosed, ForkedClient, WrongLoop: see `check`.
        """
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            loop = self._usable_loop()
            call: ThreadCall[T] = ThreadCall(self.name)
            loop.call_soon_threadsafe(call.start, work())
            return call.wait()
        self.check()
        return work()

    async def drop_connections(self) -> None:
        """Leave the connections to other clients, or close them; later requests open new ones."""
        await self._client.close(_FLUSH_MS)

    async def close(self) -> None:
        """Close the client, and the connections that no other client uses."""
        self._closed = True
        self.links.close()
        await self.drop_connections()
