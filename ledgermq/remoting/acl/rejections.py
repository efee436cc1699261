"""Remembers which consumer groups the access guard has rejected lately. No I/O."""

from contextlib import suppress
from typing import Final, NamedTuple

from ledgermq.base.errors import PeerError, shortened
from ledgermq.remoting.bodies.heartbeat import HeartbeatData
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand

# The senders are not authenticated, so everything that they name has a limit.
# Beyond this number, the oldest consumer group is forgotten.
MAX_GROUPS: Final = 1000
_MAX_HEARTBEAT_BYTES: Final = 16 << 10
_MAX_CHARS: Final = 300
# Clients repeat a heartbeat every 30 s. After a longer pause a new series of rejections starts.
PAUSE_MS: Final = 45_000
_READS: Final = frozenset(
    {RequestCode.PULL_MESSAGE, RequestCode.LITE_PULL_MESSAGE, RequestCode.POP_MESSAGE}
)


class Rejected(NamedTuple):
    """A series of rejections, with the remark of the last one."""

    first_ms: int
    last_ms: int
    remark: str


class Rejections(dict[str, Rejected]):
    """By consumer group, the most recent one last."""

    def add(self, command: RemotingCommand, remark: str, now_ms: int) -> None:
        """Record a rejected request, if it is a consumer's."""
        for group in _groups_of(command):
            before = self.current(group, now_ms)
            self.pop(group, None)
            first_ms = before.first_ms if before else now_ms
            self[group] = Rejected(first_ms, now_ms, shortened(remark, _MAX_CHARS))
            if len(self) > MAX_GROUPS:
                del self[next(iter(self))]

    def current(self, group: str, now_ms: int) -> Rejected | None:
        """Return a group's series of rejections, unless it has ended."""
        found = self.get(group)
        return found if found and now_ms - found.last_ms <= PAUSE_MS else None


def _groups_of(command: RemotingCommand) -> list[str]:
    names = [command.ext.get("consumerGroup", "")] if command.code in _READS else []
    if command.code == RequestCode.HEART_BEAT and len(command.body) <= _MAX_HEARTBEAT_BYTES:
        with suppress(PeerError):
            names = [c.group_name for c in HeartbeatData.decode(command.body).consumer_data_set]
    return [name for name in names if 0 < len(name) <= _MAX_CHARS]
