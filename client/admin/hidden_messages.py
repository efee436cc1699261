"""Warns of a topic change that hides unread messages, because it removes their read queues."""

from collections.abc import Callable, Mapping
from contextlib import suppress

from ledgermq.client.errors import ClientError
from ledgermq.remoting.bodies.registration import KEEP_UNREAD_FOR, TopicConfig

from .groups import groups_at, progress_at
from .session import Session
from .updates import Update


async def warn_of_hiding(
    session: Session, updates: Mapping[str, Update[TopicConfig]], warn: Callable[[str], None]
) -> None:
    """Warn once for each consumer group and leader's address; call it before the change."""
    for address, update in updates.items():
        old, reads = update.before, update.after.read_queue_nums
        if old is None or reads >= old.read_queue_nums:
            continue
        topic, kept = old.topic_name, old.attributes.get(KEEP_UNREAD_FOR)
        with suppress(ClientError):  # the change needs neither these rights nor these answers
            groups = {*await groups_at(session, address, topic), *filter(None, [kept])}
            for group in sorted(groups):
                queues = (await progress_at(session, address, group, topic)).offset_table
                if lag := sum(at.lag for queue, at in queues.items() if queue.queue_id >= reads):
                    warn(
                        f"this change hides {lag} unread messages of {topic} at {address} from the"
                        f" consumer group {group}. To deliver them, keep {old.read_queue_nums}"
                        f" read queues (-r) until the queues from {reads} on are consumed"
                    )
