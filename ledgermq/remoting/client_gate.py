"""Opens the connections of clients: an optional PROXY header, then TLS or plain text."""

import asyncio
import socket
from collections.abc import Callable
from functools import partial
from typing import Final, override

from ledgermq.base.net.addresses import join_address
from ledgermq.base.net.tls.contexts import ServerTls
from ledgermq.base.net.tls.gate import Gate

from .acl.white_addresses import WhiteAddresses
from .proxy_header import MAX_BYTES, ProxyHeader, parse_header

# A connection is closed if its PROXY header is not complete within this time.
_PATIENCE_S: Final = 30.0
# A socket with part of a header stays readable, so the rest is polled for.
_POLL_S: Final = 0.05


class ClientGate(Gate):
    """Makes the protocols of a server's connections, which may come through a load balancer."""

    def __init__(
        self,
        tls: ServerTls | None,
        balancers: WhiteAddresses,
        serve: Callable[[str], asyncio.Protocol],
        *,
        needs_address: bool = False,
    ) -> None:
        """Prepare the gate.

        Args:
            tls: for connections that start with a TLS handshake.
            balancers: the hosts whose PROXY headers are trusted.
            serve: makes a protocol, given the client's address; "" means the socket's peer.
            needs_address: close a connection whose header gives no verified address. A broker
                stores the client's IP address in each message.
        """
        super().__init__()
        self._tls = tls
        self._balancers = balancers
        self._serve = serve
        self._needs_address = needs_address

    @override
    async def _open(self, opened: socket.socket, host: str, first: int) -> None:
        remote = ""
        try:
            async with asyncio.timeout(_PATIENCE_S):
                while (header := parse_header(await _peek(opened))) is None:  # noqa: ASYNC110
                    await asyncio.sleep(_POLL_S)
                if header.size:
                    opened.recv(header.size)
                    remote = self._client_address(header, host)
                    first = (await _peek(opened))[0]
        except (ValueError, OSError) as e:  # a timeout is an OSError
            if isinstance(e, ValueError):
                self._log(host, f"sends an invalid PROXY header: {e}")
            opened.close()
            return
        await self._connect(opened, host, first, self._tls, partial(self._serve, remote))

    def _client_address(self, header: ProxyHeader, host: str) -> str:
        """Return the address by which a relayed client is logged and matched against whitelists.

        Anyone can write a header. Unless a trusted balancer names the client, the result is no IP
        address: the client gets neither the rights of the named address nor those of the relay.

        Raises:
            ValueError, OSError: the server needs an IP address, and there is none.
        """
        if self._needs_address and host not in self._balancers:
            raise ValueError("proxyProtocolTrustedAddresses does not name this host")
        if self._needs_address and header.source is None:
            raise ConnectionAbortedError  # a health check, which is not logged
        if header.source is None:
            return f"unknown via {host}:0"
        named, port = header.source
        return (
            join_address(named, port) if host in self._balancers else f"{named} via {host}:{port}"
        )


async def _peek(opened: socket.socket) -> bytes:
    """Wait for bytes and return them, leaving them in the socket.

    Raises:
        OSError: the client has closed the connection.
    """
    loop = asyncio.get_running_loop()
    while True:
        try:
            if data := opened.recv(MAX_BYTES, socket.MSG_PEEK):
                return data
            raise ConnectionResetError
        except BlockingIOError:
            readable = asyncio.Event()
            descriptor = opened.fileno()
            loop.add_reader(descriptor, readable.set)
            try:
                await readable.wait()
            finally:
                loop.remove_reader(descriptor)
