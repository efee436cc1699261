"""Applies the events of consumer groups and the clock to their locks."""

from typing import assert_never

from ledgermq.base.clock import mono_ms
from ledgermq.broker.log.engine import Engine
from ledgermq.broker.state.group_events import (
    GroupDeleted,
    GroupEvent,
    LeadershipChanged,
    MemberJoined,
    MemberLeft,
    OffsetsReset,
    TopicChanged,
    TopicDeleted,
)
from ledgermq.broker.state.order_locks import OrderLocks


class LockLife:
    """Begins and ends the locks that no request names."""

    def __init__(self, locks: OrderLocks, engine: Engine) -> None:
        self._locks = locks
        self._engine = engine

    def apply(self, event: GroupEvent) -> None:
        """A lock outlasts a reset and a deletion, because its holder goes on."""
        match event:
            case LeadershipChanged(ready=True):
                groups, is_full = self._engine.metadata.groups, self._engine.gauge.is_full
                self._locks.take_over(groups, mono_ms(), is_full=is_full)
            case LeadershipChanged():
                self._locks.step_down()
            case (
                MemberJoined()
                | MemberLeft()
                | OffsetsReset()
                | GroupDeleted()
                | TopicChanged()
                | TopicDeleted()
            ):
                pass
            case _:
                assert_never(event)
