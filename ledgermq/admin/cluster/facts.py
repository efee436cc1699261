"""The state of a cluster as its servers report it: the input of the tools' decisions. No I/O."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from ledgermq.client.admin.status import BrokerStatus
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.bodies.route import DISK_STATE


@dataclass(frozen=True, slots=True)
class Members:
    """The connected consumers of a group.

    Attributes:
        count: how many there are.
        broadcasting: whether each gets all messages.
        orderly: whether they process each queue in order.
        topics: the topics that they subscribe to.
    """

    count: int
    broadcasting: bool = False
    orderly: bool = False
    topics: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Broker:
    """The leader of a broker group, or a master.

    Attributes:
        name: its brokerName.
        cluster: its cluster.
        address: host:port.
        config: its configuration (request 26).
        status: its status (request 28).
        topics: its topics, without system, retry and dead-letter topics (request 21).
        static_topics: names of the topics whose queues are numbered across brokers.
        groups: its consumer groups, without system groups (request 201).
        unread: consumer group -> its backlog in messages (request 317).
        users: the names of its users (request 3005).
        followers: the addresses of its followers or slaves.
        is_retired: it has the topic that `retireGroup` creates.
    """

    name: str
    cluster: str
    address: str
    config: Mapping[str, str] = field(default_factory=dict)
    status: BrokerStatus = field(default_factory=BrokerStatus)
    topics: Mapping[str, TopicConfig] = field(default_factory=dict)
    static_topics: frozenset[str] = frozenset()
    groups: Mapping[str, SubscriptionGroupConfig] = field(default_factory=dict)
    unread: Mapping[str, int] = field(default_factory=dict)
    users: tuple[str, ...] = ()
    followers: tuple[str, ...] = ()
    is_retired: bool = False

    @property
    def is_own(self) -> bool:
        """Whether it is a broker of ledgermq."""
        return self.status.is_own

    @property
    def user_stores(self) -> tuple[str, ...]:
        """The addresses that store users; in a ledgermq group, only the leader."""
        return (self.address,) if self.status.node else (self.address, *self.followers)

    @property
    def is_full(self) -> bool:
        """Whether a ledgermq broker rejects sends because its disk is full."""
        if DISK_STATE in self.status.table:
            return bool(self.status.disk_refusal)
        limit = float(self.config.get("diskSpaceWarningLevelRatio", 100)) / 100
        return self.is_own and (self.status.disk_used or 0) > limit

    def is_on(self, *keys: str) -> bool:
        """Whether one of these keys of the configuration is true."""
        return any(self.config.get(key, "").strip().lower() == "true" for key in keys)


@dataclass(frozen=True, slots=True)
class Cluster:
    """The cluster behind one list of name servers.

    Attributes:
        name_servers: the configuration of each (request 319), by address.
        brokers: the leaders and masters of one side, Java's or ledgermq's.
        members: consumer group -> its connected consumers, if it has any (requests 203, 307).
        order_values: the queues of ordered topics (request 219).
    """

    name_servers: Mapping[str, Mapping[str, str]]
    brokers: tuple[Broker, ...]
    members: Mapping[str, Members] = field(default_factory=dict)
    order_values: Mapping[str, str] = field(default_factory=dict)

    def ordered_topics(self) -> set[str]:
        """Topics whose messages with the same key should stay in order, as far as servers know."""
        names = {
            n for b in self.brokers for n, topic in b.topics.items() if is_marked_ordered(topic)
        }
        names |= self.order_values.keys()
        return names.union(*(m.topics for m in self.members.values() if m.orderly))


def is_marked_ordered(topic: TopicConfig) -> bool:
    """Whether a topic's own settings ask for order."""
    return topic.order or topic.attributes.get("message.type") == "FIFO"


def find(brokers: Sequence[Broker], name: str) -> Broker:
    """Return the broker with this name.

    Raises:
        AdminError: there is none.
    """
    for broker in brokers:
        if broker.name == name:
            return broker
    raise AdminError(
        f"the name server has no broker {name}",
        f"Its brokers: {', '.join(broker.name for broker in brokers)}",
    )


def find_own(brokers: Sequence[Broker], name: str) -> Broker:
    """Like `find`, but raise AdminError for a Java broker too."""
    if not (broker := find(brokers, name)).is_own:
        raise AdminError(f"{name} is a Java broker", "Migrate its topics: ledgermq move -h")
    return broker
