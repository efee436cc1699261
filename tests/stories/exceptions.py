"""What the model tolerates. Each exception quotes the manual; a test finds each quotation there."""

from enum import Enum
from typing import NamedTuple


class Manual(Enum):
    """A page below docs/, and its words."""

    RETRY_ELSEWHERE = "failover.md", "It may then be stored twice."
    KEYS_WAIT = "scale.md", "While a whole broker group is down, sends of its keys time out"
    OUTAGE = "python.md", "During an outage, `send` retries until its `timeout`"
    KILL_REPEATS = "guarantees.md", "After a kill, consumers may repeat the last 0.2 s"
    KILLED_WORKER = "python.md", "its queues repeat everything since their committed offsets"
    KILLED_FILTER = "clients.md", "killed member counts for 40 s more, or 135 s with gRPC"
    CLASSIC_STOPS = "clients.md", "at the committed offsets, and repeat all later messages"
    DEAD_LETTERS = "operate.md", "recent messages, most became dead letters"
    ORDERED_TO_POPS = "clients.md", "hands pops only the offset of its slowest key"
    LOST_NOTE = "failover.md", "repeated if the leader changes during the hand-over"
    LOST_LOOK = "clients.md", "unless the leader changes first; pops too"
    OTHER_READER = "failover.md", "or if another kind of consumer follows"
    POLLED_QUEUE_MOVES = "python.md", "to or from it repeats its uncommitted"
    NO_RETRIES = "clients.md", "read no retries; these stay in the lag"
    RESIZE = "scale.md", "**new messages can overtake the backlog of their key**"
    SPLIT_KEYS = "keys.md", "`mqadmin doctor` names the topic for an hour"
    UNORDERED_CUT = "guarantees.md", "keep each key in order for ordered consumers"


class Refusal(NamedTuple):
    """A refusal of a step, and the test that shows the harm which it prevents."""

    words: str
    test: str


_LITE_TESTS = "tests/integration/client/test_lite_queues.py"
LITE_BACKLOG = Refusal(
    "would overtake", f"{_LITE_TESTS}::test_a_send_after_the_first_check_prevents_the_change"
)
SPLIT_NAME = Refusal(
    "has got another queue",
    f"{_LITE_TESTS}::test_a_name_with_another_queue_cannot_start_before_the_change",
)
