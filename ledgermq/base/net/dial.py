"""Opens outgoing connections, by TLS where it is configured."""

import asyncio
import ssl
from collections.abc import Callable
from typing import Final

from ledgermq.base.logger import get_logger

from .tls.contexts import SHUTDOWN_S, ClientTls
from .tls.errors import why_no_tls

log = get_logger(__name__)

# What asyncio raises when the other side is there and the handshake fails.
_HANDSHAKE_ERRORS: Final = (ssl.SSLError, ConnectionResetError, ConnectionAbortedError)

# A Java master without TLS takes the handshake for a slave's position, and is silent for 5 s. The
# callers wait 2 or 3 s for a connection.
_OPTIONAL_TLS_S: Final = 1.0


class TlsError(ConnectionError):
    """The other side can be reached, and no TLS connection with it is possible.

    Attributes:
        cause: the error of the handshake.
        was_closed: it closed the connection without a word, for example a proxy whose server is
            dead.
    """

    def __init__(self, error: Exception) -> None:
        super().__init__(why_no_tls(error))
        self.cause = error
        self.was_closed = isinstance(error, ConnectionError)


async def dial[P: asyncio.Protocol](
    make: Callable[[], P], address: str, port: int, *, host: str, tls: ClientTls | None
) -> tuple[asyncio.Transport, P]:
    """Connect to an IP address.

    Args:
        make: returns the protocol; it may be called twice.
        address: the address of the other side.
        port: the port of the other side.
        host: the name that led to the address; its certificate may have to contain it.
        tls: None for a plain connection.

    Raises:
        TlsError: no TLS, although it is required.
        OSError: refused or unreachable.
    """
    loop = asyncio.get_running_loop()
    if tls is not None:
        try:
            return await loop.create_connection(
                make,
                address,
                port,
                ssl=tls.context(),
                server_hostname=host.partition("%")[0],
                ssl_handshake_timeout=None if tls.is_required else _OPTIONAL_TLS_S,
                ssl_shutdown_timeout=SHUTDOWN_S,
            )
        except _HANDSHAKE_ERRORS as e:
            if tls.is_required:
                raise TlsError(e) from e
            log.info("connecting to %s:%d without TLS: %s", host, port, why_no_tls(e))
    return await loop.create_connection(make, address, port)
