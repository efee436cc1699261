"""Free ports for the servers of tests.

They come from the product's `reserve_block`, which local clusters of other test processes use too.
So no other process gets a port, even while its server is restarted.
"""

import socket
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

from ledgermq.local.machine.ports import release_block, reserve_block

# The usable ports of a block; the next one is its guard.
BLOCK = 99
# The unused ports of this process's latest block.
_left: deque[int] = deque()
# The first ports of this process's latest reservations by `free_range`.
_ranges: deque[int] = deque()
_KEPT_RANGES = 4


def reserve_port(*neighbours: int) -> int:
    """Return a new free port whose neighbours (offsets, such as -2) are free too."""
    first, last = min([0, *neighbours]), max([0, *neighbours])
    while True:
        if len(_left) <= last - first:
            _left.clear()
            block = reserve_block()
            _left.extend(range(block, block + BLOCK))
        port = _left[0] - first
        for _ in range(first, last + 1):
            _left.popleft()
        if all(_is_free(port + offset) for offset in {0, *neighbours}):
            return port


def free_ports(count: int) -> list[int]:
    """Return different free ports below the ephemeral range."""
    return [reserve_port() for _ in range(count)]


def free_range() -> int:
    """Return the first of `BLOCK` free ports, which no other test process gets for a while."""
    if len(_ranges) == _KEPT_RANGES:
        release_block(_ranges.popleft())
    _ranges.append(reserve_block())
    return _ranges[-1]


@contextmanager
def separate_blocks() -> Iterator[None]:
    """Use other blocks in another network namespace: a guard there protects no port outside."""
    outside = list(_left)
    _left.clear()
    try:
        yield
    finally:
        _left.clear()
        _left.extend(outside)


def _is_free(port: int) -> bool:
    with socket.socket() as s:
        try:
            s.bind(("", port))
        except OSError:
            return False
    return True
