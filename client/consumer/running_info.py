"""A consumer's state for `mqadmin consumerStatus`, which a broker requests from it (307)."""

import sys
import threading
import traceback
from collections.abc import Iterable

from ledgermq.remoting.bodies.consumer import ProcessQueueInfo
from ledgermq.remoting.bodies.stats import MessageQueue as QueueKey

from .assignment import Assignment

_MIB = 1 << 20


def queue_table(assignments: Iterable[Assignment]) -> dict[QueueKey, ProcessQueueInfo]:
    """Return offsets, cached messages and last activity of each queue that is being pulled."""
    table: dict[QueueKey, ProcessQueueInfo] = {}
    for a in assignments:
        if a.process_queue is None:
            continue
        first, last = a.process_queue.span or (0, 0)
        name = a.queue
        key = QueueKey(topic=name.topic, broker_name=name.broker_name, queue_id=name.queue_id)
        table[key] = ProcessQueueInfo(
            commit_offset=a.process_queue.committable,
            cached_msg_min_offset=first,
            cached_msg_max_offset=last,
            cached_msg_count=len(a.process_queue),
            cached_msg_size_in_mib=a.process_queue.cached_bytes // _MIB,
            droped=a.process_queue.dropped,
            last_pull_timestamp=a.last_pull_ms,
            last_consume_timestamp=a.last_ack_ms,
        )
    return table


def thread_stacks() -> str:
    """Return the stack of every thread of this process, as `jstack` does for Java."""
    names = {t.ident: t.name for t in threading.enumerate()}
    return "\n".join(
        f"{names.get(ident, ident)}\n{''.join(traceback.format_stack(frame))}"
        for ident, frame in sys._current_frames().items()
    )
