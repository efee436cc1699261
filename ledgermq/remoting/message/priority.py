"""The priority of a message, and its level: the queue that stores it in a topic with priorities."""

from collections.abc import Mapping
from typing import Final

from .properties import PropertyName, whole_number

# The property. Source: MessageConst of RocketMQ 5.4.
PRIORITY: Final = "_SYS_MSG_PRIORITY_"
# Java and gRPC clients read a priority as a signed 32-bit number.
MAX_PRIORITY: Final = (1 << 31) - 1


def priority_of(properties: Mapping[str, str]) -> int | None:
    """Return a message's priority; None if the property is missing, negative or not a number."""
    priority = whole_number(properties.get(PRIORITY, ""), -1)
    return min(priority, MAX_PRIORITY) if priority >= 0 else None


def level_of(properties: Mapping[str, str], levels: int) -> int:
    """Return a message's queue in a topic with `levels` queues.

    A message with a sharding key has level 0, so that the messages of one key stay in order.
    """
    if PropertyName.SHARDING_KEY in properties:
        return 0
    return min(priority_of(properties) or 0, max(levels - 1, 0))
