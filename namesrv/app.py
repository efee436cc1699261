"""Assembles a name server from configuration, tables, handlers, listener and expiry timer."""

import asyncio
import logging
from collections.abc import Callable

from ledgermq.base import budget
from ledgermq.base.clock import mono_ms
from ledgermq.base.config.paths import path_of
from ledgermq.base.errors import CallerError
from ledgermq.base.net.addresses import join_address
from ledgermq.base.net.tls.contexts import server_tls
from ledgermq.process.metrics import Figures, MetricsServer
from ledgermq.remoting.acl import requests as acl
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.acl.user_table import UserTable
from ledgermq.remoting.registry import ProcessorRegistry
from ledgermq.remoting.security_files import SecurityFiles
from ledgermq.remoting.server import RemotingServer
from ledgermq.remoting.shared_limits import SharedLimits

from . import processors
from .config import NamesrvConfig
from .kv_config import KvConfig
from .metrics import figures_of
from .route_table import RouteTable
from .signed_changes import SignedChanges
from .state import NameServer

log = logging.getLogger(__name__)

_NEVER_S = 10**9
_READ_RULES_S = 1.0


class NamesrvApp:
    """A name server process's parts; it listens between `start` and `stop`.

    Args:
        config: port 0 means any free port; see `port`.
        now_ms: a monotonic clock, for expiry.

    Attributes:
        host: the listening address.
        port: the listening port, set by `start`.
        server: the tables and the configuration.
    """

    def __init__(self, config: NamesrvConfig, now_ms: Callable[[], int] = mono_ms) -> None:
        self.port = 0
        self.host = config.host
        self.server = NameServer(
            config,
            RouteTable(max_members=config.max_brokers, max_topics=config.max_topics),
            KvConfig(path_of(config.kv_config_path), max_entries=config.max_kv_entries),
            now_ms,
        )
        inner = config.inner_client_authentication_credentials
        users = UserTable(inner=inner, accepted=config.inner_accepted_credentials)
        self.access = Access.read(config.file, enabled=config.acl_enable, users=users)
        guard = SignedChanges(self.server, self.access) if inner else self.access
        tls = server_tls(config.tls)
        files = SecurityFiles(self.access, tls)
        self.server.security_status = files.status
        registry = ProcessorRegistry()
        processors.register(registry, self.server)
        acl.register(
            registry, acl.RuleService(self.access, lambda: acl.Place("", "", self.address))
        )
        self._listener = RemotingServer(
            guard.guarded(registry),
            host=self.host,
            on_close=self.server.connection_closed,
            idle_close_ms=(config.server_channel_max_idle_time_seconds or _NEVER_S) * 1000,
            limits=SharedLimits.of(
                config.max_partial_request_bytes, config.max_unread_answer_bytes, budget.current()
            ),
            tls=tls,
            refusal=config.refusal,
            # Java's clients stay with a name server for as long as its connection is open.
            closes_refused=True,
        )
        self._metrics = MetricsServer(self._figures, files.certificates, config.metrics_token)
        self._rules_timer: asyncio.TimerHandle | None = None
        self._scan: asyncio.TimerHandle | None = None

    @property
    def address(self) -> str:
        """The listener's host:port, for the boot line."""
        return join_address(self.host, self.port)

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return len(self._listener.connections)

    async def start(self) -> None:
        """Read kvConfig.json, then listen.

        Raises:
            KvStoreError: kvConfig.json cannot be read.
            CallerError: the port is in use.
        """
        self.server.kv.load()
        self.server.started_ms = self.server.now_ms()
        [self.port] = await self._listener.start([self.server.config.listen_port])
        if port := self.server.config.tools_listen_port:
            await self._open_tools_port(port)
        if port := self.server.config.metrics_prom_exporter_port:
            await self._metrics.start(self.host, port, self.server.config.refusal)
        self._schedule_scan()
        self._read_rules()
        log.info("name server listens on %s", self.address)

    async def stop(self) -> None:
        """Stop the timer, stop listening and close every connection."""
        if self._scan:
            self._scan.cancel()
            self._scan = None
        if self._rules_timer:
            self._rules_timer.cancel()
        await self._metrics.close()
        await self._listener.close()
        log.info("name server on port %d stopped", self.port)

    async def _open_tools_port(self, port: int) -> None:
        """Listen for tools too. A taken port must not keep the name server from serving clients."""
        try:
            await self._listener.add_port(port)
        except CallerError as e:
            log.warning("toolsListenPort is not open: %s", e)
            self.server.config.change({"tools_listen_port": 0}, "a taken port")
        else:
            log.info("name server listens for tools on %s", join_address(self.host, port))

    async def _figures(self) -> Figures:
        table = self.server.table
        topics = len(table.topics())
        return figures_of(self.address, table.cluster_info(), topics, self.connections)

    def _read_rules(self) -> None:
        """Read the rules of access when their files have changed, and look again later."""
        self._rules_timer = asyncio.get_running_loop().call_later(_READ_RULES_S, self._read_rules)
        self.access.reload()

    def _schedule_scan(self) -> None:
        interval_s = self.server.config.scan_not_active_broker_interval / 1000
        self._scan = asyncio.get_running_loop().call_later(interval_s, self._run_scan)

    def _run_scan(self) -> None:
        self.server.expire()
        self._schedule_scan()
