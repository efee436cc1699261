"""The notes of `mqadmin doctor` about recent dead letters.

They are no findings, because a handler may reject messages on purpose.
"""

from collections.abc import Callable, Collection
from typing import Final

from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import gather
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.topics import topic_offsets
from ledgermq.remoting.names import DLQ_PREFIX

_RECENT_MS: Final = 3_600_000
_MAX_GROUPS: Final = 100


async def notes(
    session: Session, groups: Collection[str], now_ms: int, command: Callable[[str], str]
) -> list[str]:
    """Return a sentence for each of these consumer groups that has a recent dead letter."""

    async def note(group: str) -> str:
        try:
            queues = (await topic_offsets(session, DLQ_PREFIX + group)).values()
        except LedgerMQError:  # the findings name silent brokers, and the user may lack the right
            return ""
        stored = sum(queue.max_offset - queue.min_offset for queue in queues)
        if not stored or max(q.last_update_timestamp for q in queues) < now_ms - _RECENT_MS:
            return ""
        return (
            f"The group {group} has dead letters: {stored} in all, the newest from the last hour."
            f" To redeliver those not yet replayed: {command(f'replayDeadLetters -g {group}')}"
        )

    try:
        topics = set(await session.topics()) if groups else set()
    except LedgerMQError:
        return []
    having = sorted(group for group in groups if DLQ_PREFIX + group in topics)
    return list(filter(None, await gather(*map(note, having[:_MAX_GROUPS]))))
