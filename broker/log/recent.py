"""The loops of `MessageReader.read_recent`, which reads the messages of several pulls together."""

from collections.abc import Callable
from typing import Final

from ledgermq.base.errors import StorageError
from ledgermq.broker.queues.consume_queue import ConsumeQueue, Unit
from ledgermq.broker.queues.pulls import bytes_of
from ledgermq.compiled import twin_in

from .record_check import RecordCheck

# Pulls are read together until they have this many bytes.
_TOGETHER_BYTES: Final = 512 << 10

# A pull of a batch: queue id, queue offset, offset to commit, opaque, frame.
BatchedPull = tuple[int, int, int, int, bytes]
# A pull, its next queue offset, the first and the next offset of its queue, and its records.
Found = tuple[BatchedPull, int, int, int, bytes]
# A pull, its queue, the units of its messages, and the size of their records.
_Selected = tuple[BatchedPull, ConsumeQueue, list[Unit], int]


@twin_in("_pulls", StorageError=StorageError, TOGETHER_BYTES=_TOGETHER_BYTES)
def select_units(
    pulls: list[BatchedPull],
    queues: list[ConsumeQueue],
    at: int,
    limits: tuple[int, int, int],
    left: list[BatchedPull],
) -> tuple[int, list[_Selected], list[Unit]]:
    """Select the messages for one read of the log, from pull `at` on.

    Args:
        pulls: all pulls of the batch.
        queues: the queue of each.
        at: position of the first pull.
        limits: how many messages a pull gets, unless its queue ends before; and the maximum number
            and size of the records of a selected pull.
        left: gets the pulls that exceed a limit, or have no units in memory.

    Returns:
        The position of the next pull, the selected pulls, and all their units.
    """
    count, max_count, max_bytes = limits
    selected: list[_Selected] = []
    all_units: list[Unit] = []
    total = 0
    while at < len(pulls) and total <= _TOGETHER_BYTES:
        pull, queue = pulls[at], queues[at]
        at += 1
        _, offset, _, _, _ = pull
        wanted = min(count, queue.max_offset - offset)
        try:
            units = queue.read_nowait(offset, wanted) if 0 < wanted <= max_count else None
        except StorageError:
            units = None  # `MessageReader.find` reports it
        if units and len(units) == wanted and (size := bytes_of(units)) <= max_bytes:
            selected.append((pull, queue, units, size))
            all_units += units
            total += size
        else:
            left.append(pull)
    return at, selected, all_units


@twin_in("_pulls")
def split_records(
    selected: list[_Selected],
    heads: bytes,
    records: bytes,
    check_of: Callable[[int], RecordCheck],
    left: list[BatchedPull],
) -> list[Found]:
    """Give each selected pull its part of the records; if they fail their check, add it to `left`.

    `heads` and `records` are from `RecordSource.gather_nowait`. `check_of` takes a queue id.
    """
    found: list[Found] = []
    head_at = at = 0
    for pull, queue, units, size in selected:
        queue_id, offset, _, _, _ = pull
        check, offsets = check_of(queue_id), range(offset, offset + len(units))
        head_end, body = head_at + check.head_bytes * len(units), records[at : at + size]
        if check.passes(heads[head_at:head_end], body, units, offsets):
            found.append((pull, offsets.stop, queue.min_offset, queue.max_offset, body))
        else:
            left.append(pull)
        head_at, at = head_end, at + size
    return found
