"""Finds and recalls the tasks that brokers hold until their `eta`.

They wait in the brokers' timer wheel, among the delayed messages of all topics; see
`broker/delivery/delay_rules.py`. Java's brokers have no such topic, so nothing is found there.
"""

from collections.abc import AsyncGenerator, AsyncIterator
from typing import Final

from ledgermq.base.tasks import gather
from ledgermq.client.admin.admin import Admin
from ledgermq.client.admin.messages import recall
from ledgermq.client.admin.session import Session
from ledgermq.client.consumer.reader import Reader
from ledgermq.remoting.message import MessageExt, PropertyName
from ledgermq.remoting.message.recall_handle import RecallHandle
from ledgermq.remoting.names import RECALL_TOPIC, SCHEDULE_GROUP, WHEEL_TOPIC

_DUE: Final = "TIMER_OUT_MS"


class DelayedTasks:
    """The delayed tasks of all queues."""

    def __init__(self, admin: Admin, reader: Reader, session: Session) -> None:
        self._admin = admin
        self._reader = reader
        self._session = session

    async def find(self, topic: str) -> AsyncGenerator[list[RecallHandle]]:
        """Yield the tasks of a topic that are not recalled, in batches that are not empty."""
        known = {m.msg_id async for batch in self._read(RECALL_TOPIC, topic) for m in batch}
        async for batch in self._read(WHEEL_TOPIC, topic):
            # A message that has moved to another queue of the wheel is read twice.
            if new := {m.msg_id: m for m in batch if m.msg_id not in known}:
                known.update(new)
                yield [
                    RecallHandle(topic, m.broker_name, m.properties[_DUE], key)
                    for key, m in new.items()
                ]

    async def recall(self, topic: str, leaders: dict[str, str]) -> int:
        """Recall the tasks of a topic; return their number, without those that became due."""
        count = 0
        async for handles in self.find(topic):
            recalls = (recall(self._session, leaders[h.broker_name], h) for h in handles)
            count += sum(await gather(*recalls))
        return count

    async def _read(self, internal: str, topic: str) -> AsyncIterator[list[MessageExt]]:
        """Yield the messages for `topic` that wait in an internal topic."""
        # Two requests, so that a message that moves during one is between a start and an end.
        starts = {
            lag.queue: lag.committed for lag in await self._admin.lag(SCHEDULE_GROUP, internal)
        }
        for lag in await self._admin.lag(SCHEDULE_GROUP, internal):
            offset = starts.get(lag.queue, lag.committed)
            while offset < lag.end:
                pulled = await self._reader.read(lag.queue, offset)
                yield [
                    m for m in pulled.messages if m.properties.get(PropertyName.REAL_TOPIC) == topic
                ]
                offset = max(pulled.next_offset, offset + 1)
