from ledgermq.broker.state.archive_state import (
    MAX_GAPS,
    ArchiveClaim,
    ArchiveGap,
    ArchiveOp,
    ArchivePut,
    ArchiveStart,
    ArchiveState,
    ArchiveStop,
    Gap,
)
from ledgermq.broker.state.metadata import Metadata
from ledgermq.broker.state.metadata_format import encode_op

START = ArchiveStart("g", "", (10, 1000), {})
PUT = ArchivePut("g", "d", 10, 19, 2000, 5)


def after(*ops: ArchiveOp) -> ArchiveState:
    metadata, copy = Metadata(), Metadata()
    for index, op in enumerate(ops):
        metadata.apply(index, 1, encode_op(op))
    copy.restore(metadata.dump())
    assert copy.fingerprint() == metadata.fingerprint()
    assert copy.archive is not None
    return copy.archive


def test_operations_that_do_not_continue_the_state_have_no_effect() -> None:
    stale = (START, PUT, ArchivePut("h", "e", 20, 29, 3000, 6), ArchiveGap("g", 20, 2000, 7))
    assert after(START, PUT, *stale) == ArchiveState("g", 10, 10, 1000, 20, 2000, "d", 5)


def test_new_generation_continues_the_pieces() -> None:
    assert after(START, PUT, ArchiveStop("g")).is_stopped
    assert not after(START, ArchiveStop("g"), ArchiveClaim("g", {})).is_stopped
    state = after(START, PUT, ArchiveStop("g"), ArchiveStart("h", "g", None, {"n0": "x"}))
    assert state == ArchiveState("h", 20, 10, 1000, 20, 2000, "d", 5, owners={"n0": "x"})


def test_adjacent_gaps_merge_and_the_list_is_bounded() -> None:
    state = after(START, PUT, ArchiveGap("g", 30, 3000, 7), ArchiveGap("g", 40, 4000, 8))
    assert (state.gaps, state.gap_count, state.gap_bytes) == (
        (Gap(20, 39, 2000, 4000, 5, 8),),
        1,
        2000,
    )
    ops: list[ArchiveOp] = [START]
    for n in range(11, 111, 2):
        ops += [ArchiveGap("g", n, n * 100, n), ArchivePut("g", "d", n, n, n * 100 + 100, n)]
    assert (len(after(*ops).gaps), after(*ops).gap_count) == (MAX_GAPS, 50)
