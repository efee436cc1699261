"""The heap of the C library."""

import ctypes
from contextlib import suppress
from functools import cache


@cache
def _c_library() -> ctypes.CDLL:
    """Load it once: each handle defines a class, which only the garbage collector frees."""
    return ctypes.CDLL(None)


def return_free_memory() -> None:
    """Return all free heap pages to the system; by itself glibc returns only the last ones."""
    with suppress(OSError, AttributeError, TypeError):
        _c_library().malloc_trim(0)
