"""Faults of disks and clocks."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from random import Random

from ledgermq.local.chaos.catalogue.faults import Victims, fault, leader
from ledgermq.local.cluster.layout import Node

from .field import LAYOUT, Field

CLOCK_STEP = "clock step"
_MIB = bytes(1 << 20)


@contextmanager
def _machine_faults(
    field: Field, node: Node, *, clock_ms: int = 0, sync_ms: int = 0
) -> Iterator[None]:
    """Set a clock error and slow syncs for a broker while the block runs."""
    path = field.machine_of(node)

    def write(numbers: bytes) -> None:
        # Write in place, because the process has mapped the file.
        with path.open("r+b") as file:
            file.write(numbers)

    write(LAYOUT.pack(clock_ms, sync_ms))
    try:
        yield
    finally:
        write(LAYOUT.pack(0, 0))


@fault(CLOCK_STEP, least_s=1)
def clock(field: Field, rng: Random) -> Iterator[Victims]:
    """Step the leader's wall clock by seconds, minutes or hours, and back."""
    node = leader(field, rng)
    step_ms = rng.choice([-1, 1]) * rng.choice([2_000, 60_000, 7_200_000])
    with _machine_faults(field, node, clock_ms=step_ms):
        yield (node.name,)


@fault("slow disk", least_s=1, most_s=4)
def slow_disk(field: Field, rng: Random) -> Iterator[Victims]:
    """Slow down the syncs of a broker."""
    node = rng.choice([leader(field, rng), *field.brokers])
    with _machine_faults(field, node, sync_ms=rng.choice([20, 100, 400])):
        yield (node.name,)


@fault("full disk", least_s=2, most_s=4, may_end=True)
def full_disk(field: Field, _rng: Random) -> Iterator[Victims]:
    """Fill a broker's disk with another file."""
    node = field.small
    if node is None:
        yield ()
        return
    ballast = node.store / "ballast"
    try:
        with suppress(OSError), ballast.open("wb", buffering=0) as file:
            while True:
                file.write(_MIB)
        yield (node.name,)
    finally:
        # The file is missing if another fault had made the disk read-only.
        ballast.unlink(missing_ok=True)
    field.spawn([node])


@fault("read-only disk", may_end=True)
def read_only(field: Field, _rng: Random) -> Iterator[Victims]:
    """Start a broker on a read-only disk, then make the disk writable again."""
    node = field.small
    if node is None:
        yield ()
        return
    field.kill([node])
    was_possible = field.remount("ro")
    try:
        if was_possible:
            field.spawn([node])
        yield (node.name,) if was_possible else ()
    finally:
        field.kill([node])
        assert field.remount("rw"), "the small disk cannot be made writable again"
        field.spawn([node])
