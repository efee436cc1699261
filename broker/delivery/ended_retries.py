"""Recognises the retries that waited for their delay at a skip, or at their group's deletion.

They are among the delayed messages of all groups, so only the time of that change is stored.
"""

from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.state.hidden_rows import RETRIES_ENDED_ID
from ledgermq.remoting.names import RETRY_PREFIX, SCHEDULE_TOPIC


def ended_row(group: str) -> tuple[str, str, int]:
    """Return the row with that time. It is not in the retry topic, which may be deleted too."""
    return group, SCHEDULE_TOPIC, RETRIES_ENDED_ID


def has_ended(node: BrokerNode, real_topic: str, store_ms: int) -> bool:
    """Whether a delayed message is such a retry."""
    group = real_topic.removeprefix(RETRY_PREFIX)
    return group != real_topic and 0 < store_ms < (node.query_offset(*ended_row(group)) or 0)
