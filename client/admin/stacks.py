"""Picks the stack of a hanging handler from a consumer's report. No I/O."""

import re
from collections import Counter
from typing import Final

from ledgermq.remoting.bodies.consumer import ConsumerRunningInfo
from ledgermq.remoting.bodies.health import Cause

_MAX_LINES: Final = 24
_MAX_LINE_CHARS: Final = 300
# The frame of a Java client that calls a listener: of the remoting client, or of the gRPC client.
_CALLS_LISTENER: Final = re.compile(r"\$ConsumeRequest\.run\(|\.ConsumeTask\.call\(")


def handler_stack(info: ConsumerRunningInfo, group: str, cause: Cause) -> str:
    """Return the stack of the handler that has the cause's message, or of any busy one; or ""."""
    place = cause.broker_name, cause.topic, cause.queue_ids[0], cause.offset
    stacks = {
        (h.queue.broker_name, h.queue.topic, h.queue.queue_id, h.offset): h.stack
        for h in info.handlers or ()
        if h.stack
    }
    if stacks:
        lines = (stacks.get(place) or next(iter(stacks.values()))).splitlines()[-_MAX_LINES:]
    else:
        lines = _java_listener(info.jstack or "", group)[:_MAX_LINES]
    return "\n".join(line[:_MAX_LINE_CHARS] for line in lines)


def _java_listener(jstack: str, group: str) -> list[str]:
    """Return the most frequent stack in a listener; Java does not report a thread's message.

    Each line of a thread starts with the thread's name, which may have that of its consumer group.
    """
    found: list[tuple[str, tuple[str, ...]]] = []
    for thread in jstack.split("\n\n"):
        head, *lines = thread.strip().splitlines() or [""]
        name = head.partition("TID:")[0].strip()
        frames = [line.removeprefix(name).strip() for line in lines]
        last = next((n for n, frame in enumerate(frames) if _CALLS_LISTENER.search(frame)), None)
        if last is not None:
            found.append((name, tuple(frames[: last + 1])))
    own = [one for one in found if one[0].rpartition("_")[0] == f"ConsumeMessageThread_{group}"]
    names = {frames: name for name, frames in own or found}
    for stack, count in Counter(frames for _, frames in own or found).most_common(1):
        others = f" and {count - 1} more" if count > 1 else ""
        return [f"thread {names[stack]}{others}", *(f"  at {frame}" for frame in stack)]
    return []
