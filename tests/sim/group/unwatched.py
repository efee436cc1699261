"""Replicas that run after the end of a run: the rules describe only one incarnation of a group."""

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from ledgermq.base.errors import LedgerMQError
from ledgermq.broker.config.load import BrokerConfig
from ledgermq.broker.group.engine import GroupEngine
from ledgermq.dledger.disk import Disk
from tests.sim.invariants import ViolationError, require
from tests.sim.world import ProcessGone, S

from .member import Member
from .restorer import quiet_events

if TYPE_CHECKING:
    from .group import Group

_LEADER_US = 10 * S


class Unwatched:
    """Stops all machines of a group, and starts some again.

    Attributes:
        stops: why a machine has stopped itself since its last start.
    """

    def __init__(self, group: Group, rule: str) -> None:
        self._group, self._rule = group, rule
        self.replicas: dict[Member, GroupEngine] = {}
        self.stops: dict[Member, Exception] = {}
        group.is_over = True
        for member in group.members.values():
            member.end()

    def start(
        self,
        member: Member,
        config: BrokerConfig,
        *,
        may_stop: bool = False,
        prepare: Callable[[Disk], None] = lambda _: None,
        **flags: bool,
    ) -> None:
        """Start a machine; `prepare` changes its disk first."""

        def on_stop(reason: Exception) -> None:
            self.stops[member] = reason
            if not may_stop:
                self._group.fail(ViolationError(self._rule, f"{member.name} stops: {reason}"))

        async def run() -> None:
            try:
                prepare(process.disk)
                replica = GroupEngine(config, quiet_events(on_stop), process.host(), **flags)
                self.replicas[member] = replica
                await replica.open()
                await replica.join()
            except (LedgerMQError, OSError) as e:
                on_stop(e)

        self.end(member)
        process = member.machine.boot()
        with suppress(ProcessGone):
            process.spawn(run())

    def end(self, member: Member) -> None:
        """Kill the process of a machine."""
        self.replicas.pop(member, None)
        self.stops.pop(member, None)
        if member.machine.process is not None:
            member.machine.process.kill()

    def leaders(self, members: list[Member]) -> list[Member]:
        """Return those that accept messages."""
        return [m for m in members if m in self.replicas and self.replicas[m].node.leads_surely]

    def await_leader(self, members: list[Member]) -> Member:
        """Return the one that leads soon."""
        found = self._group.world.run_until(lambda: bool(self.leaders(members)), _LEADER_US)
        require(found, self._rule, "the machines have no leader")
        return self.leaders(members)[0]

    def await_whole(self, members: list[Member]) -> None:
        """Wait until they have a leader, and all of them vote."""
        replicas = self.replicas
        self.await_leader(members)
        is_whole = self._group.world.run_until(
            lambda: all(m in replicas and replicas[m].log.core.votes for m in members), 30 * S
        )
        require(is_whole, self._rule, "a node of the living group has no vote")

    def read(self, member: Member, index: int) -> bytes:
        """Return an entry of a machine's log."""
        read = self.replicas[member].log.ledger.read_entries
        return member.machine.process.call(read, index, index, 1)[0]
