"""Registers the consumers of one account at the leaders, so that operators can find them.

Brokers know a member of a consumer group by its connection. So the first members of all groups
share one connection to each leader, the second members another one, and so on. These connections
carry only heartbeats and the brokers' requests. One task serves all members.
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, Protocol

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.log_once import LogOnce
from ledgermq.base.logger import get_logger
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.base.release import RELEASE
from ledgermq.base.tasks import cancel_all, gather, start_task, wait_up_to
from ledgermq.client.errors import TopicNotFound
from ledgermq.client.routing.instance import HEARTBEAT_S
from ledgermq.client.subscription import Subscription
from ledgermq.proxy.upstream import Upstream
from ledgermq.remoting.bodies.heartbeat import ConsumerData, HeartbeatData
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request, response
from ledgermq.remoting.connection import Connection, HandlerResult
from ledgermq.remoting.headers.client import UnregisterClientRequest
from ledgermq.remoting.message.compression import missing_libraries
from ledgermq.remoting.registry import ProcessorRegistry

log = get_logger(__name__)

_TICK_S: Final = 1.0
# Changes within this time cause one pass over the members.
_GATHER_S: Final = 0.02
_RETRY_MS: Final = 2000
_TIMEOUT_MS: Final = 3000
_UNREGISTER_MS: Final = 1000
# Heartbeats that start in one pass; so a failover or a restart delays no pop for long.
_MAX_STARTS: Final = 32


class Member(Protocol):
    """A consumer, as the brokers know it."""

    id: str
    language: str
    group: str
    subscriptions: dict[str, Subscription]

    @property
    def upgrade(self) -> str:
        """See `ConsumerData.lmq_upgrade`."""

    @property
    def never_popped(self) -> bool:
        """See `ConsumerData.lmq_never_popped`."""

    def serve(self, connection: Connection, command: RemotingCommand) -> HandlerResult:
        """Handle a broker's request."""


@dataclass(slots=True, eq=False)
class _Seat:
    """One connection to each leader, with at most one member of each consumer group."""

    client: RemotingClient
    members: dict[str, Member]


@dataclass(slots=True)
class _Entry:
    """The registration of one consumer.

    Attributes:
        due_ms: when its next heartbeat starts, on the clock of `mono_ms`.
        leaders: the addresses of its last heartbeat.
        known_at: the addresses of all its heartbeats.
    """

    seat: _Seat
    due_ms: int = 0
    leaders: set[str] = field(default_factory=set)
    known_at: set[str] = field(default_factory=set)
    task: asyncio.Task[None] | None = None


class Roster:
    """The consumers of one account; `upstream` has the routes of their topics."""

    def __init__(self, upstream: Upstream, tls: ClientTls | None, codes: Collection[int]) -> None:
        """`codes`: the requests of brokers that the members serve."""
        self._upstream = upstream
        self._tls = tls
        self._codes = codes
        self._seats: list[_Seat] = []
        self._entries: dict[Member, _Entry] = {}
        self._has_new_routes = False
        self._changed = asyncio.Event()
        self._once = LogOnce(log, again_ms=60_000)
        self._task: asyncio.Task[None] | None = None

    def register(self, consumer: Member) -> None:
        """Send a consumer's subscriptions to the leaders soon, and repeat that."""
        if consumer not in self._entries:
            free = (seat for seat in self._seats if consumer.group not in seat.members)
            seat = next(free, None) or self._add_seat()
            seat.members[consumer.group] = consumer
            self._entries[consumer] = _Entry(seat)
        self._entries[consumer].due_ms = 0
        self._changed.set()
        self._task = self._task or start_task(self._repeat())

    def follow_routes(self) -> None:
        """Register the consumers whose topics have other leaders now."""
        self._has_new_routes = True
        self._changed.set()

    async def unregister(self, consumer: Member, *, may_continue: bool = False) -> None:
        """Remove a consumer at the brokers that can be reached."""
        entry = self._entries.pop(consumer, None)
        if entry is None:
            return
        await cancel_all(entry.task)
        seat, routes = entry.seat, self._upstream.instance.routes
        header = UnregisterClientRequest(
            client_id=consumer.id, consumer_group=consumer.group, may_continue=may_continue or None
        )
        requests = (
            connection.request(
                request(RequestCode.UNREGISTER_CLIENT, header.to_ext()), _UNREGISTER_MS
            )
            for connection in filter(None, map(seat.client.peek, entry.known_at))
        )
        await gather(*requests, return_exceptions=True)
        for route in filter(None, map(routes.cached, consumer.subscriptions)):
            if route.provisional:
                routes.forget(route.topic)  # it would be looked up each second
        del seat.members[consumer.group]
        if not seat.members:
            self._seats.remove(seat)
            await seat.client.close(_UNREGISTER_MS)

    async def close(self) -> None:
        """Stop; call it when all consumers are unregistered."""
        await cancel_all(self._task)

    def _add_seat(self) -> _Seat:
        members: dict[str, Member] = {}

        def serve(connection: Connection, command: RemotingCommand) -> HandlerResult:
            group = command.ext.get("consumerGroup", "")
            if group in members:
                return members[group].serve(connection, command)
            refusal = response(ResponseCode.SYSTEM_ERROR, f"no client of group {group} is here")
            return None if command.is_oneway else refusal

        def on_close(address: str, _connection: Connection) -> None:
            for entry in filter(None, map(self._entries.get, members.values())):
                if address in entry.leaders:
                    entry.due_ms = 0  # a broker forgets the clients of a closed connection
            self._changed.set()

        registry, keys = ProcessorRegistry(), self._upstream.instance.transport.keys
        for code in self._codes:
            registry.add(code, serve)
        sign = keys.sign if keys else None
        client = RemotingClient(registry, on_close=on_close, tls=self._tls, sign=sign)
        self._seats.append(seat := _Seat(client, members))
        return seat

    async def _repeat(self) -> None:
        while True:
            self._changed.clear()
            if self._has_new_routes:
                self._has_new_routes = False
                for consumer, entry in self._entries.items():
                    if entry.due_ms and not self._leaders_of(consumer) <= entry.leaders:
                        entry.due_ms = 0
            self._start_due(mono_ms())
            await asyncio.sleep(_GATHER_S)
            await wait_up_to(_TICK_S, self._changed.wait())

    def _start_due(self, now_ms: int) -> None:
        due = [(c, e) for c, e in self._entries.items() if e.due_ms <= now_ms and e.task is None]
        for consumer, entry in due[:_MAX_STARTS]:
            entry.due_ms = now_ms + int(HEARTBEAT_S * 1000)
            entry.task = start_task(self._beat(consumer, entry))
        if len(due) > _MAX_STARTS:
            self._changed.set()

    def _leaders_of(self, consumer: Member) -> set[str]:
        routes = filter(None, map(self._upstream.instance.routes.cached, consumer.subscriptions))
        return {address for route in routes for address in route.addresses(masters_only=True)}

    async def _beat(self, consumer: Member, entry: _Entry) -> None:
        try:
            await self._upstream.open(_TIMEOUT_MS)
            routes = self._upstream.instance.routes
            for topic in [t for t in consumer.subscriptions if routes.cached(t) is None]:
                with suppress(TopicNotFound):  # its pops report that
                    await self._upstream.route(topic, _TIMEOUT_MS)
            entry.leaders = self._leaders_of(consumer)
            entry.known_at |= entry.leaders
            beats = (self._send(consumer, entry.seat, address) for address in entry.leaders)
            is_done = all(await gather(*beats))
            if not entry.leaders:  # an election; a consumer that does not pop refreshes no route
                for topic in filter(routes.cached, consumer.subscriptions):
                    routes.refresh_in_background(topic)
                    is_done = False
        except LedgerMQError as e:
            self._once.warning("gRPC consumers are not registered at the brokers yet: %s", e)
            is_done = False
        finally:
            entry.task = None
        if not is_done:
            entry.due_ms = mono_ms() + _RETRY_MS
        elif not entry.due_ms:
            self._changed.set()

    async def _send(self, consumer: Member, seat: _Seat, address: str) -> bool:
        """Send a heartbeat; return whether the broker has accepted it."""
        data = ConsumerData(
            group_name=consumer.group,
            consume_type="CONSUME_POP",
            message_model="CLUSTERING",
            consume_from_where="CONSUME_FROM_LAST_OFFSET",
            subscription_data_set=[s.to_data() for s in consumer.subscriptions.values()],
            lmq_lacks=f"{missing} at mqproxy" if (missing := missing_libraries()) else None,
            lmq_upgrade=consumer.upgrade or None,
            lmq_never_popped=consumer.never_popped or None,
        )
        body = HeartbeatData(
            client_id=consumer.id, consumer_data_set=[data], lmq_release=RELEASE
        ).encode()
        command = request(RequestCode.HEART_BEAT, body=body)
        command.language = consumer.language
        try:
            reply = await seat.client.request(address, command, _TIMEOUT_MS)
        except LedgerMQError as e:
            log.debug("the heartbeat of %s has failed: %s", consumer.id, e)
            for topic in consumer.subscriptions:
                self._upstream.instance.routes.refresh_in_background(topic)
            return False
        if reply.code == ResponseCode.NO_PERMISSION:
            text = "consumer group %s cannot register at %s, and keeps trying: %s"
            self._once.warning(text, consumer.group, address, reply.remark)
        return reply.code == ResponseCode.SUCCESS
