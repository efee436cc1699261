"""Errors, by who must act: the caller, the other side, or the operator of this node."""

import zlib
from typing import Any, Final

# No valid topic or group has a longer name.
# A checksum replaces the end of a longer client id or metric label.
MAX_SHOWN_NAME_CHARS: Final = 255


class PicklableException(Exception):
    """An exception that comes out of another process as it was raised there.

    By default pickle calls `__init__` with the text. If that fails, a pool of processes breaks.
    """

    def __reduce__(self) -> tuple[Any, ...]:
        """Return how to make it again."""
        return _make_without_init, (type(self), *self.args), vars(self)


def _make_without_init(kind: type[Exception], *args: object) -> Exception:
    return kind.__new__(kind, *args)


class LedgerMQError(PicklableException):
    """Root of every error this project raises on purpose.

    Example:
        except LedgerMQError:
            log.exception("the order was not sent")
    """


class CallerError(LedgerMQError):
    """A mistake in the calling code or its configuration; repeating will not help."""


class StorageError(LedgerMQError):
    """A disk operation failed; the node must stop."""


class PeerError(LedgerMQError):
    """The other side refused a request or sent invalid data.

    Attributes:
        code: response code for (or from) the wire, see `codes.ResponseCode`.
        remark: explanation for people.
    """

    def __init__(self, code: int, remark: str) -> None:
        super().__init__(f"CODE: {code}  DESC: {remark}")
        self.code = code
        self.remark = remark


class FrameError(PeerError):
    """Invalid bytes instead of a frame; only the connection that sent them is closed."""

    def __init__(self, remark: str) -> None:
        super().__init__(1, remark)


def why_unreadable(error: OSError, if_missing: str) -> str:
    """Return why a file cannot be read, and the next step; `if_missing`: that for a wrong path."""
    denied = isinstance(error, PermissionError)
    return f"{error.strerror}. {'Let the user of this process read it' if denied else if_missing}"


def shortened(text: str, limit_chars: int) -> str:
    """Truncate a text that is longer than the limit; its full length is appended."""
    return text if len(text) <= limit_chars else f"{text[:limit_chars]}… ({len(text)} characters)"


def short_name(name: str) -> str:
    """Limit a name that a client has chosen; a checksum at the end keeps long names distinct."""
    if len(name) <= MAX_SHOWN_NAME_CHARS:
        return name
    end = f"…{zlib.crc32(name.encode(errors='replace')):08x}"
    return name[: MAX_SHOWN_NAME_CHARS - len(end)] + end


class ConnectError(LedgerMQError):
    """No connection to the address could be made."""

    def __init__(self, address: str, reason: str) -> None:
        super().__init__(f"connect to {address} failed: {reason}")
        self.address = address


class ConnectionLostError(LedgerMQError):
    """The connection closed while an answer was awaited; the request may have been carried out."""

    def __init__(self, address: str, reason: str) -> None:
        super().__init__(f"connection to {address} lost: {reason}")
        self.address = address


class RequestTimeoutError(LedgerMQError):
    """No answer within the time given; the request may have been carried out."""

    def __init__(self, address: str, code: int, timeout_ms: int) -> None:
        super().__init__(f"no answer from {address} to request {code} within {timeout_ms} ms")
        self.address = address
        self.timeout_ms = timeout_ms
