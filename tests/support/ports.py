"""Free ports for the servers of tests."""

import atexit
import random
import socket
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

# Below Linux's ephemeral range, so that no outgoing connection takes the port of a killed node.
FIRST_PORT, LAST_PORT = 10_240, 27_000
# Each process reserves ports in blocks of this size.
BLOCK = 64
_left: deque[int] = deque()
# The first ports of the ranges for `free_range`, and this process's latest reservations of them.
_RANGES = range(LAST_PORT, 32_000, 100)
_KEPT_RANGES = 4
_range_guards: deque[socket.socket] = deque()


def reserve_port(*neighbours: int) -> int:
    """Return a new free port whose neighbours (offsets, such as -2) are free too.

    Raises:
        OSError: test processes on this machine use all blocks.
    """
    first, last = min([0, *neighbours]), max([0, *neighbours])
    while True:
        if len(_left) <= last - first:
            _left.clear()
            _left.extend(_new_block())
        port = _left[0] - first
        for _ in range(first, last + 1):
            _left.popleft()
        if all(_is_free(port + offset) for offset in {0, *neighbours}):
            return port


def free_ports(count: int) -> list[int]:
    """Return different free ports below the ephemeral range."""
    return [reserve_port() for _ in range(count)]


def free_range() -> int:
    """Return the first of 100 free ports, which no other test process gets for a while.

    The reservation is a UDP port, because the caller's servers need the first TCP port.

    Raises:
        OSError: all ranges are in use.
    """
    if len(_range_guards) == _KEPT_RANGES:
        _range_guards.popleft().close()
    for first in random.sample(_RANGES, len(_RANGES)):
        if all(map(_is_free, range(first, first + _RANGES.step))) and (
            guard := _guard(first, socket.SOCK_DGRAM)
        ):
            _range_guards.append(guard)
            return first
    raise OSError(f"no range of 100 ports is free from {_RANGES.start} to {_RANGES.stop}")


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


def _new_block() -> range:
    """Reserve a block of ports for this process; return all but the first.

    The first port stays bound until this process ends. So no other process uses the block, even
    while the server on one of its ports is restarted.
    """
    firsts = list(range(FIRST_PORT, LAST_PORT - BLOCK, BLOCK))
    random.shuffle(firsts)
    for first in firsts:
        if _guard(first, socket.SOCK_STREAM):
            return range(first + 1, first + BLOCK)
    raise OSError(f"no block of {BLOCK} ports is left from {FIRST_PORT} to {LAST_PORT}")


def _guard(port: int, kind: socket.SocketKind) -> socket.socket | None:
    """Bind a port, at most until this process ends; None if it is in use."""
    guard = socket.socket(type=kind)
    try:
        guard.bind(("", port))
    except OSError:
        guard.close()
        return None
    atexit.register(guard.close)
    return guard


def _is_free(port: int) -> bool:
    with socket.socket() as s:
        try:
            s.bind(("", port))
        except OSError:
            return False
    return True
