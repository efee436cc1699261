"""AMQP's priorities: the levels that a queue declares, and the priority of a task. No I/O."""

from collections.abc import Mapping
from typing import Any, Final

from ledgermq.client.errors import InvalidArgument

# AMQP has one byte for a priority.
_MAX_PRIORITY: Final = 255


def declared_levels(queue: str, arguments: Mapping[str, Any]) -> int:
    """Return the number of priority levels in a queue's arguments; 0 if it has no priorities.

    Raises:
        InvalidArgument: `x-max-priority` is not a number from 0 to 255.
    """
    highest = arguments.get("x-max-priority") or 0
    if not isinstance(highest, int) or not 0 <= highest <= _MAX_PRIORITY:
        raise InvalidArgument(
            f"queue {queue} has max_priority={highest!r}", f"Give an int from 0 to {_MAX_PRIORITY}"
        )
    return highest + 1 if highest else 0


def task_priority(payload: Mapping[str, Any]) -> int:
    """Return a task's priority; as in Kombu's other transports, a value that is no number is 0."""
    try:
        return min(max(int(payload["properties"].get("priority")), 0), _MAX_PRIORITY)
    except TypeError, ValueError, OverflowError:
        return 0
