"""The table of brokers and topics. No I/O: callers pass in the time and the connection's identity.

A *member* is one broker address. A *group* is the members with one broker name, at most one per
broker id; the leader has id 0. Queue data belong to the group, not to a member, and are kept while
the group has any member, so that clients find a group also between two leaders.

Invariants: the groups' addresses are exactly the keys of `_members`; an address is in one group
under one id; a group has at least one member; a topic has at least one group.

Source of the rules: RouteInfoManager of RocketMQ 4.9 and 5.3. Different from upstream, a
registration as id 0 is refused if a live member has id 0 with a higher `stateVersion`, the term: a
stale leader must not replace the current one. `former_nodes` refuses and removes further nodes.
"""

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field

from ledgermq.base.errors import PeerError
from ledgermq.remoting.bodies.layout import parse_layout
from ledgermq.remoting.bodies.registration import REGISTERED_LAYOUT, DataVersion
from ledgermq.remoting.bodies.route import (
    BrokerData,
    ClusterInfo,
    QueueData,
    TopicRouteData,
)
from ledgermq.remoting.names import LEADER_ID, PERM_RW, PERM_WRITE

from .former_nodes import FormerNodes
from .group_addresses import GroupAddresses
from .members import DEFAULT_EXPIRY_MS, Member, RegisterOutcome, Registration
from .write_aliases import send_addresses

# Bits of a topic's topicSysFlag.
FLAG_UNIT = 1
FLAG_UNIT_SUB = 2

_SYSTEM_ERROR = 1
_MAX_LEFT_GROUPS = 64


@dataclass(slots=True)
class _Group:
    cluster: str
    acting_master: bool | None = None
    addrs: dict[int, str] = field(default_factory=dict)


class RouteTable:
    """The table of one name server.

    Args:
        max_members: limit on broker addresses; further brokers are refused.
        max_topics: limit on topics; further topics of a registration are omitted.

    Attributes:
        changes: a counter that increases with every change to any route.
        former_nodes: the nodes that are kept out of the routes.
    """

    def __init__(self, *, max_members: int = 10_000, max_topics: int = 100_000) -> None:
        self.max_members = max_members
        self.max_topics = max_topics
        self.changes = 0
        self.former_nodes = FormerNodes()
        self._groups: dict[str, _Group] = {}
        self._members: dict[str, Member] = {}
        self._topics: dict[str, dict[str, QueueData]] = {}
        # (topic, broker name) of the topics that a group has registered as ordered.
        self._ordered: set[tuple[str, str]] = set()
        # (topic, broker name) -> the `REGISTERED_LAYOUT` of that group.
        self._layouts: dict[tuple[str, str], str] = {}
        # The result of `_needed_groups`, with the `changes` at its time.
        self._needed: tuple[int, set[str]] = 0, set()
        # (topic, broker name) of the lite topics.
        self._lite: set[tuple[str, str]] = set()
        # The topics of each group that has left, until it has a leader again; True for lite ones.
        self._left: dict[str, dict[str, bool]] = {}

    # --- members ------------------------------------------------------------------------------

    def register(
        self, reg: Registration, now_ms: int, *, drop_missing_topics: bool = False
    ) -> RegisterOutcome:
        """Add or refresh one broker; `_may_set_topics` decides whether its topics are used.

        Args:
            reg: the registration.
            now_ms: the time on the caller's clock.
            drop_missing_topics: remove the group from topics that `reg` does not contain, if the
                broker's topics are used.

        Raises:
            PeerError: the address is new and `max_members` is reached.
        """
        living = self._living(reg.broker_name, now_ms)
        if former := self.former_nodes.judge(reg, living, now_ms):
            known = self._members.get(reg.addr)
            # A copy may still have the brokerIP1 of its original.
            if known is not None and (not former.is_copy or known.session == reg.session):
                self._remove(reg.addr)
            is_news = self.former_nodes.refuse(reg.addr, former, reg.session, now_ms, reg)
            return RegisterOutcome(accepted=False, first=is_news, former=former)
        evicted = tuple(self.former_nodes.accept(reg, living))
        for member in evicted:
            self._remove(member.addr)
        if self._is_stale_leader(reg, now_ms):
            return RegisterOutcome(accepted=False, evicted=evicted)
        before = self._members.get(reg.addr)
        same_role = before is not None and _role(before) == (reg.broker_name, reg.broker_id)
        self._store_member(reg, now_ms)
        refused = 0
        if self._may_set_topics(reg):
            self._left.pop(reg.broker_name, None)
            unchanged = same_role and before is not None and before.version == reg.version
            is_part = reg.part_may_differ is not None
            changed = bool(reg.part_may_differ) if is_part else not unchanged
            refused = self._store_topics(reg, changed=changed)
            if reg.deleted_topics:
                self._drop_topics(reg.broker_name, reg.deleted_topics.__contains__)
            if drop_missing_topics and not is_part:
                self._drop_topics(reg.broker_name, lambda topic: topic not in reg.topics)
        master = self._leader(reg.broker_name) if reg.broker_id != LEADER_ID else None
        return RegisterOutcome(
            accepted=True,
            first=not same_role,
            master_addr=master.addr if master else "",
            master_ha_addr=master.ha_addr if master else "",
            topics_rejected=refused,
            evicted=evicted,
        )

    def disks_of_others(self, broker_name: str) -> str:
        """Return what all other broker groups have reported of their disks."""
        return "".join(m.disks for m in self._members.values() if m.broker_name != broker_name)

    def witnesses(self, reg: Registration, now_ms: int) -> list[Member]:
        """Return the members whose answers `register` needs in `reg`."""
        return self.former_nodes.witnesses(reg, self._living(reg.broker_name, now_ms))

    def unregister(self, broker_name: str, addr: str, session: Hashable) -> bool:
        """Remove a broker at its own request, which arrived on the connection `session`.

        Return False if it is not registered under that name, or has since registered on another
        connection: then the broker has restarted, and this is a late request of the old process.
        """
        member = self._members.get(addr)
        if member is None or (member.broker_name, member.session) != (broker_name, session):
            return False
        self._remove(addr)
        return True

    def close_session(self, session: Hashable) -> list[Member]:
        """Remove and return the members whose last registration arrived on this connection."""
        self.former_nodes.close_session(session)
        removed = [m for m in self._members.values() if m.session == session]
        for member in removed:
            self._remove(member.addr)
        return removed

    def expire(self, now_ms: int) -> list[Member]:
        """Remove and return the members whose deadline has passed."""
        self.former_nodes.expire(now_ms)
        removed = [m for m in self._members.values() if m.deadline_ms < now_ms]
        for member in removed:
            self._remove(member.addr)
        return removed

    def query_version(
        self, addr: str, version: DataVersion, now_ms: int
    ) -> tuple[bool, DataVersion | None]:
        """Compare a broker's topic version with the stored one.

        An unchanged version counts as a heartbeat; with a changed one, the broker registers next
        anyway. For a broker with a short expiry every query counts: it queries each second as its
        heartbeat and registers only every 30 s (5.x with enableSlaveActingMaster).

        Returns:
            Whether the broker must register its topics, and the stored version, if any.
        """
        member = self._members.get(addr)
        if member is None:
            return True, None
        changed = member.version != version or member.is_partial
        if not changed or member.expiry_ms < DEFAULT_EXPIRY_MS:
            self.heartbeat(addr, now_ms)
        return changed, member.version

    def heartbeat(self, addr: str, now_ms: int) -> None:
        """Extend a broker's deadline; ignore an unknown broker."""
        member = self._members.get(addr)
        if member is not None:
            member.deadline_ms = now_ms + member.expiry_ms

    # --- answers ------------------------------------------------------------------------------

    def route(self, topic: str) -> TopicRouteData | None:
        """Return a topic's queues and the addresses of their groups; None for an unknown topic."""
        queues = self._topics.get(topic)
        if queues is None:
            return None
        names = sorted(queues)
        return TopicRouteData(
            queue_datas=[queues[name] for name in names],
            broker_datas=[self._broker_data(name) for name in names],
            lmq_absent=self._absent(topic, names) or None,
        )

    def _absent(self, topic: str, names: list[str]) -> dict[str, int]:
        """Return the write queues of the topic's groups that have not registered it."""
        texts = dict.fromkeys(self._layouts.get((topic, name), "") for name in names)
        return {
            name: count
            for text in texts
            for name, count in (parse_layout(text) or {}).items()
            if name not in self._topics[topic] and self._leader(name) is None
        }

    def left_with(self, topic: str) -> dict[str, bool]:
        """Return the groups that have left with a topic, and whether it was a lite topic there."""
        return {name: topics[topic] for name, topics in self._left.items() if topic in topics}

    def spread_lite_topics(self, broker_name: str) -> set[str]:
        """Return a group's lite topics that have other groups, to which their names could move."""
        own = (topic for topic, name in self._lite if name == broker_name)
        return {t for t in own if len(self._topics[t]) > 1 or (t, broker_name) in self._layouts}

    def is_ordered(self, topic: str) -> bool:
        """Return whether a group has registered the topic as ordered."""
        return any((topic, name) in self._ordered for name in self._topics.get(topic, ()))

    def send_addresses(self, broker_name: str) -> list[str]:
        """Return the addresses of a group and of its write aliases.

        There are none with a group address, or while a member is registered that does not accept
        sends for the leader.
        """
        members = self._members_of(broker_name)
        if not all(member.node for member in members) or self.group_addresses(broker_name):
            return []
        leader = self._leader(broker_name)
        living = {member.node: member.addr for member in members}
        return send_addresses(members[0].nodes, living, leader.node if leader else None)

    def group_addresses(self, broker_name: str) -> GroupAddresses | None:
        """Return a group's address and its nodes; None unless all members have the same address."""
        members = self._members_of(broker_name)
        addresses = {member.group_address for member in members}
        if len(addresses) != 1 or "" in addresses:
            return None
        return addresses.pop(), {member.node: member.addr for member in members}

    def cluster_info(self) -> ClusterInfo:
        """Return every group, by name and by cluster."""
        clusters: dict[str, list[str]] = {}
        for name in sorted(self._groups):
            clusters.setdefault(self._groups[name].cluster, []).append(name)
        return ClusterInfo(
            broker_addr_table={name: self._broker_data(name) for name in sorted(self._groups)},
            cluster_addr_table=clusters,
            lmq_former_nodes=self.former_nodes.listed() or None,
            lmq_absent=sorted(self._needed_groups() - self._groups.keys()) or None,
        )

    def _needed_groups(self) -> set[str]:
        """Return the groups that the layouts of topics name."""
        if self._needed[0] != self.changes:
            layouts = (parse_layout(text) or {} for text in set(self._layouts.values()))
            self._needed = self.changes, set().union(*layouts)
        return self._needed[1]

    def member_group(self, broker_name: str) -> BrokerData | None:
        """Return the addresses of one group by broker id; None for an unknown group."""
        return self._broker_data(broker_name) if broker_name in self._groups else None

    def topics(self) -> list[str]:
        """Return the names of all topics, sorted."""
        return sorted(self._topics)

    def topics_of_cluster(self, cluster: str) -> list[str]:
        """Return the names of a cluster's topics, sorted."""
        names = {name for name, group in self._groups.items() if group.cluster == cluster}
        return sorted(t for t, queues in self._topics.items() if not names.isdisjoint(queues))

    def topics_with_flags(self, has: int, lacks: int = 0) -> list[str]:
        """Return the topics with these topicSysFlag bits in any group, sorted."""
        found = {
            topic
            for topic, queues in self._topics.items()
            for queue in queues.values()
            if queue.topic_sys_flag & has and not queue.topic_sys_flag & lacks
        }
        return sorted(found)

    def system_topics(self) -> tuple[list[str], str]:
        """Return the cluster and group names, which are also topics, and one broker's address."""
        names = {group.cluster for group in self._groups.values()} | self._groups.keys()
        return sorted(names), next(iter(self._members), "")

    # --- changes by operators -----------------------------------------------------------------

    def choose_side(self, broker_name: str, addr: str) -> list[Member]:
        """Keep the side of the node at `addr`; remove and return the members of another side."""
        removed = self.former_nodes.choose(broker_name, addr, self._members_of(broker_name))
        for member in removed:
            self._remove(member.addr)
        return removed

    def wipe_write_perm(self, broker_name: str) -> int:
        """Make a group's topics read-only until a registration changes them.

        Returns:
            Their number. The `spread_lite_topics` keep their permission.
        """
        return self._change_perm(broker_name, lambda perm: perm & ~PERM_WRITE)

    def add_write_perm(self, broker_name: str) -> int:
        """Make a group's topics readable and writable; see `wipe_write_perm`."""
        return self._change_perm(broker_name, lambda _: PERM_RW)

    def delete_topic(self, topic: str, cluster: str = "") -> bool:
        """Delete a topic, or its part in one cluster; return False if there was none.

        A broker that still has the topic adds it again with its next changed registration.
        """
        for topics in self._left.values():
            topics.pop(topic, None)
        queues = self._topics.get(topic, {})
        removed = [n for n in queues if not cluster or self._groups[n].cluster == cluster]
        for name in removed:
            self._drop_queues(topic, name)
        return bool(removed)

    def register_topic(self, topic: str, queues: list[QueueData]) -> int:
        """Add a topic to the known ones among the groups in `queues`; return their number.

        Raises:
            PeerError: the topic is new and `max_topics` is reached.
        """
        known = {q.broker_name: q for q in queues if q.broker_name in self._groups}
        if known and not self._has_capacity_for(topic):
            raise PeerError(
                _SYSTEM_ERROR,
                f"this name server already has {len(self._topics)} topics;"
                f" raise maxTopics in its configuration to add {topic}",
            )
        if known:
            self.changes += 1
            self._topics.setdefault(topic, {}).update(known)
        return len(known)

    # --- internal -----------------------------------------------------------------------------

    def _is_stale_leader(self, reg: Registration, now_ms: int) -> bool:
        if reg.broker_id != LEADER_ID:
            return False
        holder = self._leader(reg.broker_name)
        return (
            holder is not None
            and holder.addr != reg.addr
            and holder.deadline_ms >= now_ms
            and holder.version.state_version > reg.version.state_version
        )

    def _may_set_topics(self, reg: Registration) -> bool:
        """Return whether to use the topics of this registration.

        Normally only the leader's are used. While a master is away, those of its slave with the
        lowest id are used too. Otherwise consumers could not read from slaves that have registered
        since, because they or this name server were restarted. A DLedger group soon has a leader.
        """
        if reg.broker_id == LEADER_ID:
            return True
        return not reg.node and reg.broker_id == min(self._groups[reg.broker_name].addrs)

    def _store_member(self, reg: Registration, now_ms: int) -> None:
        before = self._members.get(reg.addr)
        if before is None and len(self._members) >= self.max_members:
            raise PeerError(
                _SYSTEM_ERROR,
                f"register broker failed: this name server already has {len(self._members)}"
                f" brokers; raise maxBrokers in its configuration to add {reg.addr}",
            )
        group = self._groups.setdefault(reg.broker_name, _Group(reg.cluster))
        if before is not None and _role(before) != (reg.broker_name, reg.broker_id):
            self._detach(before, keep_group=reg.broker_name)
        displaced = group.addrs.get(reg.broker_id)
        own = before and (before.nodes, before.group_address)
        shown = (displaced, group.cluster, group.acting_master, own)
        if displaced is not None and displaced != reg.addr:
            del self._members[displaced]
        if reg.broker_id == LEADER_ID or not group.addrs:
            group.cluster = reg.cluster
            group.acting_master = reg.enable_acting_master
        group.addrs[reg.broker_id] = reg.addr
        if shown != (reg.addr, group.cluster, group.acting_master, (reg.nodes, reg.group_address)):
            self.changes += 1
        self._members[reg.addr] = Member(
            broker_name=reg.broker_name,
            broker_id=reg.broker_id,
            addr=reg.addr,
            ha_addr=reg.ha_addr,
            session=reg.session,
            version=reg.version,
            disks=reg.disks,
            expiry_ms=reg.expiry_ms,
            deadline_ms=now_ms + reg.expiry_ms,
            is_partial=len(reg.topics) == 1 and (before is None or before.is_partial),
            node=reg.node,
            nodes=reg.nodes,
            group_address=reg.group_address,
            store=reg.store,
            replaced=reg.replaced,
        )

    def _remove(self, addr: str) -> None:
        self._detach(self._members[addr])

    def _detach(self, member: Member, keep_group: str = "") -> None:
        """Remove a member, and its group if it was the last one, except the group `keep_group`."""
        self.changes += 1
        del self._members[member.addr]
        group = self._groups[member.broker_name]
        del group.addrs[member.broker_id]
        if not group.addrs and member.broker_name != keep_group:
            name = member.broker_name
            del self._groups[name]
            if own := {t: (t, name) in self._lite for t, at in self._topics.items() if name in at}:
                self._left[name] = own
            if len(self._left) > _MAX_LEFT_GROUPS:
                del self._left[next(iter(self._left))]
            self._drop_topics(name, lambda _: True)

    def _store_topics(self, reg: Registration, *, changed: bool) -> int:
        refused, broker_name = 0, reg.broker_name
        for topic, config in reg.topics.items():
            queues = self._topics.get(topic)
            if not changed and queues is not None and broker_name in queues:
                continue
            if queues is None:
                if not self._has_capacity_for(topic):
                    refused += 1
                    continue
                queues = self._topics[topic] = {}
            queue = QueueData(
                broker_name=broker_name,
                read_queue_nums=config.read_queue_nums,
                write_queue_nums=config.write_queue_nums,
                perm=config.perm,
                topic_sys_flag=config.topic_sys_flag,
            )
            part = topic, broker_name
            self._lite.discard(part)
            if config.is_lite:
                self._lite.add(part)
            # Producers of FIFO messages choose a queue by the number of different names, too.
            is_ordered = config.order or config.attributes.get("message.type") == "FIFO"
            layout = config.attributes.get(REGISTERED_LAYOUT)
            known = queues.get(broker_name), part in self._ordered, self._layouts.get(part)
            if known != (queue, is_ordered, layout):
                self._layouts.pop(part, None)
                if layout:
                    self._layouts[part] = layout
                self._ordered.discard(part)
                if is_ordered:
                    self._ordered.add(part)
                self.changes += 1
                queues[broker_name] = queue
        return refused

    def _drop_topics(self, broker_name: str, which: Callable[[str], bool]) -> None:
        for topic in [t for t, q in self._topics.items() if broker_name in q and which(t)]:
            self._drop_queues(topic, broker_name)

    def _drop_queues(self, topic: str, broker_name: str) -> None:
        self.changes += 1
        queues = self._topics[topic]
        del queues[broker_name]
        self._ordered.discard((topic, broker_name))
        self._lite.discard((topic, broker_name))
        self._layouts.pop((topic, broker_name), None)
        if not queues:
            del self._topics[topic]

    def _has_capacity_for(self, topic: str) -> bool:
        return topic in self._topics or len(self._topics) < self.max_topics

    def _change_perm(self, broker_name: str, change: Callable[[int], int]) -> int:
        topics = self._topics.keys() - self.spread_lite_topics(broker_name)
        found = [queue for topic in topics if (queue := self._topics[topic].get(broker_name))]
        for queue in found:
            queue.perm = change(queue.perm)
        self.changes += 1
        return len(found)

    def _members_of(self, broker_name: str) -> list[Member]:
        group = self._groups.get(broker_name)
        return [self._members[addr] for addr in group.addrs.values()] if group else []

    def _living(self, broker_name: str, now_ms: int) -> list[Member]:
        return [m for m in self._members_of(broker_name) if m.deadline_ms >= now_ms]

    def _leader(self, broker_name: str) -> Member | None:
        group = self._groups.get(broker_name)
        addr = group.addrs.get(LEADER_ID) if group else None
        return self._members[addr] if addr else None

    def _broker_data(self, broker_name: str) -> BrokerData:
        group = self._groups[broker_name]
        return BrokerData(
            cluster=group.cluster,
            broker_name=broker_name,
            broker_addrs=dict(sorted(group.addrs.items())),
            enable_acting_master=bool(group.acting_master),
        )


def _role(member: Member) -> tuple[str, int]:
    return member.broker_name, member.broker_id
