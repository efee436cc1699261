"""A client that changes topics, consumer groups, offsets and users, and checks each response."""

import asyncio
from collections.abc import Callable
from itertools import count
from random import Random
from typing import TYPE_CHECKING

import msgspec

from ledgermq.broker.state.hidden_rows import REQUEST_MODE_ID
from ledgermq.broker.state.topics import dlq_topic
from ledgermq.remoting.bodies.registration import RESTORING
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.message import parse_offset_msg_id
from tests.sim.invariants import require
from tests.support.requests import send_request, topic_request
from tests.support.users import INNER

from .client import Client
from .deliveries import Sent
from .subscriptions import Subscription

if TYPE_CHECKING:
    from .group import Group

# As the start of a restore, it keeps deferrals short while the clocks jump.
_FAR_FUTURE_MS = 1 << 50


class _FailedError(Exception):
    """A request has failed, and may take effect at any later time."""


class Administrator:
    """Sends one request at a time, so the committed state must be that of the last response.

    The names are its own. After an error it takes new ones.
    """

    def __init__(self, group: Group, rng: Random) -> None:
        self._group = group
        self._rng = rng
        self._client = Client(group, rng, INNER)
        self._metadata = group.truth.metadata

    async def run(self) -> None:
        """Work until the task is cancelled."""
        changes = self._topic, self._offsets, self._user, self._dead_letter, self._restore
        for number in count():
            name = f"admin{number}"
            change = self._rng.choice(changes)
            try:
                await change(name)
            except _FailedError:
                await asyncio.sleep(0.5)

    async def _topic(self, name: str) -> None:
        topics = self._metadata.topics
        # A deposed leader may take the third change for one without effect.
        for queues in (1, 2, 1):
            await self._put_topic(name, queues)
        deletion = request(Code.DELETE_TOPIC_IN_BROKER, {"topic": name})
        await self._ask(deletion, lambda: name not in topics)

    async def _put_topic(self, name: str, queues: int) -> None:
        topics = self._metadata.topics
        command = topic_request(name, queues)
        await self._ask(command, lambda: name in topics and topics[name].read_queue_nums == queues)

    async def _offsets(self, name: str) -> None:
        groups, clone = self._metadata.groups, f"{name}-clone"

        def has(group: str, queue_id: int, offset: int | None) -> Callable[[], bool]:
            return lambda: self._metadata.offset(group, name, queue_id) == offset

        await self._put_topic(name, 1)
        settings = _json(Code.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, groupName=name)
        await self._ask(settings, lambda: name in groups)
        queue = {"topic": name, "queueId": "0"}
        fields = queue | {"consumerGroup": name, "commitOffset": "7"}
        await self._ask(request(Code.UPDATE_CONSUMER_OFFSET, fields), has(name, 0, 7))
        fields = {"topic": name, "srcGroup": name, "destGroup": clone}
        await self._ask(request(Code.CLONE_GROUP_OFFSET, fields), has(clone, 0, 7))
        fields = queue | {"group": name, "timestamp": "0", "isForce": "true", "offset": "0"}
        await self._ask(request(Code.INVOKE_BROKER_TO_RESET_OFFSET, fields), has(name, 0, 0))
        mode = _json(Code.SET_MESSAGE_REQUEST_MODE, topic=name, consumerGroup=name, mode="PULL")
        await self._ask(mode, has(name, REQUEST_MODE_ID, 0))
        deletion = request(Code.DELETE_SUBSCRIPTIONGROUP, {"groupName": name})
        await self._ask(deletion, lambda: name not in groups)

    async def _user(self, name: str) -> None:
        users, ext = self._metadata.users, {"username": name, "subject": f"User:{name}"}
        await self._ask(_json(Code.AUTH_CREATE_USER, ext, password="1"), lambda: name in users)
        update = _json(Code.AUTH_UPDATE_USER, ext, password="2")
        await self._ask(update, lambda: users[name].password == "2")
        rule = {"resource": "Topic:a", "actions": ["Pub"], "decision": "Allow"}
        rules = _json(Code.AUTH_CREATE_ACL, ext, policies=[{"entries": [rule]}])
        await self._ask(rules, lambda: bool(users[name].rules))
        await self._ask(request(Code.AUTH_DELETE_ACL, ext), lambda: not users[name].rules)
        await self._ask(request(Code.AUTH_DELETE_USER, ext), lambda: name not in users)

    async def _dead_letter(self, name: str) -> None:
        body, copies = name.encode(), self._group.truth.by_body
        self._group.promises.sent(body)
        await self._put_topic(name, 1)
        sent = await self._ask(send_request(name, body), lambda: body in copies)
        offset = parse_offset_msg_id(sent.ext["msgId"]).offset
        fields = {"offset": str(offset), "group": name, "delayLevel": "-1"}
        command = request(Code.CONSUMER_SEND_MSG_BACK, fields)
        await self._ask(command, lambda: any(p.topic == dlq_topic(name) for p in copies[body]))

    async def _restore(self, name: str) -> None:
        """Close a topic as `restoreTopic` does; its delayed message must wait, and arrive once."""
        sent, topics = Sent(Subscription(name, name), name.encode()), self._metadata.topics

        def arrivals() -> int:
            return sum(p.topic == name for p in self._group.truth.by_body.get(sent.body, ()))

        self._group.deliveries.add(sent)
        await self._put_topic(name, 1)
        delayed = send_request(name, sent.body, properties="TIMER_DELAY_MS\x012000\x02")
        await self._ask(delayed, lambda: sent.body in self._group.truth.by_body)
        # The second commit follows every message that was appended before the first was applied.
        for since_ms in (_FAR_FUTURE_MS, _FAR_FUTURE_MS + 1):
            closing = topic_request(name, 1, perm=0, attributes=f"+{RESTORING}={since_ms}")
            await self._ask(closing, lambda: topics[name].is_restoring)
        before = arrivals()
        await asyncio.sleep(3)
        require(arrivals() == before, "restores_are_alone", f"{sent} arrives during the restore")
        opening = topic_request(name, 1, attributes=f"-{RESTORING}")
        await self._ask(opening, lambda: not topics[name].is_restoring)
        sent.owed = True
        while not arrivals():  # noqa: ASYNC110 (the end of the run checks it)
            await asyncio.sleep(0.2)
        sent.consumed = True

    async def _ask(
        self, command: RemotingCommand, is_committed: Callable[[], bool]
    ) -> RemotingCommand:
        await asyncio.sleep(self._rng.uniform(0, 0.6))
        reply = await self._client.call(command.code, command.ext, command.body)
        if reply.code != ResponseCode.SUCCESS:
            raise _FailedError
        self._group.confirmations.check(Code(command.code).name, is_committed(), command.ext)
        return reply


def _json(code: Code, ext: dict[str, str] | None = None, **body: object) -> RemotingCommand:
    return request(code, ext or {}, msgspec.json.encode(body))
