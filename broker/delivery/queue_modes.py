"""Decides whether a consumer group pulls a queue or pops it, while it has members of both kinds.

Both kinds use the group's offset, but a member that pulls reads it only once. So pulls have
precedence, and pops skip a queue that is *pulled*:

- In a group by key, that is a queue with an ordered lock. Without one, members may not pull.
- In other groups, it is each queue of a topic that a pulling member subscribes.

A member gets the lock of a queue only after the queue's ordered leases have ended. Nothing is
stored: members that pull send heartbeats to all nodes, so a new leader knows them.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from ledgermq.base import budget
from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.base.override import override
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.log.leader_task import LeaderTask
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.state import topics
from ledgermq.broker.state.clients import ClientTable, Member
from ledgermq.broker.state.order_locks import LOCK_LIVE_MS, RELOCK_MS, OrderLocks
from ledgermq.remoting.bodies.group import BY_KEY, LITE_TOPIC, ORDER_BY
from ledgermq.remoting.bodies.stats import MessageQueue
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.connection import Connection

from .invisible import GroupQueue
from .popped import PoppedMessages

_ROUND_S: Final = 0.5
# Pops skip a queue for so long after a lock was withheld, until the member asks again; and after an
# unlock, because a Java consumer that stops commits its offsets after that.
_WITHHELD_MS, _UNLOCKED_MS = 3000, 1500
# A rejection is reported for so long. Java and Go repeat a rejected pull after 3 s.
_REPORTED_MS: Final = 10_000


class QueueModes(LeaderTask):
    """Keeps the pulls and the pops of a consumer group apart.

    Attributes:
        on_withheld: called with consumer groups whose members should ask for their locks again.
    """

    def __init__(
        self,
        config: BrokerConfig,
        node: BrokerNode,
        clients: ClientTable[Connection],
        locks: OrderLocks,
        popped: PoppedMessages,
    ) -> None:
        super().__init__()
        self.on_withheld: Callable[[list[str]], None] = lambda _groups: None
        self._config = config
        self._node = node
        self._metadata = node.metadata
        self._clients = clients
        self._locks = locks
        self._popped = popped
        self._leads_ms = 0
        # Until when queues of groups by key count as pulled without a lock.
        self._reserved_ms: dict[GroupQueue, int] = {}
        # By consumer group: the end of the time that `ordered_by_key` grants.
        self._draining_ms: dict[str, int] = {}
        # The queues that a pop has skipped, and the groups with a withheld lock.
        self._skipped: dict[GroupQueue, None] = {}
        self._withheld: dict[str, None] = {}
        # By consumer group: the time and the text of the last rejection of a pull.
        self._rejections: dict[str, tuple[int, str]] = {}

    @override
    def lead(self, ready: bool) -> None:
        super().lead(ready)
        self._leads_ms = mono_ms()
        self._reserved_ms, self._skipped, self._withheld, self._rejections = {}, {}, {}, {}

    def is_by_key(self, group: str) -> bool:
        """Whether this broker orders a consumer group by key."""
        settings = self._metadata.groups.get(group)
        if settings is None or not settings.attributes:
            return False
        return settings.is_ordered_by_key and self._config.in_group

    # --- pops ---------------------------------------------------------------------------------

    def is_pulled(self, queue: GroupQueue) -> bool:
        """Whether a member may be handling messages that it has pulled from a queue."""
        if not self.is_by_key(queue.group):
            return self._has_pullers(queue)
        if self._is_lite(queue.group):
            return False
        if self._holder(queue) or queue in self._reserved_ms:
            return True
        if not self._has_pullers(queue):
            return False
        return self._is_draining(queue) or self._awaits_locks(queue.group)

    def ordered_by_key(self, group: str) -> None:
        """Let the members of a group that has just got this order finish what they have pulled."""
        self._draining_ms[group] = mono_ms() + LOCK_LIVE_MS

    def _is_draining(self, queue: GroupQueue) -> bool:
        offset = self._popped.position(queue) or 0
        return queue.group in self._draining_ms and self._clients.pull_offset(*queue) > offset

    def skips(self, queue: GroupQueue) -> bool:
        """Whether a pop must skip a queue; the group's held pops are woken when that ends."""
        if is_pulled := self.is_pulled(queue):
            self._skipped[queue] = None
        return is_pulled

    def _has_pullers(self, queue: GroupQueue) -> bool:
        """Java's push consumers send the same heartbeats when a request mode makes them pop."""
        group, topic, _ = queue
        return self._clients.has_pullers(group, topic) and not self._metadata.offset(
            group, topic, topics.REQUEST_MODE_ID
        )

    def _is_lite(self, group: str) -> bool:
        return bool(self._metadata.groups[group].lite_topic)

    # --- locks --------------------------------------------------------------------------------

    def prepare_lock(self, queue: GroupQueue, *, ordered: bool) -> bool:
        """Take a queue from the pops for a member that asks for its lock; False: not yet."""
        is_by_key = self.is_by_key(queue.group)
        if is_by_key and (not ordered or self._is_lite(queue.group)):
            return True  # the rejection of its pulls tells the member why it gets nothing
        if not (is_by_key or self._popped.is_ready) or self._popped.hand_over(queue):
            self._reserved_ms.pop(queue, None)
            return True
        self._reserved_ms[queue] = mono_ms() + _WITHHELD_MS
        self._withheld[queue.group] = None
        return False

    def before_unlock(self, queue: GroupQueue, client_id: str) -> None:
        """Let pops have a queue soon, if this client holds its lock."""
        if self.is_by_key(queue.group) and self._holder(queue) == client_id:
            self._reserved_ms[queue] = mono_ms() + _UNLOCKED_MS
            self._clients.pulled(queue.group, queue.topic, {queue.queue_id: 0})

    def _holder(self, queue: GroupQueue) -> str:
        group, topic, queue_id = queue
        key = MessageQueue(broker_name=self._config.broker_name, topic=topic, queue_id=queue_id)
        if not self._locks.holder(group, key):
            return ""
        return self._locks.ordered_holder(group, key, mono_ms(), self._clients.consumer_ids(group))

    def _awaits_locks(self, group: str) -> bool:
        """Whether a member may still rely on a lock of the previous leader."""
        return mono_ms() - self._leads_ms < RELOCK_MS and any(
            member.joined_ms < self._leads_ms for member in self._clients.pulling_members(group)
        )

    # --- pulls of groups by key ---------------------------------------------------------------

    def admits_pull(self, queue: GroupQueue, member: Member | None, *, may_reject: bool) -> bool:
        """Whether a member may pull a queue now; None: its connection has sent no heartbeat.

        Raises:
            PeerError: NO_PERMISSION; such a consumer cannot keep the group's order.
        """
        group, is_lite = queue.group, self._is_lite(queue.group)
        if not is_lite:
            holder = self._holder(queue)
            if holder and (member is None or member.client_id == holder):
                return True
            if not self._node.ready or self._awaits_locks(group) or queue in self._reserved_ms:
                return False
        # Java's push consumers pull the retry topic even if they pop their topics.
        if not may_reject or topics.is_retry(queue.topic):
            return False
        text = _rejection(group, member.client_id if member else "a member", is_lite=is_lite)
        if self._node.ready:
            self._rejections[group] = mono_ms(), text
        raise PeerError(ResponseCode.NO_PERMISSION, text)

    def rejection(self, group: str) -> str:
        """Return why the pulls of a consumer group's member are being rejected; else ""."""
        return self._rejections.get(group, (0, ""))[1]

    def undoes_pops(self, queue: GroupQueue, offset: int) -> bool:
        """Whether a commit is the outdated offset that a rejected member keeps sending."""
        is_mixed = self.is_by_key(queue.group) and self._has_pullers(queue)
        return is_mixed and offset < (self._popped.position(queue) or 0) and not self._holder(queue)

    # --- rounds -------------------------------------------------------------------------------

    @override
    async def _run(self) -> None:
        while True:
            await asyncio.sleep(_ROUND_S)
            now_ms = mono_ms()
            self._reserved_ms = {q: ms for q, ms in self._reserved_ms.items() if ms > now_ms}
            self._draining_ms = {g: ms for g, ms in self._draining_ms.items() if ms > now_ms}
            since_ms = now_ms - _REPORTED_MS
            self._rejections = {g: r for g, r in self._rejections.items() if r[0] > since_ms}
            withheld, self._withheld = self._withheld, {}
            self.on_withheld(list(withheld))
            for queue in list(self._skipped):
                if not self.is_pulled(queue):
                    del self._skipped[queue]
                    self._popped.on_lease_end(queue)
                await budget.pause()


def _rejection(group: str, client: str, *, is_lite: bool) -> str:
    if is_lite:
        return (
            f"consumer group {group} has {LITE_TOPIC}, but {client} pulls, and would get the"
            " messages of all names. Use a lite consumer, or another consumer group"
        )
    return (
        f"consumer group {group} has {ORDER_BY}={BY_KEY}, but {client} pulls without the ordered"
        " lock of its queue, and would reorder keys. Use SimpleConsumer, a gRPC client or an"
        " ordered consumer (ordered=True, MessageListenerOrderly). Or stop the consumers and run:"
        f" mqadmin updateSubGroup -c CLUSTER -g {group} --attributes=-{ORDER_BY}"
    )
