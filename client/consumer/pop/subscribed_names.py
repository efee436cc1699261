"""A client's names in a lite topic; see `ledgermq/remoting/bodies/lite.py`.

A change succeeds if one broker group takes it. A group that has missed a change, or is new,
*catches up* before it serves the client's next request.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from msgspec.structs import replace

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.base.logger import get_logger
from ledgermq.base.tasks import gather
from ledgermq.client.errors import BrokerRefused, ClientError, NoLeader, RequestFailed
from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.leader_calls import LeaderCalls
from ledgermq.client.routing.route_table import TopicRoute
from ledgermq.remoting.bodies.lite import (
    CROSSING_MS,
    Action,
    NameStart,
    Subscribed,
    SubscribeRequest,
)
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.base import Header
from ledgermq.remoting.headers.pop import PopMessageRequest

log = get_logger(__name__)

# A request is repeated so often if the names change, or the leader does, at the same moment.
_RESTORES: Final = 8
# The timeout of the requests that may fail without harm.
_OPTIONAL_MS: Final = 500
_REPORT_S: Final = 30.0
# No leader has this version, so it asks for a restore.
_OUTDATED: Final = -2


@dataclass(slots=True, eq=False)
class _Copy:
    """What a broker group has.

    Attributes:
        missed: the adds that it has not got, with their starts.
        misses: the number of changes that it has not got.
        is_new: it has never caught up.
        failure: the last error of a request that did not reach its leader.
    """

    broker_name: str
    missed: dict[str, NameStart | None]
    names: dict[str, bool] = field(default_factory=dict)
    version: int = 0
    misses: int = 0
    is_new: bool = True
    failure: ClientError | None = None
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    def is_behind(self) -> bool:
        return self.is_new or self.misses > 0

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """A context for requests. Those that wait for it share a failure, not repeat its wait."""
        known = self.failure
        async with self.lock:
            if self.failure is not None and self.failure is not known:
                raise self.failure
            try:
                yield
            except (NoLeader, RequestFailed) as e:
                self.failure = e
                raise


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
        # Each name, and when it was added; None: a list or a leader has reported it.
        self._names: dict[str, int | None] = {}
        # The names of the running adds and removals, which a catch-up leaves alone.
        self._changing: Counter[str] = Counter()

    def names(self) -> set[str]:
        """Return the names that the client gets."""
        return set(self._names)

    async def change(
        self,
        route: TopicRoute,
        action: Action,
        names: Collection[str],
        start: NameStart | None,
        timeout_ms: int,
        *,
        is_periodic: bool = False,
    ) -> None:
        """Change the names at the broker groups of a route; with a start, all must respond."""
        for queue in route.keyed_queues:  # they include the groups that are down
            self._copy(queue.broker_name)
        copies = [self._copy(broker_name) for broker_name in sorted(route.brokers)]
        request, reached = self._request(action, names, start), list[_Copy]()
        request.is_periodic = is_periodic
        new = [name for name in names if name not in self._names] if action == "add" else []
        changing = Counter(() if action == "replace" else names)
        self._changing += changing
        try:
            await self._change_all(copies, request, timeout_ms, reached)
        except ClientError:
            start = None
            await self._undo(new, reached, timeout_ms)
            raise
        finally:
            self._changing -= changing
            for copy in self._copies.values() if reached else ():
                if copy not in reached:
                    self._miss(copy, names if action == "add" else (), start)

    async def pop[T](
        self,
        broker_name: str,
        header: PopMessageRequest,
        send: Callable[[PopMessageRequest], Awaitable[T]],
        timeout_ms: int,
    ) -> T:
        """`send` a pop as this subscriber; again, if the leader must catch up first."""
        copy, end_ms = self._copy(broker_name), mono_ms() + header.poll_time

        def attempt() -> Awaitable[T]:
            version = _OUTDATED if copy.is_behind else copy.version
            own = replace(header, lmq_subscriber=self._client_id, lmq_version=version)
            own.poll_time = max(end_ms - mono_ms(), 0)
            return send(own)

        async def restore() -> None:
            async with copy.turn():
                await (self._catch_up if copy.is_behind else self._restore)(copy, timeout_ms)

        return await _restoring(attempt, restore)

    async def keep_reporting(
        self, route_of: Callable[[str], TopicRoute | None], timeout_ms: int
    ) -> None:
        """For a client without periodic lists: show that it lives, even while it does not pop."""
        while True:
            await asyncio.sleep(_REPORT_S)
            route = route_of(self.topic)
            for copy in map(self._copy, sorted(route.brokers) if route else ()):
                with suppress(ClientError):  # the next report or pop repeats it
                    async with copy.turn():
                        await self._catch_up(copy, timeout_ms)

    async def leave(self) -> None:
        """Give up all names at a shutdown; a leader that misses this forgets them later."""
        request = self._request("replace", ())
        copies = (copy for copy in self._copies.values() if copy.names)
        sends = [self._send(copy, request, _OPTIONAL_MS) for copy in copies]
        await gather(*sends, return_exceptions=True)

    # --- broker groups ------------------------------------------------------------------------

    def _copy(self, broker_name: str) -> _Copy:
        if broker_name not in self._copies:
            added = (name for name, added_ms in self._names.items() if added_ms is not None)
            self._copies[broker_name] = _Copy(broker_name, dict.fromkeys(added))
        return self._copies[broker_name]

    async def _change_all(
        self, copies: list[_Copy], request: SubscribeRequest, timeout_ms: int, reached: list[_Copy]
    ) -> None:
        """Send a change to one group after the other, so that the first decides between clients."""
        for copy in copies:
            each_ms = timeout_ms if request.start else max(timeout_ms // len(copies), 1)
            try:
                async with copy.turn():
                    if copy.is_behind:
                        await self._catch_up(copy, each_ms)
                    await self._change(copy, request, each_ms)
            except NoLeader, RequestFailed:
                if request.start or (copy is copies[-1] and not reached):
                    raise
                continue
            reached.append(copy)
            if request.action == "replace":  # a new group would take a lost name for a free one
                request.names = {name: True for name in request.names if copy.names.get(name, True)}

    async def _undo(self, added: Collection[str], reached: list[_Copy], timeout_ms: int) -> None:
        """Remove the names of a failed add from the groups that have taken it."""
        for name in added if reached else ():
            self._drop(name)
        for copy in reached if added else ():
            try:
                async with copy.turn():
                    await self._change(copy, self._request("remove", added), timeout_ms)
            except ClientError:
                copy.misses += 1

    def _miss(self, copy: _Copy, added: Collection[str], start: NameStart | None) -> None:
        if start is not None and start.by == "tail":
            start = None  # the name's end moves, so a late start there would skip messages
        copy.missed.update((name, start) for name in added if name in self._names)
        copy.misses += 1

    async def _catch_up(self, copy: _Copy, timeout_ms: int) -> None:
        """Give a broker group the client's names. Only the adds that it has missed evict anyone."""
        misses = copy.misses
        await self._restore(copy, timeout_ms)
        if copy.missed or _kept(copy.names) != self._names.keys():
            # The client may have lost a name since, or changed it through another mqproxy.
            others = (one for one in self._copies.values() if not (one is copy or one.is_behind))
            await gather(*map(self._refresh, others))
            for request in self._corrections(copy):
                await self._correct(copy, request, timeout_ms)
        copy.misses, copy.is_new = copy.misses - misses, False

    def _corrections(self, copy: _Copy) -> Iterator[SubscribeRequest]:
        """Yield the requests of a catch-up; each depends on the response to the previous one."""
        if extra := _kept(copy.names) - self._names.keys() - self._changing.keys():
            yield self._request("remove", extra)
        for name, start in list(copy.missed.items()):
            if start is not None and name in copy.missed:
                yield self._request("add", [name], start)
        if copy.missed:
            yield self._request("add", copy.missed)
        if lacking := self._names.keys() - copy.names.keys() - self._changing.keys():
            yield self._request("replace", _kept(copy.names) | lacking)

    async def _correct(self, copy: _Copy, request: SubscribeRequest, timeout_ms: int) -> None:
        """Send a request of a catch-up; an invalid one must not stop the other names."""
        try:
            await self._change(copy, request, timeout_ms, is_correction=True)
        except BrokerRefused as e:
            if e.code != ResponseCode.INVALID_PARAMETER:
                raise
            log.warning("%s has refused names of %s: %s", copy.broker_name, self._group, e.remark)

    async def _refresh(self, copy: _Copy) -> bool:
        """Restore, unless that takes long; the caller has the turn of another copy."""
        with suppress(ClientError, TimeoutError):
            async with asyncio.timeout(_OPTIONAL_MS / 1000), copy.lock:
                await self._restore(copy, _OPTIONAL_MS)
                return True
        return False

    # --- requests -----------------------------------------------------------------------------

    def _request(
        self, action: Action, names: Collection[str], start: NameStart | None = None
    ) -> SubscribeRequest:
        return SubscribeRequest(
            consumer_group=self._group,
            topic=self.topic,
            client_id=self._client_id,
            action=action,
            names=dict.fromkeys(names, True),
            start=start,
        )

    async def _send(self, copy: _Copy, request: SubscribeRequest, timeout_ms: int) -> Subscribed:
        queue, code = MessageQueue(self.topic, copy.broker_name, -1), RequestCode.SUBSCRIBE_NAMES
        body = replace(request, version=copy.version).encode()
        reply = await self._calls.ask("subscribe", queue, code, Header(), timeout_ms, body)
        try:
            return Subscribed.decode(reply.body)
        except PeerError as e:
            where = f"leader of {copy.broker_name}"
            raise BrokerRefused(where, e.code, f"unreadable reply: {e.remark}") from e

    async def _restore(self, copy: _Copy, timeout_ms: int) -> None:
        request = replace(self._request("restore", ()), names=copy.names)
        await self._learn(copy, await self._send(copy, request, timeout_ms))

    async def _change(
        self,
        copy: _Copy,
        request: SubscribeRequest,
        timeout_ms: int,
        *,
        is_correction: bool = False,
    ) -> None:
        send = partial(self._send, copy, request, timeout_ms)
        now = await _restoring(send, partial(self._restore, copy, timeout_ms))
        for name in request.names:
            if request.action == "add":
                copy.names[name] = True
                copy.missed.pop(name, None)
                if not is_correction:
                    self._names[name] = mono_ms()
            elif request.action == "remove":
                copy.names.pop(name, None)
                if not is_correction:
                    self._drop(name)
            elif not copy.names.get(name, True):
                del copy.names[name]  # a client that lists a lost name has missed the first notice
        await self._learn(copy, now)

    # --- responses ----------------------------------------------------------------------------

    async def _learn(self, copy: _Copy, now: Subscribed) -> None:
        """Adopt what lists, other clients and other proxies have changed at a leader."""
        if now.names is None:
            copy.version = now.version
            return
        before = copy.names
        lost = [name for name, has in now.names.items() if not has and before.get(name, True)]
        won = await self._won_first(copy, lost)
        copy.names, copy.version = now.names, now.version
        if not copy.misses:
            for name in _kept(before) - now.names.keys():
                self._drop(name)
            for name in _kept(now.names) - _kept(before):
                self._names.setdefault(name)
        if won:
            self._miss(copy, won, None)
        for name in lost:
            if name not in copy.missed:
                self._drop(name)
                self._on_lost(name)

    async def _won_first(self, copy: _Copy, lost: Collection[str]) -> list[str]:
        """Return the lost names whose add has crossed another one, and won at the first group."""
        first, since_ms = self._copies[min(self._copies)], mono_ms() - CROSSING_MS
        recent = [name for name in lost if (self._names.get(name) or since_ms) > since_ms]
        if not recent or first is copy or first.is_behind or not await self._refresh(first):
            return []
        return [name for name in recent if first.names.get(name) and name not in copy.missed]

    def _drop(self, name: str) -> None:
        self._names.pop(name, None)
        for copy in self._copies.values():
            copy.missed.pop(name, None)


def _kept(names: Mapping[str, bool]) -> set[str]:
    return {name for name, has in names.items() if has}


async def _restoring[T](
    request: Callable[[], Awaitable[T]], restore: Callable[[], Awaitable[None]]
) -> T:
    for _ in range(_RESTORES):
        try:
            return await request()
        except BrokerRefused as e:
            if e.code != ResponseCode.SUBSCRIPTION_NOT_LATEST:
                raise
        await restore()
    return await request()
