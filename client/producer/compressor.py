"""Compresses large bodies in a thread, and keeps the order of the sends meanwhile."""

import asyncio
from contextlib import suppress
from copy import copy
from functools import partial

from ledgermq.base.threads import start_thread
from ledgermq.client.outgoing import Compress, Outgoing, compress_outgoing
from ledgermq.remoting.message import SysFlag, decompress_body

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

    async def compress(self, out: Outgoing, compress: Compress, *, may_repeat: bool) -> None:
        """Compress a message. Calls return in their order; send it before the next `await`."""
        is_large = compress and len(out.body) >= STEP_BYTES
        if not (is_large or self.in_line):
            compress_outgoing(out, compress, may_repeat=may_repeat)
            return
        self.in_line += 1
        try:
            async with self._turn:
                work = partial(compress_outgoing, out, compress, may_repeat=may_repeat)
                thread = None
                # The loop's executor may be full of the program's own jobs, or shut down.
                with suppress(OSError):
                    thread = start_thread("ledgermq compression", work) if is_large else None
                if thread is None:
                    work()
                else:
                    await asyncio.wrap_future(thread)
        finally:
            self.in_line -= 1


async def shrink(out: Outgoing) -> bool:
    """Replace the fast compression by the thorough one; return whether the body is smaller."""
    # The thread works on a copy, because it continues after a cancellation.
    other = copy(out)
    other.body = decompress_body(out.body, out.sys_flag)
    other.sys_flag &= ~(SysFlag.COMPRESSED | SysFlag.COMPRESSION_MASK)
    await Compressor().compress(other, compress=True, may_repeat=False)
    out.can_shrink = False
    if is_smaller := len(other.body) < len(out.body):
        out.body, out.sys_flag = other.body, other.sys_flag
    return is_smaller
