"""Forwards consumer offsets to the leader, from a node that received them with pulls.

Only the newest offset of each group and queue is kept. One that the leader may not have stored is
sent again, until the consumer would have committed by itself.
"""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.base.log_once import LogOnce
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.offset import UpdateConsumerOffsetRequest
from ledgermq.remoting.pending_calls import Outcome

log = logging.getLogger(__name__)

# Most offsets that wait (the oldest are dropped first), and most that are in flight.
MAX_WAITING = 10_000
MAX_UNDER_WAY = 1000
# Consumers commit every 5 s themselves, so an older offset is out of date.
HOLD_MS = 5000
_RETRY_S = 0.1
_ANSWER_MS = 3000
# Refusals after which the same leader, or the next one, may accept the offset.
_AGAIN_CODES = frozenset({ResponseCode.SERVICE_NOT_AVAILABLE, ResponseCode.SYSTEM_BUSY})

_Key = tuple[str, str, int]


class _Moved(NamedTuple):
    offset: int
    deadline_ms: int


class OffsetRelay:
    """Sends offsets to the current leader.

    Attributes:
        dropped: number of offsets that were dropped because too many waited, or for too long.
    """

    def __init__(
        self,
        link: Callable[[], Connection | None],
        *,
        may_apply: Callable[[], bool],
        apply: Callable[[str, str, int, int], None],
        mark: Callable[[RemotingCommand], None],
    ) -> None:
        """Nothing is sent yet.

        Args:
            link: returns the open connection to the leader, or None.
            may_apply: whether this node is the leader itself.
            apply: stores an offset on this node: group, topic, queue id, offset.
            mark: marks a request as forwarded.
        """
        self.dropped = 0
        self._link = link
        self._may_apply = may_apply
        self._apply = apply
        self._mark = mark
        # In order of arrival.
        self._waiting: dict[_Key, _Moved] = {}
        self._under_way = 0
        # The offset sent last for each queue, until it is answered.
        self._newest: dict[_Key, _Moved] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._once = LogOnce(log)

    @property
    def busy(self) -> bool:
        """Whether an offset waits or is in flight."""
        return bool(self._waiting) or self._under_way > 0

    def put(self, group: str, topic: str, queue_id: int, offset: int) -> None:
        """Send an offset; it replaces a waiting one of the same group and queue."""
        self._keep((group, topic, queue_id), _Moved(offset, mono_ms() + HOLD_MS))
        if self._timer is None:
            self.flush()  # else others wait, and the next flush sends all together

    def _keep(self, key: _Key, moved: _Moved) -> None:
        self._waiting.pop(key, None)
        self._waiting[key] = moved
        while len(self._waiting) > MAX_WAITING:
            self._drop(next(iter(self._waiting)))

    def _drop(self, key: _Key) -> None:
        del self._waiting[key]
        self.dropped += 1
        self._once.warning(
            "no leader takes consumer offsets: some are dropped, consumers may re-read"
        )

    def flush(self) -> None:
        """Send the waiting offsets, as many as the leader has room for."""
        self._disarm()
        self._drop_old()
        if self._may_apply():
            self.keep_here()
            return
        for key in list(self._waiting):
            link = self._link() if self._under_way < MAX_UNDER_WAY else None
            if link is None:
                break
            self._send(link, key, self._waiting.pop(key))
        self._arm()

    def keep_here(self) -> None:
        """Store the waiting offsets on this node, which leads."""
        waiting, self._waiting = self._waiting, {}
        for (group, topic, queue_id), moved in waiting.items():
            self._apply(group, topic, queue_id, moved.offset)

    def _drop_old(self) -> None:
        now_ms = mono_ms()
        for key in [k for k, moved in self._waiting.items() if moved.deadline_ms <= now_ms]:
            self._drop(key)

    def _request(self, key: _Key, offset: int) -> RemotingCommand:
        group, topic, queue_id = key
        header = UpdateConsumerOffsetRequest(
            consumer_group=group, topic=topic, queue_id=queue_id, commit_offset=offset
        )
        command = request(RequestCode.UPDATE_CONSUMER_OFFSET, header.to_ext())
        self._mark(command)
        return command

    async def send_now(self, link: Connection, key: _Key, offset: int) -> None:
        """Send a row once, and raise `LedgerMQError` if it is worth sending again."""
        reply = await link.request(self._request(key, offset), _ANSWER_MS)
        if reply.code in _AGAIN_CODES:
            raise PeerError(reply.code, reply.remark or "")

    def _send(self, link: Connection, key: _Key, moved: _Moved) -> None:
        self._under_way += 1
        self._newest[key] = moved
        link.call(self._request(key, moved.offset), _ANSWER_MS, partial(self._answered, key, moved))

    def _answered(self, key: _Key, moved: _Moved, outcome: Outcome) -> None:
        self._under_way -= 1
        newest = self._newest.get(key) is moved
        if newest:
            del self._newest[key]
        if not isinstance(outcome, Exception) and outcome.code not in _AGAIN_CODES:
            self._once.reset()
        elif newest and key not in self._waiting:
            # Only the newest offset is sent again: it must not replace a newer one.
            self._keep(key, moved)
        self._arm()

    def _arm(self) -> None:
        if self._waiting and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_RETRY_S, self.flush)

    def _disarm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def close(self) -> None:
        """Send nothing more."""
        self._disarm()
        self._waiting.clear()
