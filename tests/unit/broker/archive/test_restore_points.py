"""Which times a set of objects can restore. Here entry n has the store time 10 n."""

import pytest

from ledgermq.broker.archive.names import Kind, Name
from ledgermq.broker.archive.restore_points import Plan, RestorePoints


def name(kind: Kind, first: int, last: int) -> Name:
    return Name("c/b/g", kind, first, last, 1, 10 * last, 0)


def piece(first: int, last: int) -> Name:
    return name(Kind.DIRECTORY, first, last)


OLD, NEW = name(Kind.SNAPSHOT, 0, 5), name(Kind.SNAPSHOT, 30, 35)
WITH_GAP = [piece(0, 9), piece(10, 19), piece(30, 39), name(Kind.TAIL, 37, 44)]


@pytest.mark.parametrize(
    ("until_ms", "plan"),
    [
        (50, None),
        (51, Plan(OLD, 9)),
        (90, Plan(OLD, 9)),
        (91, Plan(OLD, 19)),
        (190, Plan(OLD, 19)),
        # The gap may have entries of the same millisecond as the last one before it.
        (191, None),
        (350, None),
        (351, Plan(NEW, 39)),
        (9999, Plan(NEW, 44)),
        (None, Plan(NEW, 44)),
    ],
)
def test_no_plan_crosses_a_gap(until_ms: int | None, plan: Plan | None) -> None:
    assert RestorePoints([OLD, NEW], WITH_GAP).plan(until_ms) == plan


def test_ranges_are_exactly_the_times_with_a_plan() -> None:
    points = RestorePoints([OLD, NEW], WITH_GAP)
    assert points.ranges() == [(51, 190), (351, 441)]
    assert "gap at entry 20" in points.obstacle(200)
    assert "no snapshot" in points.obstacle(10)
    points.set_parts([*WITH_GAP, piece(20, 29)])
    assert points.ranges() == [(51, 441)]


def test_end_is_refused_until_a_snapshot_follows_the_gap() -> None:
    assert RestorePoints([OLD], WITH_GAP).plan(None) is None


def test_other_objects_replace_unusable_ones() -> None:
    parts = [piece(0, 29), piece(30, 39), name(Kind.TAIL, 30, 33), name(Kind.TAIL, 32, 39)]
    points = RestorePoints([OLD, NEW], parts)
    points.unusable |= {NEW: "bad snapshot", parts[1]: "bad piece"}
    assert points.plan(None) == Plan(OLD, 39)
    assert points.cover(0) == [parts[0], *parts[2:]]
    points.unusable[parts[3]] = "bad tail"
    assert (points.plan(None), points.obstacle(None)) == (None, "bad piece")
