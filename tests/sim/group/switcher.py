"""A consumer group that alternates between pulls and pops, with retries in both retry topics."""

import asyncio
from collections.abc import Callable
from itertools import count
from random import Random
from typing import TYPE_CHECKING

from ledgermq.broker.state.topics import pop_retry_topic, retry_topic
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.pop import PopMessageRequest
from ledgermq.remoting.message import MessageExt, PropertyName, decode_records, join_properties
from tests.sim.invariants import require
from tests.sim.world import S
from tests.support.requests import (
    group_request,
    heartbeat_request,
    pull_request,
    send_request,
    topic_request,
)
from tests.support.users import INNER

from .client import Client
from .marks import Mark

if TYPE_CHECKING:
    from .group import Group

_GROUP, _TOPIC = "switching", "Switched"
_PULLED, _POPPED = retry_topic(_GROUP), pop_retry_topic(_GROUP, _TOPIC)
_DRAIN_US = 20 * S


class Switcher:
    """Checks that each acknowledged retry arrives, unless it expires before a leader skips it."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._rng = Random(group.seed ^ 0x73776974)
        self._client = Client(group, self._rng, INNER)
        self._pops = self._is_calm = False
        # The topic to which each retry was sent, until it has arrived.
        self._owed: dict[bytes, str] = {}

    async def run(self, has_room: Callable[[], bool]) -> None:
        """Send, consume and change the kind, until the task is cancelled."""
        topics = (topic_request(name, 1) for name in (_TOPIC, _PULLED, _POPPED))
        for command in (group_request(_GROUP), *topics):
            while (await self._ask(command)).code != ResponseCode.SUCCESS:
                continue
        for number in count():
            if not self._is_calm and has_room():
                self._pops ^= self._rng.random() < 0.2
                await self._send(b"retry %d" % number)
            await self._ask(heartbeat_request("switcher", _GROUP, _TOPIC, pops=self._pops))
            await (self._pop() if self._pops else self._pull())
            await asyncio.sleep(self._rng.uniform(0, 1))

    def finish(self) -> None:
        """Keep the present kind, and check that it gets all retries."""
        self._is_calm = True
        self._group.world.run_until(lambda: not self._missing(), _DRAIN_US)
        require(not self._missing(), "retries_follow_their_group", f"{self._missing()[:5]} wait")

    def _missing(self) -> list[bytes]:
        truth = self._group.truth
        return [b for b in self._owed if truth.is_stored(truth.by_body[b][-1])]

    def _check_offsets(self) -> None:
        """The offset of pulls passes a retry only after its delivery, or its copy."""
        truth = self._group.truth
        offset = truth.metadata.offset(_GROUP, _PULLED, 0) or 0
        for body in self._missing():
            place = truth.by_body[body][-1]
            is_skipped = place.topic == _PULLED and place.queue_offset < offset
            require(not is_skipped, "retries_follow_their_group", f"{body!r} is skipped")

    async def _ask(self, command: RemotingCommand) -> RemotingCommand:
        self._check_offsets()
        return await self._client.call(command.code, command.ext, command.body)

    async def _send(self, body: bytes) -> None:
        self._group.promises.sent(body)
        topic = self._rng.choice((_PULLED, _POPPED))
        properties = join_properties({PropertyName.RETRY_TOPIC: _TOPIC})
        reply = await self._ask(send_request(topic, body, properties=properties))
        if reply.code == ResponseCode.SUCCESS:
            self._owed[body] = topic

    def _received(self, message: MessageExt) -> None:
        if self._owed.pop(message.body, message.topic) != message.topic:
            self._group.marks[Mark.RETRY_INHERITED] += 1

    async def _pull(self) -> None:
        queue = {"consumerGroup": _GROUP, "topic": _PULLED, "queueId": "0"}
        stored = await self._ask(request(RequestCode.QUERY_CONSUMER_OFFSET, queue))
        offset = int(stored.ext.get("offset", 0))
        reply = await self._ask(pull_request(_PULLED, offset, consumer_group=_GROUP))
        for message in decode_records(reply.body):
            self._received(message)
        if (following := int(reply.ext.get("nextBeginOffset", 0))) > offset:
            fields = queue | {"commitOffset": str(following)}
            await self._ask(request(RequestCode.UPDATE_CONSUMER_OFFSET, fields))

    async def _pop(self) -> None:
        header = PopMessageRequest(
            consumer_group=_GROUP, topic=_TOPIC, queue_id=-1, max_msg_nums=32, invisible_time=2000
        )
        reply = await self._ask(request(RequestCode.POP_MESSAGE, header.to_ext()))
        messages = decode_records(reply.body)
        for message in messages:
            if self._is_calm or self._rng.random() < 0.7:  # the other leases stay open
                self._received(message)
                fields = {"consumerGroup": _GROUP, "topic": _POPPED, "queueId": "0"}
                fields["extraInfo"] = f"{messages[0].queue_offset} {reply.ext['popTime']}"
                fields["offset"] = str(message.queue_offset)
                await self._ask(request(RequestCode.ACK_MESSAGE, fields))
