"""A consumer that keeps its offset while its topic is deleted and created again."""

import asyncio
from itertools import count
from random import Random
from typing import TYPE_CHECKING

from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.pull import PullMessageRequest, PullMessageResponse
from ledgermq.remoting.message import decode_records
from tests.sim.invariants import require
from tests.support.requests import send_request, topic_request
from tests.support.users import INNER

from .client import Client

if TYPE_CHECKING:
    from .group import Group
    from .member import Member

_OLD_OFFSET, _MESSAGES, _PULLS = 1, 3, 12
# The pull contains its subscription.
_SYS_FLAG = 4


class _FailedError(Exception):
    """A request has failed, and may take effect at any later time."""


class Outliver:
    """Pulls from any node and commits nothing. It must skip no message, and repeat none."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._rng = Random(group.seed ^ 0x6F75746C)
        self._client = Client(group, self._rng, INNER)

    async def run(self) -> None:
        """Work until the task is cancelled; each topic has a consumer group of the same name."""
        for name in (f"outlived{number}" for number in count()):
            try:
                await self._outlive(name)
            except _FailedError:
                await asyncio.sleep(0.5)

    async def _outlive(self, name: str) -> None:
        deletion = request(RequestCode.DELETE_TOPIC_IN_BROKER, {"topic": name})
        queue = {"consumerGroup": name, "topic": name, "queueId": "0"}
        await self._ask(topic_request(name, 1))
        fields = queue | {"commitOffset": str(_OLD_OFFSET)}
        await self._ask(request(RequestCode.UPDATE_CONSUMER_OFFSET, fields))
        await self._ask(deletion)
        await self._ask(topic_request(name, 1))
        for number in range(_MESSAGES):
            body = f"{name}-{number}".encode()
            self._group.promises.sent(body)
            await self._ask(send_request(name, body))
        # The log has no marks until a deletion finds all members connected.
        if name in self._group.truth.metadata.stale_marks.topics:
            await self._consume(name)
        await self._ask(deletion)

    async def _consume(self, name: str) -> None:
        offset, has_begun = _OLD_OFFSET, False
        for _ in range(_PULLS):
            await asyncio.sleep(self._rng.uniform(0, 1))
            member = self._rng.choice(self._group.all)
            knows, replica = self._knows_of_begin(member, name), member.replica
            reply = await self._pull(member, name, offset)
            knows &= member.replica is replica  # a new process applies its log again
            if reply.code == ResponseCode.SUCCESS:
                first = decode_records(reply.body)[0].queue_offset
                what = f"{member.name} serves offset {first} of {name} first"
                require(has_begun or first == 0, "stale_offsets_skip_nothing", what)
                offset, has_begun = first + 1, True
                self._group.operations["clients: pulls of outlived topics"] += 1
            elif reply.code == ResponseCode.PULL_OFFSET_MOVED:
                moved = PullMessageResponse.of(reply).next_begin_offset
                what = f"{member.name} returns {name} from {offset} to {moved}"
                require(moved > offset or not knows, "begun_queues_stay_begun", what)
                offset, has_begun = moved, has_begun or moved > 0  # retention may have run

    def _knows_of_begin(self, member: Member, name: str) -> bool:
        """Whether the log says that the queue is begun, and a node has applied all of it."""
        truth, replica = self._group.truth.metadata, member.replica
        is_current = replica is not None and replica.metadata.applied_index >= truth.applied_index
        return is_current and bool(truth.stale_marks.of(name, name).get(""))

    async def _pull(self, member: Member, name: str, offset: int) -> RemotingCommand:
        header = PullMessageRequest(
            consumer_group=name,
            topic=name,
            queue_id=0,
            queue_offset=offset,
            max_msg_nums=1,
            sys_flag=_SYS_FLAG,
            subscription="*",
        )
        code = RequestCode.PULL_MESSAGE
        return await self._client.call(code, header.to_ext(), node=member.config.address)

    async def _ask(self, command: RemotingCommand) -> None:
        await asyncio.sleep(self._rng.uniform(0, 0.2))
        reply = await self._client.call(command.code, command.ext, command.body)
        if reply.code != ResponseCode.SUCCESS:
            raise _FailedError
