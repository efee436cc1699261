"""Watches one broker group through requests alone, so it may run on any machines."""

import asyncio
import time
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple, Self

from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.client.admin.brokers import change_members, runtime_infos, transfer_leadership
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.status import BrokerStatus
from ledgermq.client.sources import Sources
from ledgermq.process.printable import printable
from ledgermq.remoting.bodies.route import NO_VOTE, DiskState, group_of
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.headers.broker import ChangeMembersRequest, ChangeMembersResponse
from ledgermq.remoting.names import PERM_WRITE
from ledgermq.tooling.errors import BadInputError, CommandError
from ledgermq.tooling.ready import lag

# A member that is cut off delays each poll by this time.
_STATUS_MS = 1000


class Member(NamedTuple):
    """A broker that has responded, and the time of `time.monotonic_ns` at which it was asked."""

    address: str
    status: BrokerStatus
    at_ns: int


@dataclass(frozen=True, slots=True)
class Poll:
    """The members that have responded, by their ids, and the errors of the other addresses."""

    members: dict[str, Member]
    errors: dict[str, LedgerMQError]

    @property
    def leader(self) -> Member | None:
        """The leader that takes messages; of two, that of the later term."""
        leaders = [
            m for m in self.members.values() if m.status.role == "LEADER" and m.status.is_active
        ]
        return max(leaders, key=lambda member: member.status.term, default=None)


class BrokerGroup:
    """A broker group, within a `with` block; the methods block.

    Args:
        name: "" for the only one that the name servers know.

    Raises:
        CommandError, ClientError: there is no such group, or no name server responds.
    """

    def __init__(self, name_servers: list[str], name: str) -> None:
        self.name, self.cluster = name, ""
        self.is_routed = False  # whether the name server knew its leader at first
        self._session = Session(name_servers, keys=Sources().credentials())
        self._runner = asyncio.Runner()
        # A name server that shares the leader's fault may forget the other members.
        self._first_addresses: list[str] = []

    def __enter__(self) -> Self:
        try:
            self._find()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._runner.run(self._session.close())
        self._runner.close()

    def _find(self) -> None:
        groups = self._runner.run(self._session.cluster_info()).broker_addr_table
        if not groups:
            raise CommandError(f"No broker is registered at {self._session.name_server}.")
        if len(groups) == 1 and not self.name:
            [self.name] = groups
        if self.name not in groups:
            problem = f"There is no broker group {self.name}" if self.name else "Choose a group"
            raise BadInputError(
                printable(f"{problem}. Give -b with one of these: {', '.join(sorted(groups))}")
            )
        self.cluster, self.is_routed = groups[self.name].cluster, bool(groups[self.name].leader)
        self._first_addresses = list(groups[self.name].broker_addrs.values())

    def poll(self) -> Poll:
        """Ask all members for their status."""
        return self._runner.run(self._poll())

    async def _poll(self) -> Poll:
        addresses = self._first_addresses.copy()
        with suppress(LedgerMQError):
            if group := await self._session.broker_group(self.name):
                addresses += group.broker_addrs.values()
        asked_ns = time.monotonic_ns()
        found = await runtime_infos(self._session, [*dict.fromkeys(addresses)], None, _STATUS_MS)
        return Poll(
            {
                s.node: Member(a, s, asked_ns)
                for a, s in found.items()
                if isinstance(s, BrokerStatus)
            },
            {a: error for a, error in found.items() if isinstance(error, LedgerMQError)},
        )

    def troubles(self, poll: Poll) -> dict[str, str]:
        """Return the members that are down or have not caught up, each with a clause about it.

        Without a leader, the only entry is that of the group.
        """
        if (leader := poll.leader) is None:
            return {self.name: "has no leader"}
        nodes = sorted({leader.status.node, *leader.status.peers})
        found = {node: self._trouble(poll.members.get(node), leader.status) for node in nodes}
        return {node: trouble for node, trouble in found.items() if trouble}

    def _trouble(self, member: Member | None, leader: BrokerStatus) -> str:
        if member is None:
            return "is down, or cannot be reached from here"
        own = member.status
        if own.fenced:
            return f"is fenced: {own.fenced}"
        if NO_VOTE in own.table or own.node in leader.learners:
            return "has no vote yet"
        if own.node != leader.node and (own.term != leader.term or not own.leader):
            return f"does not follow {leader.node}"
        trouble = lag(own.table, leader.table, partial(self._table, member.address))
        is_full = own.disk_state == DiskState.FULL
        return f"has a full disk, and {trouble}" if trouble and is_full else trouble

    def _table(self, address: str) -> dict[str, str] | None:
        status = self._runner.run(runtime_infos(self._session, [address], None, _STATUS_MS))[
            address
        ]
        return dict(status.table) if isinstance(status, BrokerStatus) else None

    def require_health(self) -> Member:
        """Return the leader of a group whose members are all up and have caught up.

        Raises:
            CommandError: a failover could stop the group, or it has none.
        """
        poll = self.poll()
        for error in poll.errors.values():
            if isinstance(error, PeerError) and error.code == ResponseCode.NO_PERMISSION:
                raise CommandError(
                    printable(f"{self.name} rejects the request for its state: {error.remark}")
                    + "\nA drill needs an operator's keys: set LEDGERMQ_PROFILE."
                )
        if "" in poll.members or (poll.leader and not poll.leader.status.peers):
            raise CommandError(
                f"No drill: {printable(self.name)} is a master, a group of one, or a Java broker."
            )
        if troubles := self.troubles(poll):
            causes = [f"{name} {trouble}" for name, trouble in troubles.items()]
            causes += [str(error) for error in poll.errors.values()]
            raise CommandError(
                "No drill: all members must be up and have caught up, but "
                + printable("; ".join(causes))
                + ". See: mqadmin groupStatus"
            )
        assert poll.leader
        return poll.leader

    def is_writable(self, topic: str) -> bool:
        """Whether the route of a topic lets producers choose this group; raises LedgerMQError."""
        return any(
            each.perm & PERM_WRITE and each.write_queue_nums
            for each in self._runner.run(self._session.route(topic)).queue_datas
            if group_of(each.broker_name, {self.name}) == self.name
        )

    def hand_over(self, leader: Member, node: str = "") -> None:
        """Ask the leader to hand its role to a node, else to the one that has most of its log.

        Raises:
            AdminError: it refuses.
        """
        indexes = leader.status.match_indexes
        node = node or max(sorted(indexes), key=indexes.__getitem__)
        self._runner.run(transfer_leadership(self._session, leader.address, node))

    def change_members(self, change: ChangeMembersRequest) -> ChangeMembersResponse:
        """Take the next step of a change of members; raises LedgerMQError if it is refused."""
        return self._runner.run(change_members(self._session, self.name, change))
