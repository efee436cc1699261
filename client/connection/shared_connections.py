"""Connections that the clients of one event loop share.

Brokers know a member of a group by its connection. So clients share connections unless they are in
the same group, or have different accounts or TLS settings. Each client keeps its own client id:
Java's brokers forget an id when one producer with it leaves.
"""

import asyncio
import threading
from collections.abc import Callable, Collection
from typing import Final, Literal, Protocol
from weakref import WeakSet

from ledgermq.base.errors import ConnectError, ConnectionLostError
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.client import CONNECT_TIMEOUT_MS, RemotingClient
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection, FastPath, Handler, HandlerResult, OnLate
from ledgermq.remoting.registry import ProcessorRegistry

Group = tuple[Literal["producer", "consumer"], str]
_Settings = tuple[asyncio.AbstractEventLoop, Credentials | None, ClientTls | None]
_CLOSED: Final = "this client has been closed"


class Watched(Protocol):
    """A `Connection` or a `BlockingLink`, as the watch for silent brokers sees it."""

    @property
    def has_calls(self) -> bool:
        """Whether a request waits for its response."""

    @property
    def last_activity_ms(self) -> int:
        """When the broker last sent something."""

    def oldest_call_ms(self, except_codes: Collection[int], /) -> int | None:
        """Return when the oldest waiting request was sent; None if none waits."""

    def unacknowledged_ms(self) -> int | None:
        """Return the result of `keepalive.unacknowledged_ms`."""

    def abort(self, reason: str) -> None:
        """Close the connection and fail its requests."""


class SharedConnections:
    """One client's connections; other clients may use them too.

    Args:
        registry: the handlers for requests from brokers.
        groups: returns the groups that the client is in; None: it shares no connections.
        on_lost: called with the address of each connection that has closed.
        on_silent: called with the address of a broker that one of the clients found unresponsive.
        keys: sign the requests.
        tls: encrypts the connections.
    """

    def __init__(
        self,
        registry: ProcessorRegistry | None = None,
        *,
        groups: Callable[[], Collection[Group]] | None = tuple,
        on_lost: Callable[[str], None] = lambda _address: None,
        on_silent: Callable[[str], None] = lambda _address: None,
        keys: Credentials | None = None,
        tls: ClientTls | None = None,
    ) -> None:
        self.registry = registry or ProcessorRegistry()
        self.groups: Collection[Group] = ()
        self.on_lost = on_lost
        self._on_silent = on_silent
        self._groups = groups
        self._keys = keys
        self.tls = tls
        self._pool: _Pool | None = None
        # The servers that this client has connected to.
        self._addresses: set[str] = set()
        # One for each request under way: `close` ends them even if the connections stay open.
        self._calls: set[asyncio.Timeout] = set()

    def _join(self) -> _Pool:
        if self._pool is None:
            self.groups = self._groups() if self._groups else ()
            known = _known.pools if self._groups else ()
            settings = asyncio.get_running_loop(), self._keys, self.tls
            self._pool = next((p for p in known if p.takes(self.groups, settings)), None)
            if self._pool is None:
                self._pool = _Pool(settings)
                if self._groups:
                    _known.pools.add(self._pool)
            self._pool.users.append(self)
        return self._pool

    def connections(self) -> list[tuple[str, Connection]]:
        """Return the open connections that this client uses, with their addresses."""
        opened = self._pool.client.connections() if self._pool else ()
        return [(address, found) for address, found in opened if address in self._addresses]

    def peek(self, address: str) -> Connection | None:
        """Return the open connection to `address`, or None."""
        return self._pool.client.peek(address) if self._pool else None

    async def connect(self, address: str, timeout_ms: int = CONNECT_TIMEOUT_MS) -> Connection:
        """Return the connection to "host:port"; open it if there is none.

        Raises:
            ConnectError: refused, unreachable, no such host, or not open in time.
        """
        self._addresses.add(address)
        pool = self._join()
        connection = await pool.client.connect(address, timeout_ms)
        if self._pool is not pool:
            raise ConnectError(address, _CLOSED)
        return connection

    async def request(
        self,
        address: str,
        command: RemotingCommand,
        timeout_ms: int,
        on_late: OnLate | None = None,
    ) -> RemotingCommand:
        """Send a request to `address` and return the reply; see `RemotingClient.request`."""
        self._addresses.add(address)
        client, call = self._join().client, asyncio.timeout(None)
        try:
            async with call:
                self._calls.add(call)
                return await client.request(address, command, timeout_ms, on_late)
        except TimeoutError:
            if not call.expired():
                raise
            raise ConnectionLostError(address, _CLOSED) from None
        finally:
            self._calls.discard(call)

    async def oneway(self, address: str, command: RemotingCommand) -> None:
        """Send a request that gets no reply, once the write buffer has space.

        Raises:
            ConnectError: the request was not sent.
        """
        connection = await self.connect(address)
        await connection.wait_for_room(CONNECT_TIMEOUT_MS)
        connection.oneway(command)

    def give_up(self, address: str, connection: Watched, reason: str) -> None:
        """Close the connection to a silent broker, and tell every client that uses it."""
        for user in self._join().users:
            if address in user._addresses:
                user._on_silent(address)
        connection.abort(reason)

    async def close(self, flush_ms: int = 0) -> None:
        """End the client's requests; close the connections if no other client uses them.

        `flush_ms`: see `RemotingClient.close`.
        """
        pool, self._pool = self._pool, None
        if pool is None:
            return
        pool.users.remove(self)
        calls, self._calls = self._calls, set()
        for call in calls:
            call.reschedule(0)
        if not pool.users:
            _known.pools.discard(pool)  # a new client must not get connections that are closing
            await pool.client.close(flush_ms)


class _Pool:
    """Connections and the clients that use them; gives requests of brokers to the right client."""

    fast_path: FastPath | None = None

    def __init__(self, settings: _Settings) -> None:
        self.users: list[SharedConnections] = []
        self._settings = settings
        _, keys, tls = settings
        sign = keys.sign if keys else None
        self.client = RemotingClient(self, on_close=self._lost, sign=sign, tls=tls)

    def takes(self, groups: Collection[Group], settings: _Settings) -> bool:
        """Whether a client in these groups may use the connections."""
        taken = {group for user in self.users for group in user.groups}
        return self._settings == settings and taken.isdisjoint(groups)

    def _lost(self, address: str, _connection: Connection) -> None:
        for user in list(self.users):
            user.on_lost(address)

    def get(self, code: int) -> Handler | None:
        """The handler of `code`, or None when no client serves it."""
        found = [(user, h) for user in self.users if (h := user.registry.get(code))]

        def serve(connection: Connection, command: RemotingCommand) -> HandlerResult:
            group = command.ext.get("consumerGroup") or command.ext.get("group")
            for user, handler in found:
                if not group or user._groups is None or ("consumer", group) in user.groups:
                    answer = handler(connection, command)
                    if answer is not None:
                        return answer
            if command.is_oneway:  # its handlers give no response
                return None
            return response(ResponseCode.SYSTEM_ERROR, f"no client of group {group} is here")

        return serve if found else None


class _Known(threading.local):
    """The pools of this thread's event loops, as long as they are used."""

    def __init__(self) -> None:
        self.pools: WeakSet[_Pool] = WeakSet()


_known: Final = _Known()
