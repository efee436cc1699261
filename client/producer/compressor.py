"""Compresses large bodies in a thread, and keeps the order of the sends meanwhile."""

import asyncio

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
                if is_large:
                    await asyncio.to_thread(compress_outgoing, out, compress)
                else:
                    compress_outgoing(out, compress)
        finally:
            self.in_line -= 1
