"""Outgoing connections: one per address, opened when first used, dropped when lost."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from ledgermq.base.errors import ConnectError, RequestTimeoutError
from ledgermq.base.net.addresses import split_address
from ledgermq.base.net.dial import dial
from ledgermq.base.net.keepalive import enable_keepalive
from ledgermq.base.net.look_up import ips_of, slow_look_ups, split_name
from ledgermq.base.net.loopback_hosts import host_to_dial
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.base.shared_tasks import SharedTasks
from ledgermq.base.tasks import current_task_cancelled, shielded

from . import frame
from .command import RemotingCommand
from .connection import Connection, Handlers, OnLate, Sign
from .registry import ProcessorRegistry

CONNECT_TIMEOUT_MS = 3000
# The kernel closes a connection after this time without a TCP acknowledgement. By default it
# retransmits for 15 minutes when a firewall has dropped the connection or the machine was replaced.
# A busy process does not cause this as long as its kernel can buffer what arrives.
UNACKNOWLEDGED_MS: Final = 6000


class RemotingClient:
    """A pool of connections, one per address.

    `registry` serves the requests that the other side sends on our connections; `sign` signs ours.
    `tls` encrypts the connections.
    """

    def __init__(
        self,
        registry: Handlers | None = None,
        *,
        on_close: Callable[[str, Connection], None] | None = None,
        serialize_type: frame.SerializeType = frame.SerializeType.JSON,
        tls: ClientTls | None = None,
        sign: Sign | None = None,
    ) -> None:
        self._tls = tls
        self._registry = registry or ProcessorRegistry()
        self._on_close = on_close
        self._serialize_type = serialize_type
        self._sign = sign
        self._connections: dict[str, Connection] = {}
        self._opening: SharedTasks[str, Connection] = SharedTasks()

    def connections(self) -> list[tuple[str, Connection]]:
        """Return the open connections with their addresses."""
        return list(self._connections.items())

    def peek(self, address: str) -> Connection | None:
        """Return the open connection to `address`, or None."""
        return self._connections.get(address)

    async def connect(self, address: str, timeout_ms: int = CONNECT_TIMEOUT_MS) -> Connection:
        """Return the connection to "host:port"; open it if there is none.

        Raises:
            ConnectError: refused, unreachable, no such host, or not open in time.
        """
        connection = self._connections.get(address)
        if connection is not None and not connection.closed:
            return connection
        opening = self._opening.running(address) or self._opening.start(
            address, self._open(address)
        )
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                return await shielded(opening)
        except TimeoutError as e:
            note = slow_look_ups([address], timeout_ms)
            raise ConnectError(address, f"no connection within {timeout_ms} ms{note}") from e
        except asyncio.CancelledError:
            if current_task_cancelled():
                raise
            raise ConnectError(address, "this client has been closed") from None

    async def request(
        self,
        address: str,
        command: RemotingCommand,
        timeout_ms: int,
        on_late: OnLate | None = None,
    ) -> RemotingCommand:
        """Send a request to `address` and return the reply, whatever its code.

        `on_late`: see `Connection.request`.

        Raises:
            ConnectError: the request was not sent.
            ConnectionLostError, RequestTimeoutError: it may have been carried out.
        """
        loop = asyncio.get_running_loop()
        start = loop.time()
        connection = await self.connect(address, min(timeout_ms, CONNECT_TIMEOUT_MS))
        left_ms = timeout_ms - int((loop.time() - start) * 1000)
        if left_ms <= 0:
            raise RequestTimeoutError(address, command.code, timeout_ms)
        return await connection.request(command, left_ms, on_late)

    async def oneway(self, address: str, command: RemotingCommand) -> None:
        """Send a request that gets no reply, once the write buffer has space.

        Raises:
            ConnectError: the request was not sent.
        """
        connection = await self.connect(address)
        await connection.wait_for_room(CONNECT_TIMEOUT_MS)
        connection.oneway(command)

    async def close(self, flush_ms: int = 0) -> None:
        """Close all connections; wait at most `flush_ms` until their queued data is written.

        Data that is not written when the event loop ends is lost.
        """
        self._opening.cancel()
        connections = list(self._connections.values())
        for connection in connections:
            connection.stop()
        self._connections.clear()
        await asyncio.sleep(0)
        if flush_ms:
            with suppress(TimeoutError):
                async with asyncio.timeout(flush_ms / 1000):
                    for connection in connections:
                        await connection.lost.wait()
            # TLS waits for the peer's close, and the socket would outlive the event loop.
            for connection in connections if self._tls else ():
                connection.abort()
            await asyncio.sleep(0)

    async def _open(self, address: str) -> Connection:
        def make() -> Connection:
            return Connection(
                self._registry,
                on_close=lambda c: self._closed(address, c),
                serialize_type=self._serialize_type,
                reads_while_blocked=True,
                sign=self._sign,
            )

        connection = await open_connection(address, make, self._tls)
        if not connection.closed:  # else `_closed` may have been called
            self._connections[address] = connection
        return connection

    def _closed(self, address: str, connection: Connection) -> None:
        if self._connections.get(address) is connection:
            del self._connections[address]
        if self._on_close:
            self._on_close(address, connection)


async def open_connection(
    address: str, make: Callable[[], Connection], tls: ClientTls | None
) -> Connection:
    """Connect to "host:port", or to a result of `servers_behind`; raise ConnectError on failure."""
    target = split_address(address)
    if target is None:
        raise ConnectError(address, "an address is host:port, for example 127.0.0.1:9876")
    try:
        transport, connection = await _dial(make, *target, tls)
    except (OSError, ValueError) as e:
        # ValueError: the text cannot be a host name.
        reason = getattr(e, "strerror", None) or str(e)
        reason = reason or f"no connection within {CONNECT_TIMEOUT_MS} ms"
        raise ConnectError(address, reason) from e
    enable_keepalive(transport.get_extra_info("socket"), UNACKNOWLEDGED_MS, idle_s=1)
    return connection


async def _dial(
    make: Callable[[], Connection], host: str, port: int, tls: ClientTls | None
) -> tuple[asyncio.Transport, Connection]:
    """Connect to the first address of a host that accepts.

    Each attempt has a timeout: the kernel retransmits after increasing pauses, while the next call
    sends its first packet at once.
    """
    name, host = split_name(host)
    errors: list[OSError] = []
    for ip in await ips_of(host_to_dial(host, port)):
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_MS / 1000):
                return await dial(make, ip, port, host=name, tls=tls)
        except OSError as e:
            errors.append(e)
    raise errors[0]
