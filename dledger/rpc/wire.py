"""One connection between members, dialled or accepted."""

import asyncio
import ssl
from collections.abc import Callable
from typing import cast

from ledgermq.base.errors import FrameError
from ledgermq.base.net.keepalive import enable_keepalive, reset_when_killed
from ledgermq.dledger import forks
from ledgermq.dledger.names import NODE_NAMES, Names

from . import codec, probes
from .codec import Frame

# A connection ends when sent bytes have not been acknowledged for this time. TCP alone would retry
# at increasing intervals after a network failure.
_UNACKNOWLEDGED_MS = 3000
_LONG_BYTES = 64 << 10
# How long after some bytes their receipt is sent; see `stalls`.
RECEIPT_S = 0.5


class Wire(asyncio.Protocol):
    """Receives and sends frames.

    Callbacks: `on_frame(frame)`; `on_lost(problem)`, once, where `problem` is what was wrong with
    the received bytes, or "".
    """

    def __init__(
        self,
        on_frame: Callable[[Frame], None],
        on_lost: Callable[[str], None],
        max_bytes: int,
        names: Names = NODE_NAMES,
    ) -> None:
        self._on_frame = on_frame
        self._on_lost = on_lost
        # Gets each frame before it is decoded; returns whether it has processed it.
        self.take: Callable[[bytes], bool] | None = None
        self.decoder = codec.FrameDecoder(max_bytes, names)
        # None until the connection is open.
        self.transport: asyncio.Transport | None = None
        self._problem = ""
        self._aborted = False
        self._fd = -1
        self.remote = "?"
        self.sent_bytes = 0
        self.received_bytes = 0
        # The part of them that `LinkServer.take_received_bytes` has returned.
        self.counted_bytes = 0
        # Whether the next bytes that arrive cause a receipt.
        self.owes_receipt = False
        self._receipt: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Asyncio: the connection is open."""
        self.transport = transport = cast(asyncio.Transport, transport)
        name = transport.get_extra_info("peername")
        self.remote = f"{name[0]}:{name[1]}" if name else "?"
        if (opened := transport.get_extra_info("socket")) is not None:
            enable_keepalive(opened, _UNACKNOWLEDGED_MS)
            self._fd = opened.fileno()
            forks.keep_from_children(self._fd)
        if self._aborted:
            transport.abort()

    def data_received(self, data: bytes) -> None:
        """Asyncio: bytes arrived; invalid ones end the connection."""
        self.received_bytes += len(data)
        try:
            for frame in self.decoder.split(data):
                if self.transport is None or self.transport.is_closing():
                    return
                if self.take is None or not self.take(frame):
                    self._on_frame(codec.decode(frame))
        except FrameError as e:
            self._problem = e.remark
            self.abort()
        if self.owes_receipt:
            self.owes_receipt = False
            self._receipt = asyncio.get_running_loop().call_later(RECEIPT_S, self.send_receipt)

    def send_receipt(self) -> None:
        """Tell the other side how many bytes have arrived."""
        self.owes_receipt = True
        self.send(probes.encode_reply(self.received_bytes))

    def connection_lost(self, _exc: Exception | None) -> None:
        """Asyncio: the connection is closed."""
        forks.forget(self._fd)
        if self._receipt is not None:
            self._receipt.cancel()
        self._on_lost(self._problem)

    @property
    def encrypted(self) -> ssl.SSLObject | None:
        """The TLS of the connection, with the other side's certificate; None: it is plain."""
        found = self.transport.get_extra_info("ssl_object") if self.transport else None
        return cast(ssl.SSLObject | None, found)

    def send(self, data: bytes) -> None:
        """Send a frame at once; drop it if the connection is closing.

        A member sends at most one push and one acknowledgement in most turns of the event loop, so
        there is nothing to join.
        """
        if self.transport is not None and not self.transport.is_closing():
            self.sent_bytes += len(data)
            # With a memoryview, asyncio copies an unwritten rest once, not twice.
            self.transport.write(memoryview(data) if len(data) > _LONG_BYTES else data)

    def backlog_bytes(self) -> int:
        """Return the number of bytes that the kernel has not accepted yet."""
        return self.transport.get_write_buffer_size() if self.transport else 0

    def abort(self) -> None:
        """End the connection immediately, or as soon as it is open."""
        self._aborted = True
        if self.transport is not None:
            self.transport.abort()

    def reset(self) -> None:
        """Like `abort`, but the kernel drops its unsent bytes too."""
        if self.transport is not None:
            reset_when_killed(self.transport.get_extra_info("socket"), enabled=True)
        self.abort()

    def close(self) -> None:
        """End the connection after the queued frames were written."""
        if self.transport is not None:
            self.transport.close()
