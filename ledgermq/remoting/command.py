"""One request or reply, independent of its header serialisation. No I/O."""

from collections.abc import Callable
from itertools import count

# Both sides number their own requests, so the two number spaces overlap: look at the response
# bit first. Java reads opaque as a signed int32.
_OPAQUE_MASK = 0x7FFFFFFF
_next_opaque = count(1)

RESPONSE_FLAG = 1
ONEWAY_FLAG = 2

LANGUAGE = "PYTHON"
# Ordinal of V4_9_8 (docs/internals/upstream/remoting.md §1): new enough for standard JSON routes,
# old enough that the other side expects no features of 5.x brokers.
VERSION = 409
# Ordinal of V4_9_4: older clients expect fastjson's dialect of JSON, some read nothing else.
_STANDARD_JSON_VERSION = 401
# A remark may repeat a client's text. Its start and end are kept: they name cause and next step.
_MAX_REMARK_CHARS = 4000


def next_opaque() -> int:
    """A request number unique in this process until 2^31 requests later."""
    return next(_next_opaque) & _OPAQUE_MASK


def _no_ext(_raw: bytes) -> dict[str, str]:
    return {}


class RemotingCommand:
    """A decoded frame.

    Attributes:
        code: request code, or response code when `is_response`.
        language: name of the sender's language, "" when unknown.
        version: ordinal of the sender's version.
        opaque: request number; a reply repeats its request's.
        flag: bit 0 reply, bit 1 one-way.
        remark: text for people, or None.
        body: bytes after the header, b"" when absent.
        raw_ext: the header fields as JSON until they are decoded; then b"".
    """

    __slots__ = (
        "_decode_ext", "_ext", "body", "code", "flag", "language", "opaque", "raw_ext", "remark",
        "version",
    )  # fmt: skip

    def __init__(
        self,
        code: int,
        ext: dict[str, str] | None = None,
        body: bytes = b"",
        *,
        remark: str | None = None,
        opaque: int = 0,
        flag: int = 0,
        language: str = LANGUAGE,
        version: int = VERSION,
    ) -> None:
        self.code = code
        self._ext = ext
        self._decode_ext: Callable[[bytes], dict[str, str]] = _no_ext
        self.raw_ext = b""
        self.body = body
        self.remark = remark
        self.opaque = opaque
        self.flag = flag
        self.language = language
        self.version = version

    def set_raw_ext(self, raw_ext: bytes, decode: Callable[[bytes], dict[str, str]]) -> None:
        """Set the header fields as JSON; `ext` decodes them on first use."""
        self.raw_ext, self._decode_ext = raw_ext, decode

    @property
    def ext(self) -> dict[str, str]:
        """Header fields; outgoing values are always strings."""
        if self._ext is None:
            self._ext, self.raw_ext = self._decode_ext(self.raw_ext), b""
        return self._ext

    def check_ext(self) -> None:
        """Raise the error of invalid header fields; they stay JSON."""
        if self.raw_ext:
            self._decode_ext(self.raw_ext)

    def field(self, name: str) -> str | None:
        """Return one header field; decodes the fields only if the (ASCII) name occurs in them."""
        if self.raw_ext and name.encode() not in self.raw_ext:
            return None
        return self.ext.get(name)

    @property
    def is_response(self) -> bool:
        """True for a reply."""
        return bool(self.flag & RESPONSE_FLAG)

    @property
    def is_oneway(self) -> bool:
        """True when the sender wants no reply."""
        return bool(self.flag & ONEWAY_FLAG)

    @property
    def reads_standard_json(self) -> bool:
        """True when the sender's version reads quoted keys; see `Body.encode`."""
        return self.version >= _STANDARD_JSON_VERSION

    @property
    def reads_quoted_queue_keys(self) -> bool:
        """True when the sender reads a `MessageQueue` key that is written as a string.

        Java programs of every version read the object that Java brokers write, but fastjson2
        (RocketMQ 5.5) rejects the string.
        """
        return self.reads_standard_json and self.language != "JAVA"

    def __repr__(self) -> str:
        kind = "reply" if self.is_response else "oneway" if self.is_oneway else "request"
        return (
            f"<{kind} code={self.code} opaque={self.opaque} remark={self.remark!r}"
            f" ext={self.ext} body={len(self.body)} bytes>"
        )


def request(code: int, ext: dict[str, str] | None = None, body: bytes = b"") -> RemotingCommand:
    """Create a request with a new opaque."""
    return RemotingCommand(code, ext, body, opaque=next_opaque())


def response(
    code: int,
    remark: str | None = None,
    ext: dict[str, str] | None = None,
    body: bytes = b"",
) -> RemotingCommand:
    """Create a reply; the connection sets the request's opaque when it sends it."""
    if remark is not None and len(remark) > _MAX_REMARK_CHARS:
        half = _MAX_REMARK_CHARS // 2
        remark = f"{remark[:half]}… ({len(remark)} characters) …{remark[-half:]}"
    return RemotingCommand(code, ext, body, remark=remark, flag=RESPONSE_FLAG)
