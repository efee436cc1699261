"""Reports what a topic change does to the unread messages in the read queues that it removes.

ledgermq's brokers keep the queues that store messages. With `force`, or at Java's brokers, those
messages become hidden.
"""

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress

from ledgermq.client.errors import ClientError
from ledgermq.remoting.bodies.registration import KEEP_UNREAD_FOR, TopicConfig, kept_queues_text

from .groups import groups_at, progress_at
from .session import Session
from .topics import topic_config
from .updates import Update


@asynccontextmanager
async def reporting_queues(
    session: Session, updates: Mapping[str, Update[TopicConfig]], warn: Callable[[str], None]
) -> AsyncIterator[None]:
    """A context for the change; afterwards each update has the read queues that are in effect.

    It warns of the queues that each leader keeps, and once for each group that loses messages.
    """
    lags = {address: await _lags(session, address, update) for address, update in updates.items()}
    yield
    for address, update in updates.items():
        new, topic = update.after, update.after.topic_name
        asked, writes = new.read_queue_nums, new.write_queue_nums
        with suppress(ClientError):  # the change needs neither these rights nor these responses
            may_keep = update.before or writes > asked
            now = await topic_config(session, address, topic) if may_keep else None
            if now and now.read_queue_nums > asked:
                new.read_queue_nums = now.read_queue_nums
                warn(f"at {address}, {kept_queues_text(topic, now.read_queue_nums, asked, writes)}")
        reads = new.read_queue_nums
        for group, by_queue in lags[address].items():
            if lag := sum(count for queue_id, count in by_queue.items() if queue_id >= reads):
                warn(
                    f"this change hides {lag} unread messages of {topic} at {address} from the"
                    f" consumer group {group}. To deliver them, keep {max(by_queue) + 1} read"
                    f" queues (-r) until the queues from {reads} on are consumed"
                )


async def _lags(
    session: Session, address: str, update: Update[TopicConfig]
) -> dict[str, dict[int, int]]:
    """Return the lag by consumer group and queue id, if the update removes read queues."""
    old, found = update.before, dict[str, dict[int, int]]()
    if old is None or update.after.read_queue_nums >= old.read_queue_nums:
        return found
    topic, kept = old.topic_name, old.attributes.get(KEEP_UNREAD_FOR)
    with suppress(ClientError):
        for group in sorted({*await groups_at(session, address, topic), *filter(None, [kept])}):
            queues = (await progress_at(session, address, group, topic)).offset_table
            found[group] = {queue.queue_id: at.lag for queue, at in queues.items()}
    return found
