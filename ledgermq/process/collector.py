"""Schedules Python's garbage collector, so that its pauses do not grow with the heap.

Reference counts free nearly everything; the collector only finds cycles. A full collection visits
every object, which takes 0.7 s at a leader with 5,000 consumers. So only young objects are
collected regularly, and what lives long, such as a connection or a held request, must not be part
of a cycle when it ends. In case one is, a heap that slowly doubles gets a full collection.

A free-threaded Python has no generations, so Python's own trigger finds the young cycles there.
"""

import asyncio
import gc
import sys
import sysconfig
import time
from typing import Final

from ledgermq.base.heap import return_free_memory

# Python's own trigger counts allocations minus deallocations. While held requests replace each
# other it never fires, and then one collection visits all of them.
_YOUNG_S: Final = 0.05
# That trigger remains for bursts. At its default it fires between two rounds of a busy server,
# which then visits the same objects twice.
_YOUNG_OBJECTS: Final = 5000
_ROUNDS_PER_CHECK: Final = 200
# A process that uses less than this share of a core makes few objects, and skips rounds.
_IDLE_SHARE, _IDLE_ROUNDS = 0.02, 10
_NEVER: Final = 1 << 30
# Sizes are numbers of memory blocks. A full collection visits these in a few milliseconds.
_CHEAP_BLOCKS: Final = 50_000
# About 700 MB.
_MAX_ADDED_BLOCKS: Final = 10_000_000
_JUMP: Final = 1.1


class HeapSizes:
    """Decides when the heap may have so much garbage that a full collection is worth its pause.

    A leak grows slowly. A jump between two checks is state, such as the consumers of a new leader.
    """

    def __init__(self, blocks: int) -> None:
        self._at_start = blocks
        self.collected(blocks)

    def collected(self, blocks: int) -> None:
        """Note the size after a full collection."""
        self._collected = self._expected = self._last = blocks

    def is_due(self, blocks: int) -> bool:
        """Note the size at a check; return whether to collect all objects now."""
        jump = blocks - self._last if blocks >= self._last * _JUMP else 0
        self._expected, self._last = min(self._expected + jump, blocks), blocks
        return (
            blocks - self._at_start <= _CHEAP_BLOCKS
            or blocks >= 2 * self._expected
            or blocks - self._collected >= _MAX_ADDED_BLOCKS
        )


class Collector:
    """Takes over the schedule; create it in the event loop, when the server has started."""

    def __init__(self) -> None:
        # The objects of the start live until the end.
        gc.collect()
        gc.freeze()
        gc.set_threshold(_YOUNG_OBJECTS, gc.get_threshold()[1], _NEVER)
        self._sizes = HeapSizes(sys.getallocatedblocks())
        self._has_generations = not sysconfig.get_config_var("Py_GIL_DISABLED")
        self._run(1, 1, 0)

    def _run(self, round_number: int, rounds: int, before_s: float) -> None:
        """Collect, `rounds` after the last time; `before_s` was the process's CPU time then."""
        cpu_s = time.process_time()
        ahead = _IDLE_ROUNDS if cpu_s - before_s < _IDLE_SHARE * rounds * _YOUNG_S else 1
        loop = asyncio.get_running_loop()
        loop.call_later(ahead * _YOUNG_S, self._run, round_number + ahead, ahead, cpu_s)
        if self._has_generations:
            gc.collect(1)
        if round_number % _ROUNDS_PER_CHECK < rounds:
            self._check()

    def _check(self) -> None:
        if self._sizes.is_due(sys.getallocatedblocks()):
            gc.collect()
            self._sizes.collected(sys.getallocatedblocks())
        # A TLS connection needs 256 KiB in one piece, so clients that come and go leave gaps.
        return_free_memory()
