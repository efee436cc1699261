"""Applies the events of consumer groups and the clock to their locks."""

from typing import assert_never

from ledgermq.base.budget import sweep
from ledgermq.base.clock import mono_ms
from ledgermq.broker.engine import Engine
from ledgermq.broker.log.room import Append
from ledgermq.broker.state.clients import ClientTable
from ledgermq.broker.state.group_events import (
    Departure,
    GroupDeleted,
    GroupEvent,
    LeadershipChanged,
    MemberJoined,
    MemberLeft,
    OffsetsReset,
    TopicChanged,
    TopicDeleted,
)
from ledgermq.broker.state.members import Member
from ledgermq.broker.state.order_locks import OrderLocks
from ledgermq.remoting.connection import Connection


class LockLife:
    """Updates queue locks when members leave, leaders change or time passes."""

    def __init__(self, locks: OrderLocks, engine: Engine, clients: ClientTable[Connection]) -> None:
        self._locks = locks
        self._engine = engine
        self._clients = clients
        # The consumer groups and topics with a lock whose holder has left.
        self._ending: dict[tuple[str, str], None] = {}

    def apply(self, event: GroupEvent) -> None:
        """A lock outlasts a reset and a deletion, because its holder goes on."""
        match event:
            case MemberJoined(group, member):
                for topic in member.topics:
                    self._locks.set_missing(group, topic, member.client_id, None)
            case MemberLeft(group, member, how):
                self._left(group, member, has_ended=how is Departure.ENDED)
            case LeadershipChanged(ready=True):
                groups = self._engine.metadata.groups
                is_full = bool(self._engine.gauge.refusal(Append.SEND))
                self._locks.take_over(groups, mono_ms(), is_full=is_full)
            case LeadershipChanged():
                self._locks.step_down()
            case OffsetsReset() | GroupDeleted() | TopicChanged() | TopicDeleted():
                pass
            case _:
                assert_never(event)

    def _left(self, group: str, member: Member, *, has_ended: bool) -> None:
        node = self._engine.node
        # A node that stops closes the connections of running members.
        if member.pops or not node.ready or (node.service.refuses and not has_ended):
            return
        for topic in member.topics:
            if self._locks.set_missing(
                group, topic, member.client_id, mono_ms(), has_ended=has_ended
            ):
                self._ending[group, topic] = None

    def store_ends(self) -> None:
        """Store the end of the locks whose holders have left; call it often."""

        def visit(place: tuple[str, str]) -> None:
            members = set(self._clients.consumer_ids(place[0]))
            if not self._locks.store_ends(*place, mono_ms(), members):
                self._ending.pop(place, None)

        if self._ending:
            sweep(list(self._ending), visit)

    def expire(self) -> None:
        """Check all locks; call it about every 10 s."""
        self._locks.expire(mono_ms(), self._clients.consumer_ids)
