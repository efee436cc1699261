"""A gRPC channel without threads, which the official client needs. It has just enough HTTP/2."""

import asyncio
import struct
from itertools import starmap
from typing import Any, cast, override

_DATA, _HEADERS, _SETTINGS, _PING, _WINDOW_UPDATE = 0, 1, 4, 6, 8
_END_STREAM = _ACK = 1
_END_HEADERS, _FRAME_HEAD, _TABLE_BYTES, _FIRST_DYNAMIC = 4, 9, 4096, 62


class _HeaderTable:
    """Like Java's client, it enters each header into HPACK's dynamic table."""

    def __init__(self) -> None:
        self._sizes: list[int] = []
        self._numbers: dict[str | tuple[str, str], int] = {}
        self._added = self._size = 0

    def encode(self, name: str, value: str) -> bytes:
        oldest = self._added - len(self._sizes)
        if (number := self._numbers.get((name, value), 0)) > oldest:
            return bytes([0x80 | _FIRST_DYNAMIC + self._added - number])
        if (number := self._numbers.get(name, 0)) > oldest:
            index = _FIRST_DYNAMIC + self._added - number
            start = bytes([0x40 | index] if index < 63 else [0x7F, index - 63])
        else:
            start = bytes([0x40, len(name)]) + name.encode()
        self._numbers[name] = self._numbers[name, value] = self._added = self._added + 1
        self._sizes.append(len(name) + len(value) + 32)
        self._size += self._sizes[-1]
        while self._size > _TABLE_BYTES:
            self._size -= self._sizes.pop(0)
        return start + bytes([len(value)]) + value.encode()


class Channel(asyncio.Protocol):
    """The connection of one client."""

    def __init__(self, authority: str, client_id: str) -> None:
        self._authority, self._client_id, self._table = authority, client_id, _HeaderTable()
        self._calls: dict[int, tuple[asyncio.Future[list[bytes]], bytearray, bool]] = {}
        self._stream, self._received = 1, b""
        self._unsent: list[bytes] = []

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self._frame(_SETTINGS, 0, 0, struct.pack(">HI", 4, 1 << 30))
        self._frame(_WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30))

    def call(self, method: str, request: Any) -> asyncio.Future[list[bytes]]:
        """Return the encoded responses; of the stream `Telemetry`, only the first one."""
        stream, self._stream = self._stream, self._stream + 2
        headers = {
            ":authority": self._authority,
            ":path": f"/apache.rocketmq.v2.MessagingService/{method}",
            "content-type": "application/grpc", "te": "trailers", "x-mq-language": "JAVA",
            "x-mq-protocol": "v2", "x-mq-client-version": "5.2.0", "x-mq-namespace": "",
            "x-mq-date-time": "20270115T080000Z", "x-mq-request-id": f"{stream:036}",
            "x-mq-client-id": self._client_id, "grpc-timeout": f"{30_000_000 - stream % 900}u",
        }  # fmt: skip
        block = b"\x83\x86" + b"".join(starmap(self._table.encode, headers.items()))
        body, stays_open = request.SerializeToString(), method == "Telemetry"
        self._frame(_HEADERS, _END_HEADERS, stream, block)
        self._frame(_DATA, not stays_open, stream, struct.pack(">BI", 0, len(body)) + body)
        future: asyncio.Future[list[bytes]] = asyncio.get_running_loop().create_future()
        self._calls[stream] = future, bytearray(), stays_open
        return future

    @override
    def data_received(self, data: bytes) -> None:
        data, at = self._received + data, 0
        while len(data) >= (end := at + _FRAME_HEAD + int.from_bytes(data[at : at + 3])):
            kind, flags, stream = struct.unpack_from(">BBI", data, at + 3)
            payload, at = data[at + _FRAME_HEAD : end], end
            if kind in {_SETTINGS, _PING} and not flags & _ACK:
                self._frame(kind, _ACK, 0, payload if kind == _PING else b"")
            elif kind in {_DATA, _HEADERS} and stream in self._calls:
                future, body, stays_open = self._calls[stream]
                body += payload if kind == _DATA else b""
                if flags & _END_STREAM or (stays_open and body):
                    future.set_result(_messages(bytes(body)))
                    del self._calls[stream]
        self._received = data[at:]

    def _frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if not self._unsent:
            asyncio.get_running_loop().call_soon(self._flush)
        self._unsent.append(struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload)

    def _flush(self) -> None:
        self._transport.write(b"".join(self._unsent))
        self._unsent.clear()


def _messages(body: bytes) -> list[bytes]:
    found, at = [], 0
    while at < len(body):
        end = at + 5 + int.from_bytes(body[at + 1 : at + 5])
        found.append(body[at + 5 : end])
        at = end
    return found
