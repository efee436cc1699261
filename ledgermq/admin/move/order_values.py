"""The name servers' queue lists for ordered topics, as in "broker-a:4;RaftNode00:4".

With `orderMessageEnable`, Java producers use such a list instead of the topic's route.
"""

from collections.abc import Mapping

from ledgermq.client.admin.name_servers import ORDER_NAMESPACE, put_value
from ledgermq.client.admin.session import Session


def order_value(queues: Mapping[str, int]) -> str:
    """Return the list for these write queues; if all are 0, a list that stops producers."""
    used = {name: count for name, count in queues.items() if count} or queues
    return ";".join(f"{name}:{count}" for name, count in sorted(used.items()))


def names_in(value: str) -> set[str]:
    """Return the broker names in a list."""
    return {part.rpartition(":")[0] for part in value.split(";")}


async def put_order_value(session: Session, topic: str, value: str) -> None:
    """Store a topic's list at all name servers."""
    await put_value(session, ORDER_NAMESPACE, topic, value)
