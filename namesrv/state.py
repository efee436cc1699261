"""The state that a name server's request handlers share."""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from weakref import WeakKeyDictionary

from ledgermq.base.clock import mono_ms
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection

from .config import NamesrvConfig
from .encoded_routes import EncodedRoutes
from .kv_config import KvConfig
from .route_table import RouteTable

log = logging.getLogger(__name__)

# The process of a tool may also have a producer, on the same connection: it needs its write aliases
# back soon.
_TOOL_MS = 60_000


@dataclass(slots=True)
class NameServer:
    """One name server, without its sockets and timers.

    Attributes:
        now_ms: a monotonic clock.
        started_ms: the time of the start, on that clock.
        routes: the encoded replies to route requests.
        tools: when each client has shown that it is a tool, see `is_tool`.
        listing: when each client has last asked for all brokers.
        registering: the last registration that was too long to be read at once.
        security_status: see `SecurityFiles.status`.
    """

    config: NamesrvConfig
    table: RouteTable
    kv: KvConfig
    now_ms: Callable[[], int] = mono_ms
    started_ms: int = 0
    routes: EncodedRoutes = field(init=False)
    tools: WeakKeyDictionary[Connection, int] = field(default_factory=WeakKeyDictionary)
    listing: WeakKeyDictionary[Connection, int] = field(default_factory=WeakKeyDictionary)

    registering: asyncio.Task[RemotingCommand] | None = None
    security_status: Callable[[], dict[str, str]] = dict

    def __post_init__(self) -> None:
        """Create the empty route cache."""
        self.routes = EncodedRoutes(self.table)

    def lists_brokers(self, connection: Connection) -> None:
        """Note that a client has asked for all brokers."""
        now_ms, before_ms = self.now_ms(), self.listing.get(connection)
        self.listing[connection] = now_ms
        if before_ms is not None and now_ms - before_ms < _TOOL_MS:
            self.tools[connection] = now_ms

    def is_at_tools_port(self, connection: Connection) -> bool:
        """Whether the client has connected to `toolsListenPort`."""
        return connection.local.endswith(f":{self.config.tools_listen_port}")

    def is_tool(self, connection: Connection) -> bool:
        """Whether it gets no aliases or node names, which tools count as further brokers.

        At the ordinary port this is a guess: `mqadmin statsAll` lists all topics, and monitors list
        all brokers repeatedly. A program that lists the brokers once gets the aliases: it may ask
        for the offsets of a queue that a producer has named.
        """
        if self.is_at_tools_port(connection):
            return True
        asked_ms = self.tools.get(connection)
        return asked_ms is not None and self.now_ms() - asked_ms < _TOOL_MS

    def connection_closed(self, connection: Connection) -> None:
        """Remove the brokers that registered on a closed connection."""
        for member in self.table.close_session(connection):
            log.info(
                "broker removed, its connection closed: broker=%s id=%d addr=%s",
                member.broker_name,
                member.broker_id,
                member.addr,
            )

    def expire(self) -> None:
        """Remove the brokers whose registration has expired."""
        for member in self.table.expire(self.now_ms()):
            log.warning(
                "broker removed, silent for %d ms: broker=%s id=%d addr=%s",
                member.expiry_ms,
                member.broker_name,
                member.broker_id,
                member.addr,
            )

    def apply_limits(self) -> None:
        """Copy the limits from the configuration to the tables."""
        self.table.max_members = self.config.max_brokers
        self.table.max_topics = self.config.max_topics
        self.kv.max_entries = self.config.max_kv_entries
