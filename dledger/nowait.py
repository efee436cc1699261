"""Reads from the page cache without waiting for the disk, also where `os` lacks `RWF_NOWAIT`.

A Python that was built for an old C library, such as conda-forge's, lacks the flag although the
system has it. Threads would then read every backlog, at about twice the CPU time.
"""

import os
import struct
import sys
from collections.abc import Callable

# Fills a buffer from a file descriptor and an offset, and returns the number of bytes.
Read = Callable[[int, bytearray, int], int]

_RWF_NOWAIT = 8


def find_read() -> Read | None:
    """Return a read that raises `BlockingIOError` instead of waiting; None if there is none."""
    if hasattr(os, "RWF_NOWAIT"):
        return lambda fd, buffer, offset: os.preadv(fd, [buffer], offset, _RWF_NOWAIT)
    if sys.platform != "linux":
        return None
    try:
        import ctypes  # noqa: PLC0415 (slow to import, and some builds lack it)

        preadv2 = ctypes.CDLL(None, use_errno=True).preadv64v2
    except ImportError, OSError, AttributeError:
        return None
    preadv2.restype, view = ctypes.c_ssize_t, (ctypes.c_char * 0).from_buffer

    def read(fd: int, buffer: bytearray, offset: int) -> int:
        vector = struct.pack("PN", ctypes.addressof(view(buffer)), len(buffer))
        got: int = preadv2(fd, vector, 1, ctypes.c_int64(offset), _RWF_NOWAIT)
        if got < 0:
            raise OSError(code := ctypes.get_errno(), os.strerror(code))
        return got

    return read
