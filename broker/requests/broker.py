"""The broker's components and shared state, as its request handlers see them."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.delivery.invisible import GroupQueue
from ledgermq.broker.delivery.services import DeliveryServices
from ledgermq.broker.interfaces import Arrivals
from ledgermq.broker.layout.other_groups import OtherGroups
from ledgermq.broker.layout.service import Layouts
from ledgermq.broker.log.engine import Engine
from ledgermq.broker.state.clients import ClientTable
from ledgermq.broker.state.order_locks import OrderLocks
from ledgermq.broker.state.stats import StoreInfo
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.bodies.replication import ReplicationInfo
from ledgermq.remoting.bodies.stats import MessageQueue
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.message import peek_record
from ledgermq.remoting.process.values import Address

from .ack_batcher import AckBatcher
from .answered_reset import AnsweredReset
from .client_manager import ClientManager
from .leader_hint import LeaderHint
from .long_polling import LongPolling
from .recent_sends import RecentSends
from .send_appender import SendAppender
from .send_responses import SendResponses
from .topic_creation import TopicCreation
from .user_changes import UserChanges
from .user_sync import UserSync
from .waiting_pops import WaitingPops

# Takes the members to add, at most one, and the id of the one to remove.
Advance = Callable[[dict[str, Address], str | None], tuple[str, str]]
_CHECK_AGAIN_S = 1.0


@dataclass(frozen=True, kw_only=True)
class Operations:
    """The operations of the running process that admin requests use.

    Attributes:
        store_info: returns the statistics of the log.
        node_state: returns the statistics of this node in its group, or of a master's slaves.
        problems: returns the problems of a broker group, by the name of the statistic.
        check_archive: tries the archive's bucket or folder; returns what fails, else "".
        replication: returns the slaves of a master, or the master of a slave; None in a group.
        nodes: returns the ids of the group's members; none for a master.
        transfer: starts a leadership transfer to a member.
        advance: runs the next step of a membership change, see `MemberChanges`; None for a master.
        reaches_name_server: returns whether a name server responds to this node.
        config_changed: is called after a change of the configuration.
        routes_have_group_address: returns whether clients reach the leader at the group address.
    """

    store_info: Callable[[], Awaitable[StoreInfo]]
    node_state: Callable[[], Mapping[str, str]]
    problems: Callable[[], Mapping[str, str]]
    check_archive: Callable[[], Awaitable[str]]
    replication: Callable[[], ReplicationInfo | None]
    nodes: Callable[[], Iterable[str]]
    transfer: Callable[[str], None]
    advance: Advance | None
    reaches_name_server: Callable[[], Awaitable[bool]]
    config_changed: Callable[[], None]
    routes_have_group_address: Callable[[], bool] = lambda: False


class Broker:
    """The components of one broker, and the state that its request handlers share.

    Attributes:
        commit_offset: stores a consumer offset, on any node.
        find_queues: returns the readable queues of a topic in the whole cluster.
        polling: the held pulls.
        waiting_pops: the held pops.
        waiting_notifications: the held requests that ask whether a pop would find a message.
        acks: batches the acks of popped messages.
        manager: applies the changes of the client table.
        recent: recognises sends that repeat an earlier one.
        leader_hint: suggests to consumers from which node to pull next.
        last_reset: the last reset of offsets.
        running_queries: the queries by key that are in progress.
    """

    def __init__(
        self,
        config: BrokerConfig,
        engine: Engine,
        delivery: DeliveryServices,
        clients: ClientTable[Connection],
        access: Access,
        operations: Operations,
        *,
        commit_offset: Callable[[str, str, int, int], None],
        find_queues: Callable[[str], Awaitable[Sequence[MessageQueue]]],
        other_groups: OtherGroups,
    ) -> None:
        self.config = config
        self.engine = engine
        self.node = engine.node
        self.metadata = engine.metadata
        self.reader = engine.reader
        self.stats = engine.stats
        self.delivery = delivery
        self.popped = delivery.popped
        self.clients = clients
        self.access = access
        self.operations = operations
        self.commit_offset = commit_offset
        self.find_queues = find_queues
        self.polling = LongPolling()
        self.waiting_pops = WaitingPops()
        self.waiting_notifications = WaitingPops()
        self.acks = AckBatcher(delivery.popped)
        self.locks = OrderLocks()
        self.layouts = Layouts(engine.node, config, clients, other_groups)
        self.manager = ClientManager(clients, engine.node, config)
        self.answers = SendResponses(config)
        self.recent = RecentSends(engine.reader.read_record)
        self.appender = SendAppender(engine.node, self.answers, self.recent, self.layouts)
        self.new_topics = TopicCreation(engine.node, config)
        self.user_changes = UserChanges(engine.node, access)
        self.user_sync = UserSync(config, engine.node, access, self.user_changes, other_groups)
        self.leader_hint = LeaderHint(config.dleger_self_id)
        self.last_reset: AnsweredReset | None = None
        self.running_queries: set[tuple[Connection, tuple[str, ...]]] = set()
        delivery.popped.on_lease_end = self._lease_ended

    def has_expired(self, record: bytes) -> bool:
        """Whether a message has expired, although the log or the archive still has it."""
        peek = peek_record(record)
        first = self.metadata.expiry.first_offset(peek.topic.decode(), peek.queue_id)
        return peek.queue_offset < first

    # --- events -------------------------------------------------------------------------------

    def lead(self, ready: bool) -> None:
        """Start a leader's work, or release its state once this node stops accepting messages."""
        self.layouts.lead(ready)
        if not ready:
            self.waiting_pops.wake_all()
            self.waiting_notifications.wake_all()
            self.locks.clear()
            self.user_changes.stop_creating()

    def topic_changed(self, name: str) -> None:
        """Apply a change of a topic: held requests may now reach a cut, or pass one."""
        self.layouts.topic_changed(name)
        if name not in self.metadata.topics:
            # Their consumers return to offset 0, before a new topic of this name has messages.
            # Not at once: a leader trusts its queue ends only after it has applied the record.
            asyncio.get_running_loop().call_soon(self.polling.wake_topic, name)
        elif self.layouts.stored.get(name) is not None:
            self.polling.wake_topic(name)
            self.waiting_pops.wake_topic(name)
            self.waiting_notifications.wake_topic(name)

    def user_changed(self, name: str) -> None:
        """Apply a change of a user to its held requests and its connected clients."""
        if self.access.users.authenticates:
            self._check_again(name)
            # A request that passed the guard just before the change may be held a moment later.
            asyncio.get_running_loop().call_later(_CHECK_AGAIN_S, self._check_again, name)

    def _check_again(self, name: str) -> None:
        for held in (self.polling, self.waiting_pops, self.waiting_notifications):
            held.reject(partial(self.access.rejection, name))
        # Otherwise consumers keep their queues and producers get checks until they expire.
        for connection in self.clients.connections():
            if connection.account != name:
                continue
            if self.access.is_revoked(connection):
                self.manager.connection_closed(connection)
            for group, known in self.clients.groups_of(connection).items():
                if not self.access.may_consume(connection, group, known.subscriptions):
                    self.manager.notify(self.clients.unregister(connection, consumer_group=group))

    def arrived(self, arrivals: Arrivals | None) -> None:
        """Run held pulls and pops for new messages; None: run all."""
        if arrivals is None or self.polling.held:
            self.polling.arrived(arrivals)
        if arrivals is None or self.waiting_pops.names or self.waiting_notifications.names:
            self.waiting_pops.arrived(arrivals)
            self.waiting_notifications.arrived(arrivals)

    def _lease_ended(self, queue: GroupQueue) -> None:
        """Wake the held requests that wait for the end of a queue's ordered lease."""
        self.waiting_pops.lease_ended(queue)
        self.waiting_notifications.lease_ended(queue)
