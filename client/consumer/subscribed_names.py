"""A client's names in a lite topic; see `ledgermq/remoting/bodies/lite.py`."""

import asyncio
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from typing import Final, TypeVar

from msgspec.structs import replace

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.client.errors import BrokerRefused
from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.leader_calls import LeaderCalls
from ledgermq.remoting.bodies.lite import Action, NameStart, Subscribed, SubscribeRequest
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.base import Header
from ledgermq.remoting.headers.pop import PopMessageRequest

T = TypeVar("T")

# A request is repeated so often if the names change, or the leader does, at the same moment.
_RESTORES: Final = 8


@dataclass(slots=True)
class _Copy:
    """What a broker group has; the lock is held during a request."""

    names: dict[str, bool]
    version: int = 0
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


class SubscribedNames:
    """Changes the names at the leaders, and restores them at a leader that lacks them.

    Args:
        on_lost: gets each name that another client of an exclusive group has taken.
    """

    def __init__(
        self,
        calls: LeaderCalls,
        group: str,
        topic: str,
        client_id: str,
        on_lost: Callable[[str], None],
    ) -> None:
        self.topic = topic
        self._client_id = client_id
        self._calls = calls
        self._group = group
        self._on_lost = on_lost
        self._copies: dict[str, _Copy] = {}

    def names(self) -> set[str]:
        """Return the names that the client gets."""
        return {name for copy in self._copies.values() for name, has in copy.names.items() if has}

    async def change(
        self,
        broker_names: Collection[str],
        action: Action,
        names: Collection[str],
        start: NameStart | None,
        timeout_ms: int,
    ) -> None:
        """Change the names at these broker groups, one after the other."""
        for broker_name in sorted(broker_names):
            ask = partial(self._ask, broker_name, action, timeout_ms, names, start)
            await self._restoring(broker_name, ask, timeout_ms)

    async def pop(
        self,
        broker_name: str,
        header: PopMessageRequest,
        send: Callable[[PopMessageRequest], Awaitable[T]],
        timeout_ms: int,
    ) -> T:
        """`send` a pop as this subscriber; again, if the leader needs a restore first."""
        copy, end_ms = self._copy(broker_name), mono_ms() + header.poll_time

        def attempt() -> Awaitable[T]:
            own = replace(header, lmq_subscriber=self._client_id, lmq_version=copy.version)
            own.poll_time = max(end_ms - mono_ms(), 0)
            return send(own)

        return await self._restoring(broker_name, attempt, timeout_ms)

    async def _restoring(
        self, broker_name: str, request: Callable[[], Awaitable[T]], timeout_ms: int
    ) -> T:
        for _ in range(_RESTORES):
            try:
                return await request()
            except BrokerRefused as e:
                if e.code != ResponseCode.SUBSCRIPTION_NOT_LATEST:
                    raise
            await self._ask(broker_name, "restore", timeout_ms)
        return await request()

    def _copy(self, broker_name: str) -> _Copy:
        if broker_name not in self._copies:
            other = next(iter(self._copies.values()), None)
            self._copies[broker_name] = _Copy(other.names.copy() if other else {})
        return self._copies[broker_name]

    async def _ask(
        self,
        broker_name: str,
        action: Action,
        timeout_ms: int,
        names: Collection[str] = (),
        start: NameStart | None = None,
    ) -> None:
        copy, queue = self._copy(broker_name), MessageQueue(self.topic, broker_name, -1)
        async with copy.lock:
            body = SubscribeRequest(
                consumer_group=self._group,
                topic=self.topic,
                client_id=self._client_id,
                action=action,
                names=copy.names if action == "restore" else dict.fromkeys(names, True),
                version=copy.version,
                start=start,
            ).encode()
            code = RequestCode.SUBSCRIBE_NAMES
            reply = await self._calls.ask("subscribe", queue, code, Header(), timeout_ms, body)
            try:
                self._update(copy, action, names, Subscribed.decode(reply.body))
            except PeerError as e:
                where = f"leader of {broker_name}"
                raise BrokerRefused(where, e.code, f"unreadable reply: {e.remark}") from e

    def _update(self, copy: _Copy, action: Action, names: Collection[str], now: Subscribed) -> None:
        before, copy.version = copy.names, now.version
        if now.names is not None:
            copy.names = now.names
            for name, has in now.names.items():
                # A client that lists a lost name has missed the first notice.
                if not has and (action == "replace" or before.get(name, True)):
                    self._on_lost(name)
        elif action == "add":
            before.update(dict.fromkeys(names, True))
        else:
            for name in names:
                before.pop(name, None)
