"""Write queue of one connection: writes a single frame at once, and several frames together."""

import asyncio
import logging

log = logging.getLogger(__name__)

# With more queued bytes, frames are passed to the transport, which detects whether the other side
# reads. A longer frame is written by itself, because joining it with others would copy it.
_MAX_QUEUED_BYTES = 64 << 10

# The outboxes that have sent frames in this iteration of their event loop. One callback flushes all
# of them: a callback for each connection would cost more than the frames.
_in_iteration: dict[asyncio.AbstractEventLoop, list[Outbox]] = {}


def _end_iteration(loop: asyncio.AbstractEventLoop) -> None:
    for outbox in _in_iteration.pop(loop):
        try:
            outbox.end_iteration()
        except Exception:
            log.exception("frames could not be written")


class Outbox:
    """Queues whole frames and writes them to a transport in order.

    The first frame of a loop iteration is written at once, because waiting for the iteration's end
    would delay every message. Further frames are joined and written at that end; so is the first
    one if the previous iteration had several.

    Attributes:
        transport: None until the connection is made; frames of earlier turns are dropped.
        queued_bytes: not yet passed to the transport.
    """

    __slots__ = ("_frames", "_frames_in_iteration", "_joins_frames", "queued_bytes", "transport")

    def __init__(self) -> None:
        self.transport: asyncio.Transport | None = None
        self.queued_bytes = 0
        self._frames: list[bytes] = []
        # Number of frames sent in this turn of the event loop; whether the turn before had several.
        self._frames_in_iteration = 0
        self._joins_frames = False

    def send(self, data: bytes) -> None:
        """Write a frame, now or at the end of the turn; a closing connection drops it."""
        if len(data) > _MAX_QUEUED_BYTES:
            self.flush()
            if self.transport is not None and not self.transport.is_closing():
                # With a memoryview, asyncio copies the unwritten rest once, not twice.
                self.transport.write(memoryview(data))
            return
        self._frames_in_iteration += 1
        if self._frames_in_iteration == 1:
            loop = asyncio.get_running_loop()
            others = _in_iteration.get(loop)
            if others is None:
                for known in list(_in_iteration):
                    if known.is_closed():  # before its last turn ended
                        _in_iteration.pop(known, None)
                _in_iteration[loop] = [self]
                loop.call_soon(_end_iteration, loop)
            else:
                others.append(self)
            if not self._joins_frames and self.transport is not None:
                if not self.transport.is_closing():
                    self.transport.write(data)
                return
        self._frames.append(data)
        self.queued_bytes += len(data)
        if self.queued_bytes > _MAX_QUEUED_BYTES:
            self.flush()

    def send_now(self, data: bytes) -> None:
        """Write frames at once, with those that are queued: no further ones are expected soon."""
        if self._frames:
            self._frames.append(data)
            self.flush()
        elif self.transport is not None and not self.transport.is_closing():
            self.transport.write(data)

    def backlog_bytes(self) -> int:
        """Return the bytes that are queued and not yet accepted by the kernel."""
        return self.queued_bytes + (self.transport.get_write_buffer_size() if self.transport else 0)

    def flush(self) -> None:
        """Pass all queued frames to the transport."""
        frames, self._frames, self.queued_bytes = self._frames, [], 0
        if frames and self.transport is not None and not self.transport.is_closing():
            self.transport.write(b"".join(frames) if len(frames) > 1 else frames[0])

    def end_iteration(self) -> None:
        """Write the frames that are queued; the next frame starts another batch."""
        self._joins_frames = self._frames_in_iteration > 1
        self._frames_in_iteration = 0
        if self._frames:
            self.flush()
