"""A consumer that pulls one queue with long polling, from the leader and from followers."""

import asyncio
from random import Random
from typing import TYPE_CHECKING

from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.pull import PullMessageRequest, PullMessageResponse
from ledgermq.remoting.message.record import peek_record
from tests.sim.invariants import require

from .client import Client
from .marks import Mark

if TYPE_CHECKING:
    from .group import Group
    from .member import Member

# The pull may be held, and contains its subscription.
_SYS_FLAG = 2 | 4
_POLL_MS = 2500


class Puller:
    """Checks that each response has the committed records from the requested offset on."""

    def __init__(self, group: Group, rng: Random, topic: str, queue_id: int) -> None:
        self._group = group
        self._rng = rng
        self._queue = topic, queue_id
        self._client = Client(group, rng)
        self._offset = 0

    async def run(self) -> None:
        """Pull until the task is cancelled."""
        while True:
            await self._pull(self._rng.choice(self._group.all))
            await asyncio.sleep(self._rng.uniform(0, 1))
            if self._group.archive and self._rng.random() < 0.1:
                self._offset = self._rng.randint(0, self._offset)

    async def _pull(self, member: Member) -> None:
        header = PullMessageRequest(
            consumer_group="pulling",
            topic=self._queue[0],
            queue_id=self._queue[1],
            queue_offset=self._offset,
            max_msg_nums=self._rng.choice((2, 256)),
            sys_flag=_SYS_FLAG,
            suspend_timeout_millis=_POLL_MS,
            subscription="*",
        )
        code, node = RequestCode.PULL_MESSAGE, member.config.address
        reply = await self._client.call(code, header.to_ext(), node=node)
        if reply.code == ResponseCode.SUCCESS:
            self._check(member, reply.body, PullMessageResponse.of(reply).next_begin_offset)
        elif reply.code == ResponseCode.PULL_OFFSET_MOVED:
            skipped = range(self._offset, PullMessageResponse.of(reply).next_begin_offset)
            topic, queue_id = self._queue
            if (created := self._group.truth.metadata.creation_index(topic)) is not None:
                self._group.skipped(member, (topic, created), queue_id, skipped)
            self._offset = skipped.stop

    def _check(self, member: Member, records: bytes, next_offset: int) -> None:
        self._group.marks[Mark.PULLED] += 1
        while records:
            peek = peek_record(records)
            record, records = records[: peek.size], records[peek.size :]
            place = self._group.promises.check_record(
                member, peek.physical_offset, record, self._offset
            )
            queue = place.topic, place.queue_id
            require(queue == self._queue, "reads_are_true", f"{member.name} serves {queue}")
            self._offset += 1
        what = f"{member.name} continues at {next_offset}, not at {self._offset}"
        require(next_offset == self._offset, "reads_end", what)
