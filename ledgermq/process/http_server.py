"""The small HTTP server for metrics and probes; a connection carries one request."""

import asyncio
from abc import ABC, abstractmethod
from contextlib import suppress
from typing import cast

from ledgermq.base.net.listening import Listener, listen, stop_listening
from ledgermq.base.tasks import cancel_all

_REQUEST_BYTES = 8192
_REQUEST_S = 10.0
_CHALLENGE = "WWW-Authenticate: Bearer\r\n"


class HttpServer(ABC):
    """Reads requests and writes their responses, within limits of size and time."""

    def __init__(self) -> None:
        self._servers: list[Listener] = []
        self._connections: set[asyncio.Task[None]] = set()

    async def listen(self, host: str, port: int) -> int:
        """Listen, and return the port; 0 selects a free one.

        Raises:
            OSError: the port is taken, or the host is not this machine.
        """

        def connection() -> asyncio.Protocol:
            return asyncio.StreamReaderProtocol(
                asyncio.StreamReader(limit=_REQUEST_BYTES), self._serve
            )

        self._servers = await listen(connection, host, port)
        return int(self._servers[0].sockets[0].getsockname()[1])

    async def close(self) -> None:
        """Stop listening, and cancel the running responses."""
        await stop_listening(self._servers)
        await cancel_all(*self._connections)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = cast("asyncio.Task[None]", asyncio.current_task())
        self._connections.add(task)
        writer.transport.set_write_buffer_limits(0)  # `drain` waits until all is read
        is_answered = False
        try:
            with suppress(OSError, EOFError, asyncio.LimitOverrunError):
                async with asyncio.timeout(_REQUEST_S):
                    request = await reader.readuntil(b"\r\n\r\n")
                    answer = await self._answer(request.decode("latin-1"), writer.transport)
                    for part in answer:
                        writer.write(part)
                        await writer.drain()
                    is_answered = True
        finally:
            self._connections.discard(task)
            if is_answered:
                writer.close()
            else:  # an unread text would stay in memory
                writer.transport.abort()

    @abstractmethod
    async def _answer(self, request: str, transport: asyncio.BaseTransport) -> list[bytes]:
        """Return the `response` to the request line and headers in `request`."""


def method_and_path(request: str) -> tuple[str, str]:
    """Return the method of a request, and its path without the query."""
    method, path, *_ = [*request.split("\r\n", 1)[0].split(" "), "", ""]
    return method, path.partition("?")[0]


def response(status: str, *body: bytes) -> list[bytes]:
    """Return the chunks of a response with a plain text."""
    head = (
        f"HTTP/1.1 {status}\r\nContent-Type: text/plain; version=0.0.4; charset=utf-8\r\n"
        f"{_CHALLENGE if status.startswith('401') else ''}"
        f"Content-Length: {sum(map(len, body))}\r\nConnection: close\r\n\r\n"
    )
    return [head.encode(), *body]
