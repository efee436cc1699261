"""The causes that only the members of a consumer group can see, and report. No I/O."""

from collections.abc import Iterator
from typing import Final

from ledgermq.base.errors import shortened
from ledgermq.remoting.bodies.health import Cause, Kind

from .facts import STALL
from .stalls import StalledGroup

_MAX_CHARS: Final = 300


def lasting(group: StalledGroup, kind: Kind) -> Iterator[Cause]:
    """Yield one cause for all members whose holdup of this kind lasts; it names the oldest."""
    found = {
        member.client_id: holdup
        for member in group.facts.members
        if (holdup := member.holdup(kind)) and holdup.lasted_ms >= STALL * group.now.round_ms
    }
    if found:
        oldest = max(found.values(), key=lambda holdup: holdup.lasted_ms)
        has_takers = group.facts.pops and len(found) < len(group.facts.members)
        yield Cause(
            blocks=kind == Kind.PAUSED_HANDLER and not has_takers,
            topic=shortened(oldest.topic, _MAX_CHARS),
            clients=sorted(found),
            message_id=shortened(oldest.message_id, _MAX_CHARS),
            detail=f"for {oldest.lasted_ms // 1000} s: {shortened(oldest.detail, _MAX_CHARS)}",
        )
