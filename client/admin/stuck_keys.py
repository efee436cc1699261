"""Lists the stuck keys of a consumer group that is ordered by key."""

from dataclasses import dataclass

from ledgermq.client.result import MessageQueue
from ledgermq.remoting.bodies.pop import MAX_STUCK_KEYS, StuckKeyInfo, StuckKeyList
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.client import GroupRequest

from .session import Session


@dataclass(frozen=True, slots=True)
class StuckKey:
    """A key whose first unfinished message fails or hangs, from `Admin.stuck_keys`.

    Example:
        for stuck in await admin.stuck_keys("ledger"):
            print(stuck.key, stuck.waiting, stuck.error)

    Attributes:
        key: one of more than 96 characters ends in a digest, which `Admin.skip_key` accepts.
        queue, offset, message_id: of the message.
        age: the seconds since the message was stored.
        waiting: about how many messages of the key are unfinished, including this one.
        failures: its failed deliveries.
        error: the handler's last exception, or that its consumer has crashed. It is empty if the
            handler hangs, and for gRPC clients, which report no exceptions.
    """

    key: str
    queue: MessageQueue
    offset: int
    message_id: str
    age: float
    waiting: int
    failures: int
    error: str

    @property
    def topic(self) -> str:
        """The topic that has the message."""
        return self.queue.topic


async def stuck_keys(session: Session, group: str) -> list[StuckKey]:
    """Return the oldest stuck keys at all leaders; Java's brokers list none."""

    async def ask(session: Session, address: str) -> StuckKeyList | None:
        code, unsupported = RequestCode.GET_STUCK_KEYS, ResponseCode.REQUEST_CODE_NOT_SUPPORTED
        return await session.find(
            address, code, StuckKeyList, GroupRequest(group=group), unsupported
        )

    lists = await session.at_leaders(ask)
    found = [_stuck_key(name, info) for name, own in lists.items() for info in own.keys]
    return sorted(found, key=lambda stuck: -stuck.age)[:MAX_STUCK_KEYS]


def _stuck_key(broker_name: str, info: StuckKeyInfo) -> StuckKey:
    queue, age = MessageQueue(info.topic, broker_name, info.queue_id), info.age_ms / 1000
    return StuckKey(
        info.key, queue, info.offset, info.message_id, age, info.waiting, info.failures, info.error
    )
