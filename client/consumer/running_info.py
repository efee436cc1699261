"""A consumer's state for `mqadmin consumerStatus`, which a broker requests from it (307)."""

import asyncio
import sys
import threading
import traceback
from collections.abc import Iterable, Iterator
from itertools import dropwhile
from types import FrameType

from ledgermq.client.result import MessageQueue
from ledgermq.remoting.bodies.consumer import HandlerInfo, ProcessQueueInfo
from ledgermq.remoting.bodies.stats import MessageQueue as QueueKey

from .handlers.pacer import paced_by
from .pull.assignment import Assignment, Received

_MIB = 1 << 20
# The innermost frames of a handler that are reported.
_MAX_FRAMES = 20
# A longer timeout is reported as this one, because infinity is no whole number.
_LONGEST_S = 1e9


def queue_table(assignments: Iterable[Assignment]) -> dict[QueueKey, ProcessQueueInfo]:
    """Return offsets, cached messages and last activity of each queue that is being pulled."""
    table: dict[QueueKey, ProcessQueueInfo] = {}
    for a in assignments:
        if a.process_queue is None:
            continue
        first, last = a.process_queue.span or (0, 0)
        table[queue_key(a.queue)] = ProcessQueueInfo(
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


def queue_key(queue: MessageQueue) -> QueueKey:
    """Return a queue as brokers name it."""
    return QueueKey(topic=queue.topic, broker_name=queue.broker_name, queue_id=queue.queue_id)


def handler_info(received: Received, *, failed: bool = False) -> HandlerInfo:
    """Describe a message that the program has, or whose last delivery has `failed`."""
    return HandlerInfo(
        queue=queue_key(received.assignment.queue),
        offset=received.offset,
        failures=received.message.reconsume_times + failed,
    )


def reported_ms(timeout_s: float | None) -> int:
    """Return a handler's timeout as `HandlerInfo.timeout_ms`."""
    return int(min(timeout_s or 0, _LONGEST_S) * 1000)


def stack_of(owner: object) -> str:
    """Return the stack of a task, or of the thread with this id, from the handler on."""
    frames = []
    if isinstance(owner, asyncio.Task):
        frames = list(_awaiting(owner.get_coro()))
    elif isinstance(owner, int) and (frame := sys._current_frames().get(owner)):
        frames = list(traceback.walk_stack(frame))[::-1]
    frames = list(dropwhile(_calls_handlers, frames)) or frames
    return "".join(traceback.StackSummary.extract(iter(frames[-_MAX_FRAMES:])).format())


def _calls_handlers(place: tuple[FrameType, int]) -> bool:
    package = str(place[0].f_globals.get("__name__")).partition(".")[0]
    return package in ("ledgermq", "threading", "concurrent")


def _awaiting(coroutine: object) -> Iterator[tuple[FrameType, int]]:
    """Yield the frames of a suspended coroutine; `Task.get_stack` has only the outermost one."""
    while frame := getattr(coroutine, "cr_frame", None) or getattr(coroutine, "gi_frame", None):
        yield frame, frame.f_lineno
        awaited = getattr(coroutine, "cr_await", None) or getattr(coroutine, "gi_yieldfrom", None)
        coroutine = paced_by(frame) or awaited


def thread_stacks(handlers: Iterable[HandlerInfo]) -> str:
    """Return the stack of every handler and thread of this process, as `jstack` does for Java."""
    names = {t.ident: t.name for t in threading.enumerate()}
    of_handlers = [
        f"handler of offset {h.offset} in queue {h.queue.queue_id} of {h.queue.topic} on"
        f" {h.queue.broker_name}, for {h.running_ms // 1000} s\n{h.stack}"
        for h in handlers
        if h.stack
    ]
    of_threads = [
        f"{names.get(ident, ident)}\n{''.join(traceback.format_stack(frame))}"
        for ident, frame in sys._current_frames().items()
    ]
    return "\n".join(of_handlers + of_threads)
