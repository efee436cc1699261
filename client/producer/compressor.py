"""Compresses large bodies in a thread, and keeps the order of the sends meanwhile."""

import asyncio
from contextlib import suppress
from functools import partial

from ledgermq.base.threads import start_thread
from ledgermq.client.outgoing import Compress, Outgoing, compress_outgoing

# The compression of less than this holds the event loop for less than 3 ms.
STEP_BYTES = 64 << 10


class Compressor:
    """Sends stand in line while a thread compresses the body of an earlier one.

    Attributes:
        in_line: the number of sends in the line.
    """

    def __init__(self) -> None:
        self.in_line = 0
        self._turn = asyncio.Lock()

    async def compress(self, out: Outgoing, compress: Compress) -> None:
        """Compress a message. Calls return in their order; send it before the next `await`."""
        is_large = compress and len(out.body) >= STEP_BYTES
        if not (is_large or self.in_line):
            compress_outgoing(out, compress)
            return
        self.in_line += 1
        try:
            async with self._turn:
                work, thread = partial(compress_outgoing, out, compress), None
                # The loop's executor may be full of the program's own jobs, or shut down.
                with suppress(OSError):
                    thread = start_thread("ledgermq compression", work) if is_large else None
                if thread is None:
                    work()
                else:
                    await asyncio.wrap_future(thread)
        finally:
            self.in_line -= 1
