"""Finds the times in which the disk completes no fsync, and removes them from a record.

The nodes of a drill share one disk with each other and with the rest of the machine. While it
stalls, a leader with SYNC_FLUSH acknowledges nothing, however fast it took over.
"""

import multiprocessing
import os
import tempfile
import time
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import accumulate
from multiprocessing.connection import Connection

from ledgermq.base.flush import flush_to_disk
from ledgermq.tooling.report.figures import MS
from ledgermq.tooling.report.record import RunRecord, Span

# An fsync that takes longer is a stall.
STALL_MS = 20
_INTERVAL_S = 0.01


@contextmanager
def watching() -> Iterator[list[Span]]:
    """Probe the disk of the temporary folder; after the block, the list has the stalls."""
    stalls: list[Span] = []
    # A thread would also measure the pauses of this process, which runs the client.
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    probe = context.Process(target=_probe, args=(theirs,), daemon=True)
    probe.start()
    theirs.close()
    with ours:
        yield stalls
        ours.send("stop")
        stalls += ours.recv()
    probe.join()


def _probe(parent: Connection) -> None:
    stalls = []
    with tempfile.TemporaryFile() as file:
        while not parent.poll(_INTERVAL_S):
            begun_ns = time.monotonic_ns()
            os.pwrite(file.fileno(), b"x", 0)
            flush_to_disk(file.fileno(), data_only=True)
            sync = Span(begun_ns, time.monotonic_ns())
            if sync.length_ns > STALL_MS * MS:
                stalls.append(sync)
    parent.send(stalls)


def without(stalls: Sequence[Span], record: RunRecord) -> RunRecord:
    """Return the faults and answers of `record` on a clock that stands still during `stalls`."""
    begins = [stall.begun_ns for stall in stalls]
    totals = list(accumulate(stall.length_ns for stall in stalls))

    def shifted(at_ns: int) -> int:
        last = bisect_right(begins, at_ns) - 1
        return at_ns if last < 0 else max(at_ns, stalls[last].ended_ns) - totals[last]

    return replace(
        record,
        begun_ns=shifted(record.begun_ns),
        ended_ns=shifted(record.ended_ns),
        answers_ns=[shifted(at_ns) for at_ns in record.answers_ns],
        faults=[
            fault._replace(begun_ns=shifted(fault.begun_ns), healed_ns=shifted(fault.healed_ns))
            for fault in record.faults
        ],
    )
