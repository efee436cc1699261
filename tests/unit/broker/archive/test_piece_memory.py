import sys

import pytest

from ledgermq.broker.archive.piece_memory import PieceMemory


@pytest.mark.skipif(sys.platform != "linux", reason="other systems cannot resize a mapping")
def test_pages_are_used_again_and_can_grow() -> None:
    memory = PieceMemory()
    memory.take([3])[0][:] = b"old"
    again, larger = memory.take([3, 1 << 20])
    assert (again, len(larger)) == (b"old", 1 << 20)


def test_buffer_that_a_late_put_still_reads_does_not_change() -> None:
    memory = PieceMemory()
    part = memory.take([4])[0][1:]
    part[:] = b"old"
    memory.take([4])[0][:] = b"next"
    assert part == b"old"
