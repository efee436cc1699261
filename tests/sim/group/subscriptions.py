"""The topics and consumer groups of the runs with clients; their names are at the limits."""

from typing import NamedTuple


class Subscription(NamedTuple):
    """A topic and the only consumer group that pops it.

    Attributes:
        group: "" if no group pops the topic.
        kept: the topic has `keep.unread.for` with this group.
        in_order: the group pops in order.
        absent: the group pops nothing until the faults are over.
        by_priority: the topic has the type PRIORITY.
        is_deleted: an operator deletes the topic, and creates it again.
    """

    group: str
    topic: str
    kept: bool = False
    in_order: bool = False
    absent: bool = False
    by_priority: bool = False
    is_deleted: bool = False

    @property
    def attributes(self) -> str:
        """The topic's attributes, as a request sets them."""
        kept = [f"+keep.unread.for={self.group}"] if self.kept else []
        kind = "FIFO" if self.in_order else "PRIORITY" if self.by_priority else ""
        return ",".join(kept + ([f"+message.type={kind}"] if kind else []))


# Fills most of the disk in some runs.
BACKLOG = Subscription("billing", "eu_tasks", kept=True, absent=True)
# An operator deletes this topic. Joined with "_", it and the group "billing_eu" equal `BACKLOG`.
DELETED_TOPIC = "tasks"
# Its retry topic cannot have a valid name, so the broker may reject it.
TOO_LONG = Subscription("G" * 130, "U" * 127, kept=True, absent=True)
# Its messages expire with their file, so the broker never copies them.
EXPIRING = Subscription("billing_eu", "orders")

SUBSCRIPTIONS = (
    BACKLOG,
    TOO_LONG,
    # The longest names that leave room for the retry topic's prefix and separator.
    Subscription("g" * 120, "T" * 127, kept=True),
    # These two are equal when joined with "_".
    Subscription("billing", "eu_orders", kept=True),
    EXPIRING,
    Subscription("ledger", "postings", in_order=True),
    Subscription("audit", "journal", kept=True, in_order=True, absent=True),
    Subscription("dispatch", "jobs", kept=True, by_priority=True),
)
