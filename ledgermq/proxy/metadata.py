"""Caches the settings of topics and consumer groups for all gRPC clients."""

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar, cast

from ledgermq.base.clock import mono_ms
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.client.errors import BrokerRefused
from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.instance import Instance
from ledgermq.client.routing.route_table import TopicRoute
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.client import GroupRequest
from ledgermq.remoting.headers.topic import TopicRequest

from .config import ProxyConfig
from .messages import DELAY, FIFO, NORMAL, PRIORITY, TRANSACTION
from .upstream import Upstream

T = TypeVar("T")

ALL_TYPES: Final = (NORMAL, FIFO, DELAY, TRANSACTION)
# The message types that a topic accepts, by its attribute message.type.
_TYPES: Final = {
    "NORMAL": (NORMAL,),
    "FIFO": (FIFO,),
    "DELAY": (DELAY,),
    "TRANSACTION": (TRANSACTION,),
    "PRIORITY": (PRIORITY,),
    "MIXED": ALL_TYPES,
}
_NO_SUCH_GROUP: Final = frozenset(
    {ResponseCode.SUBSCRIPTION_GROUP_NOT_EXIST, ResponseCode.REQUEST_CODE_NOT_SUPPORTED}
)
# A change by an operator is noticed after this time.
_CACHE_MS: Final = 5000
_MAX_CACHED: Final = 10_000


class Metadata:
    """Routes of topics, the message types that they accept, and settings of consumer groups."""

    def __init__(
        self, config: ProxyConfig, tls: ClientTls | None, keys: Credentials | None
    ) -> None:
        self._upstream = Upstream(
            Instance("mqproxy", config.name_servers, tls=tls or False, keys=keys)
        )
        self._cluster = config.rocketmq_cluster_name
        # Expiry time and value, by kind and name.
        self._cache: dict[tuple[str, str], tuple[int, object]] = {}

    async def close(self) -> None:
        """Close the connections."""
        await self._upstream.close()

    async def route(self, topic: str, timeout_ms: int) -> TopicRoute:
        """Return the route of a topic, even if only its first message would create it.

        Raises:
            TopicNotFound: the topic has no route.
            NameServerUnreachable: no name server responded.
        """
        await self._upstream.open(timeout_ms)
        routes = self._upstream.instance.routes
        route = await routes.get(topic, timeout_ms, create=True)
        if route.provisional:
            routes.forget(topic)  # any client may create the topic now
        return route

    async def types(self, topic: str, timeout_ms: int) -> tuple[int, ...] | None:
        """Return the message types that a topic accepts; None if it does not exist yet.

        Raises:
            TopicNotFound: it was deleted.
            ClientError: the request to a name server or to the leader failed.
        """
        return await self._cached(("topic", topic), lambda: self._types(topic, timeout_ms))

    def cached_types(self, topic: str) -> tuple[int, ...] | None:
        """Return the result of `types` if it is cached."""
        until_ms, types = self._cache.get(("topic", topic), (0, None))
        return cast("tuple[int, ...]", types) if mono_ms() < until_ms else None

    async def _types(self, topic: str, timeout_ms: int) -> tuple[int, ...] | None:
        route = await self.route(topic, timeout_ms)
        if route.provisional or not route.brokers:
            return None
        queue = MessageQueue(topic, min(route.brokers), 0)
        code, header = RequestCode.GET_TOPIC_CONFIG, TopicRequest(topic=topic)
        try:
            reply = await self._upstream.calls.ask("topic", queue, code, header, timeout_ms)
        except BrokerRefused as e:
            if e.code == ResponseCode.REQUEST_CODE_NOT_SUPPORTED:  # a broker older than 5.0
                return ALL_TYPES
            if e.code == ResponseCode.TOPIC_NOT_EXIST:
                self._upstream.instance.routes.forget(topic)
            raise
        kind = TopicConfig.decode(reply.body).attributes.get("message.type", "NORMAL")
        return _TYPES.get(kind, ALL_TYPES)

    async def group(self, name: str, topic: str, timeout_ms: int) -> SubscriptionGroupConfig:
        """Return the settings of a consumer group; the defaults if it does not exist.

        Args:
            name: the consumer group.
            topic: a topic of the group; "": ask any broker of the cluster.
            timeout_ms: for the response.

        Raises:
            ClientError: the request to the leader failed.
        """
        # Each broker has a topic with the name of its cluster.
        place = topic or self._cluster
        return await self._cached(("group", name), lambda: self._group(name, place, timeout_ms))

    async def _group(self, name: str, topic: str, timeout_ms: int) -> SubscriptionGroupConfig:
        route = await self.route(topic, timeout_ms)
        queue = MessageQueue(topic, min(route.brokers, default=""), 0)
        code, header = RequestCode.GET_SUBSCRIPTIONGROUP_CONFIG, GroupRequest(group=name)
        try:
            reply = await self._upstream.calls.ask("group", queue, code, header, timeout_ms)
        except BrokerRefused as e:
            if e.code in _NO_SUCH_GROUP:
                return SubscriptionGroupConfig(group_name=name)
            raise
        return SubscriptionGroupConfig.decode(reply.body)

    async def _cached(self, key: tuple[str, str], ask: Callable[[], Awaitable[T]]) -> T:
        until_ms, value = self._cache.get(key, (0, None))
        if mono_ms() < until_ms:
            return cast(T, value)
        if len(self._cache) >= _MAX_CACHED:
            self._cache.clear()
        found = await ask()
        if found is not None:
            self._cache[key] = mono_ms() + _CACHE_MS, found
        return found
