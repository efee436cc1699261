"""A released import path; the errors are in `ledgermq.base.errors`."""

from ledgermq.base.errors import (
    CallerError,
    ConnectError,
    ConnectionLostError,
    FrameError,
    LedgerMQError,
    PeerError,
    RequestTimeoutError,
    StorageError,
)

__all__ = [
    "CallerError",
    "ConnectError",
    "ConnectionLostError",
    "FrameError",
    "LedgerMQError",
    "PeerError",
    "RequestTimeoutError",
    "StorageError",
]
