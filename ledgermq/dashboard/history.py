"""What a broker has been over time, and who leads its group. No I/O: callers pass the time."""

from collections import deque
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from ledgermq.client.admin.status import BrokerStatus
from ledgermq.remoting.bodies.route import NODE

KEPT_MS = 3_600_000
# A broker counts as down after more polls without a response. Unlike a time, their number does not
# grow while the dashboard itself is stalled.
_SILENT_POLLS = 3

LEADER, MASTER, CANDIDATE, DOWN, UNKNOWN = "leader", "master", "candidate", "down", "unknown"
# A node that its group's leader does not list: it was not added yet, or was removed.
OUTSIDE = "outside"
# A broker that runs, but refuses the keys of the dashboard.
REFUSING = "refusing"


class RoleSpan(NamedTuple):
    """The time from which a broker has had a role, and its term."""

    begin_ms: int
    role: str
    term: int


@dataclass(slots=True)
class Broker:
    """One broker, as long as it has been seen within the last hour.

    Attributes:
        group: the broker's name, which its whole group has.
        info: its last status (request 28).
        leader: the last status of its group's leader.
        responded_ms: when it responded last; 0 for never.
        silent_polls: the polls of the dashboard since then.
        problem: why it did not respond the last time, else "".
        is_unreachable: that was an error, and not a timeout.
        refuses: that error was a refusal of the dashboard's keys.
        roles: oldest first.
        process: in a local cluster, see `DrillNode.state`; else "".
    """

    cluster: str
    group: str
    broker_id: int
    address: str
    info: BrokerStatus = field(default_factory=BrokerStatus)
    leader: BrokerStatus = field(default_factory=BrokerStatus)
    responded_ms: int = 0
    silent_polls: int = 0
    problem: str = ""
    is_unreachable: bool = False
    refuses: bool = False
    roles: deque[RoleSpan] = field(default_factory=deque)
    process: str = ""

    @property
    def node(self) -> str:
        """Its name in the group, such as n0; without a group its id."""
        return self.info.node or f"{self.group}:{self.broker_id}"

    @property
    def in_group(self) -> bool:
        """Whether it is a node of a Raft group."""
        return bool(self.info.node)

    @property
    def role(self) -> str:
        """What it is now."""
        return self.roles[-1].role if self.roles else UNKNOWN

    @property
    def leads(self) -> bool:
        """Whether it takes messages."""
        return self.role in {LEADER, MASTER}

    @property
    def is_slow(self) -> bool:
        """Whether it is in its group, but its leader reports that it does not keep up."""
        return self.role not in {DOWN, CANDIDATE} and self.node in self.leader.slow

    def record(self, info: BrokerStatus, now_ms: int) -> None:
        """Record a status response."""
        self.info, self.responded_ms, self.problem = info, now_ms, ""
        self.is_unreachable = self.refuses = False
        self.silent_polls = 0
        self.look(now_ms)

    def look(self, now_ms: int) -> None:
        """Begin a new span if the role has changed; forget those that ended an hour ago."""
        role = self._present_role()
        if not self.roles or self.roles[-1].role != role:
            self.roles.append(RoleSpan(now_ms, role, self.term))
        while len(self.roles) > 1 and self.roles[1].begin_ms < now_ms - KEPT_MS:
            self.roles.popleft()

    @property
    def listed_role(self) -> str:
        """Its last role in its group, "learner" and `OUTSIDE` included."""
        return self.info.role_under(self.leader).lower()

    @property
    def term(self) -> int:
        """The newest Raft term that this broker has reported; 0 without a group."""
        return self.info.term

    def _present_role(self) -> str:
        if self.process in {"paused", "ended"}:
            return DOWN
        if self.refuses:
            return REFUSING
        if not self.responded_ms:
            return DOWN if self.problem else UNKNOWN
        if self.is_unreachable or self.silent_polls > _SILENT_POLLS:
            return DOWN
        if self.in_group:
            return self.listed_role
        return "slave" if self.broker_id else MASTER


def leader_of(brokers: Iterable[Broker]) -> Broker | None:
    """Return the leader of a group.

    After a partition two nodes may both believe that they lead; the one with the higher term does.
    """
    return max((b for b in brokers if b.role == LEADER), key=lambda b: b.term, default=None)


def has_slow_leader(group: Collection[Broker]) -> bool:
    """Whether a group's last leader or master is silent, and nothing shows that it has ended."""
    if any(broker.leads or broker.role == CANDIDATE for broker in group):
        return False
    term = max(broker.term for broker in group)
    return any(
        b.listed_role == LEADER and b.term == term if b.in_group else not b.broker_id
        for b in group
        if b.role == DOWN and not b.is_unreachable
    )


def voters_of(group: Collection[Broker]) -> set[str]:
    """Return the nodes that count in a majority, as the last leader has listed them."""
    leader = next((broker.leader for broker in group if broker.leader.node), None)
    if leader is None:
        return {node for broker in group for node in (broker.node, *broker.info.peers)}
    return {leader.node, *leader.match_indexes} - set(leader.learners)


def name_silent_nodes(group: Collection[Broker]) -> None:
    """Give the brokers that have never responded the node ids that their peers report."""
    unseen = {peer for broker in group for peer in broker.info.peers} - {b.node for b in group}
    # A follower's broker id is the number in its node id plus one; the leader has 0.
    for broker in sorted((b for b in group if not b.in_group), key=lambda b: -b.broker_id):
        fitting = [n for n in unseen if not broker.broker_id or n[1:] == str(broker.broker_id - 1)]
        if len(fitting) == 1 and not broker.responded_ms:
            broker.info = BrokerStatus({NODE: fitting[0]})
            unseen.remove(fitting[0])


def has_left(broker: Broker, group: Iterable[Broker], now_ms: int) -> bool:
    """Whether to remove a broker: it is down, and has left its group, moved, or ended long ago."""
    if broker.role != DOWN or broker.process:
        return False
    is_outside = broker.in_group and broker.listed_role == OUTSIDE
    has_moved = any(b.node == broker.node and b.role != DOWN for b in group)
    return is_outside or has_moved or now_ms - broker.roles[-1].begin_ms > KEPT_MS
