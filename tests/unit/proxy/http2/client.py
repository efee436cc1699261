"""The client's side, frame by frame, with the encoder of `hpack` and nothing of the product."""

import asyncio
import ssl
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import NamedTuple, Self
from urllib.parse import unquote

import hpack

from ledgermq.proxy.http2.events import Event, Faulty, Opened, OpenedWhole, Received, RequestOver
from ledgermq.proxy.http2.frames import ErrorCode
from ledgermq.proxy.http2.limits import Limits
from ledgermq.proxy.http2.session import Session
from ledgermq.proxy.http2.stream import Stream

DATA, HEADERS, PRIORITY, RESET, SETTINGS, PUSH, PING, GOAWAY, WINDOW, CONTINUATION = range(10)
NAMES = {DATA: "DATA", HEADERS: "HEADERS", RESET: "RST_STREAM", SETTINGS: "SETTINGS"} | {
    PING: "PING",
    GOAWAY: "GOAWAY",
    WINDOW: "WINDOW_UPDATE",
}
# Flags.
END = ACK = 0x1
WHOLE = 0x4
PADDED = 0x8
PRIORITISED = 0x20

Field = tuple[str, str]
FIELDS: Sequence[Field] = (
    (":method", "POST"),
    (":scheme", "http"),
    (":path", "/a.Service/Echo"),
    (":authority", "127.0.0.1:8081"),
    ("content-type", "application/grpc"),
    ("te", "trailers"),
)


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    head = len(payload).to_bytes(3, "big") + bytes((kind, flags))
    return head + stream.to_bytes(4, "big") + payload


HELLO = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0)


@lru_cache(maxsize=100)
def block(fields: Sequence[Field] = FIELDS) -> bytes:
    """A header block without references to a table."""
    encoder = hpack.Encoder()
    encoder.header_table_size = 0
    return encoder.encode(fields)


def headers(
    stream: int, *more: Field, fields: Sequence[Field] = FIELDS, end: bool = False
) -> bytes:
    """A whole header block."""
    return frame(HEADERS, WHOLE | end, stream, block((*fields, *more)))


def data(stream: int, *messages: bytes, flags: int = 0) -> bytes:
    return frame(DATA, flags, stream, b"".join(map(message, messages)))


def message(body: bytes) -> bytes:
    return b"\0" + len(body).to_bytes(4, "big") + body


def request(stream: int, body: bytes = b"hello", *more: Field) -> bytes:
    """A call with one message."""
    return headers(stream, *more) + data(stream, body, flags=END)


def settings(**values: int) -> bytes:
    numbers = {"table": 1, "push": 2, "streams": 3, "window": 4, "payload": 5}
    payload = b"".join(
        numbers[name].to_bytes(2, "big") + value.to_bytes(4, "big")
        for name, value in values.items()
    )
    return frame(SETTINGS, 0, 0, payload)


def window(stream: int, increment: int) -> bytes:
    return frame(WINDOW, 0, stream, increment.to_bytes(4, "big"))


def reset(stream: int, code: int = 8) -> bytes:
    return frame(RESET, 0, stream, code.to_bytes(4, "big"))


class Frame(NamedTuple):
    """A frame of the server."""

    kind: int
    flags: int
    stream: int
    payload: bytes

    @property
    def fields(self) -> dict[str, str]:
        """The header fields."""
        return dict(hpack.Decoder().decode(self.payload))

    def __str__(self) -> str:
        """Return the frame as tests write it: "RST_STREAM 1 CANCEL", "HEADERS 1 END 12"."""
        words: list[object] = [NAMES[self.kind], self.stream or ""]
        match self.kind:
            case 3:
                words.append(ErrorCode(int.from_bytes(self.payload)).name)
            case 7:
                words.append(ErrorCode(int.from_bytes(self.payload[4:8])).name)
            case 8:
                words.append(int.from_bytes(self.payload))
            case 0:
                words.append(len(self.payload))
        if self.flags & 1:
            words.append("ACK" if self.kind in {SETTINGS, PING} else "END")
        if self.kind == HEADERS and self.fields.get("grpc-status", "0") != "0":
            words.append(self.fields["grpc-status"])
        return " ".join(str(word) for word in words if word != "")


def frames_in(output: bytes) -> Iterator[Frame]:
    """The whole frames in bytes of the server."""
    at = 0
    while len(output) - at >= 9:
        end = at + 9 + int.from_bytes(output[at : at + 3])
        if end > len(output):
            break
        yield Frame(
            output[at + 3],
            output[at + 4],
            int.from_bytes(output[at + 5 : at + 9]),
            output[at + 9 : end],
        )
        at = end


Answer = tuple[list[bytes], str, str]


def answer_in(came: Iterable[Frame], stream: int) -> Answer:
    """Return the messages of a call that has ended, its status and its text."""
    own = [f for f in came if f.stream == stream]
    body, messages, at = b"".join(f.payload for f in own if f.kind == DATA), [], 0
    while at < len(body):
        end = at + 5 + int.from_bytes(body[at + 1 : at + 5])
        messages.append(body[at + 5 : end])
        at = end
    fields = own[-1].fields if own and own[-1].kind == HEADERS else {}
    return messages, fields.get("grpc-status", ""), unquote(fields.get("grpc-message", ""))


class Peer:
    """A client of a `Session` whose calls return their messages.

    Attributes:
        came: all frames of the session.
        faults: what the session says of the client.
        events: the other events, without those of messages.
        calls: the streams that were opened.
        now_ms: the time.
    """

    def __init__(self, *, hello: bytes = HELLO, takes: bool = True, **limits: int) -> None:
        """Connect; the calls take no messages if `takes` is false."""
        self.session = Session(Limits(**limits), 0)
        self.came: list[Frame] = []
        self.faults: list[str] = []
        self.events: list[str] = []
        self.calls: dict[int, Stream] = {}
        self.now_ms = 0
        self._takes = takes
        self.say(hello)

    def say(self, *sent: bytes) -> list[str]:
        """Send bytes; return the frames that come back."""
        for part in sent:
            for event in self.session.receive(part, self.now_ms):
                self._take(event)
        return self.read()

    def wait(self, ms: int) -> list[str]:
        """Let time pass; return the frames that come."""
        self.now_ms += ms
        for event in self.session.check(self.now_ms):
            self._take(event)
        return self.read()

    def read(self) -> list[str]:
        """Return the frames that the session writes."""
        found = list(frames_in(self.session.take_output()))
        self.came += found
        return [str(f) for f in found]

    def _take(self, event: Event) -> None:
        match event:
            case Opened(stream):
                self.calls[stream.id] = stream
            case OpenedWhole(streams):
                for stream in streams:
                    for each in (
                        Opened(stream),
                        Received(stream, stream.request),
                        RequestOver(stream),
                    ):
                        self._take(each)
            case Received(stream, body):
                if self._takes:
                    self.session.release(stream, body)
                    self.session.send(stream, body)
            case RequestOver(stream):
                self.session.end(stream)
            case Faulty(text):
                self.faults.append(text)
            case _:
                self.events.append(f"{type(event).__name__} {event.stream.id}")


class Wire:
    """A client of a `GrpcServer`.

    Attributes:
        came: the frames of the server.
    """

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.came: list[Frame] = []
        self._reader = reader
        self._writer = writer
        self._rest = b""

    @classmethod
    async def dial(
        cls,
        port: int,
        tls: ssl.SSLContext | None = None,
        hello: bytes = HELLO,
        host: str = "127.0.0.1",
    ) -> Self:
        """Connect and begin."""
        wire = cls(*await asyncio.open_connection(host, port, ssl=tls))
        wire.say(hello)
        return wire

    @property
    def protocol(self) -> str | None:
        """What client and server have agreed on within TLS."""
        encrypted = self._writer.get_extra_info("ssl_object")
        return encrypted and encrypted.selected_alpn_protocol()

    @property
    def address(self) -> str:
        """The local address, as the server sees it."""
        host, port = self._writer.get_extra_info("sockname")
        return f"{host}:{port}"

    def say(self, *sent: bytes) -> None:
        self._writer.write(b"".join(sent))

    async def hear(self, text: str) -> list[str]:
        """Return the next frames, up to one that begins with a text; "": all to the end."""
        heard: list[str] = []
        while True:
            received = await self._reader.read(1 << 16)
            if not received:
                assert not text, f"closed before {text}: {heard}"
                return heard
            self._rest += received
            found = list(frames_in(self._rest))
            self._rest = self._rest[sum(9 + len(f.payload) for f in found) :]
            self.came += found
            heard += map(str, found)
            if text and any(str(f).startswith(text) for f in found):
                return heard

    async def answer(self, stream: int) -> Answer:
        """Wait for the end of a call."""
        await self.hear(f"HEADERS {stream} END")
        return answer_in(self.came, stream)

    async def call(self, stream: int = 1) -> Answer:
        """Send a small call; return its answer."""
        self.say(request(stream))
        return await self.answer(stream)

    async def close(self) -> None:
        self._writer.transport.abort()
        with suppress(OSError):
            await self._writer.wait_closed()
