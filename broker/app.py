"""Creates and connects the parts of a broker, starts and stops them."""

import asyncio
import logging
from collections.abc import Callable, Container, Mapping
from datetime import datetime
from functools import cache, partial
from typing import TYPE_CHECKING

from ledgermq.dledger.host import Host
from ledgermq.dledger.ids import NodeId
from ledgermq.dledger.raft.effects import Role
from ledgermq.dledger.server import LogServer
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.process.metrics import MetricsServer
from ledgermq.remoting.server import RemotingServer
from ledgermq.remoting.shared_limits import SharedLimits
from ledgermq.remoting.tls.contexts import client_tls, server_tls

from .config.access import initial_users, protect_passwords, read_access
from .config.fields import BrokerConfig
from .config.machine import replace_marker_folders
from .delivery.retries import retry_owners
from .delivery.services import DeliveryServices
from .group.dispatch import Dispatcher
from .group.engine import Replica, ReplicaEvents
from .group.forward import Gate
from .group.hand_over import wait_for
from .interfaces import Arrivals
from .layout.other_groups import OtherGroups
from .log.closing import close_all
from .modes import GroupMode, MasterMode, Mode
from .operation.metrics import BrokerMetrics
from .registration import Registrar
from .requests import user_sync
from .requests.broker import Broker, Operations
from .requests.broker_info import read_store_info
from .requests.handlers import make_registry
from .requests.transactions import ProducerChecks
from .state.clients import ClientTable
from .state.metadata import Change, ChangeKind

if TYPE_CHECKING:
    from .address.service import GroupAddress

log = logging.getLogger(__name__)

# Intervals of repeated jobs.
_EXPIRE_CLIENTS_S = 10.0
_SAMPLE_STATS_S = 1.0
_READ_RULES_S = 1.0
_LOOK_UP_HOST_S = 30.0
_LOOK_FOR_GROUP_S = 2.0
_ASK_NAME_SERVERS_S = 1.0
# Longest wait of a stop for clients that still send.
_LAST_SENDS_S = 0.5


class BrokerApp:
    """One broker.

    Attributes:
        failed: gets the reason when an error stops the broker.
    """

    def __init__(
        self,
        config: BrokerConfig,
        *,
        bootstrap: bool = False,
        force: bool = False,
        on_waiting: Callable[[str], None] = log.warning,
        host: Host | None = None,
    ) -> None:
        """Open the store.

        Args:
            config: the configuration.
            bootstrap: let the group continue with this node's log.
            force: with `bootstrap`, even if another node has a longer log.
            on_waiting: gets a sentence that names the nodes for which a new group waits.
            host: clock, disk and threads; this machine unless given.

        Raises:
            CallerError, StorageError: the store is unusable; the text names the next step.
        """
        for warning in replace_marker_folders(config):
            log.warning("%s", warning)
        self.config = config
        self._tls = client_tls(config.tls)
        self.failed: asyncio.Future[Exception] = asyncio.get_running_loop().create_future()
        self.access = read_access(config)
        self._protect_passwords = cache(partial(protect_passwords, config))
        events = ReplicaEvents(
            on_role=self._on_role,
            on_ready=self._on_ready,
            on_applied=self._on_applied,
            on_change=self._on_change,
            on_transfer_ended=lambda _reason: self._try_again(),
            on_stop=self._fail,
            before_removal=self._before_removal,
            needed_offsets=self._needed_offsets,
        )
        self.mode: Mode = (
            GroupMode(config, events, host, bootstrap=bootstrap, force=force, on_waiting=on_waiting)
            if config.in_group
            else MasterMode(config, events, host, self.access.sign)
        )
        self.engine = self.mode.engine
        self.metadata = self.engine.metadata
        self.access.users.stored = self.metadata.users
        if self.access.guard is not None:
            self.access.guard.retry_owners = lambda topic: retry_owners(
                topic, self.metadata.groups, self.metadata.topics
            )
        self.stats = self.engine.stats
        self.node = self.engine.node
        self.reader = self.engine.reader
        self.clients: ClientTable[Connection] = ClientTable()
        checks = ProducerChecks(self.clients, config.broker_name, self.access)
        self.delivery = DeliveryServices(config, self.engine, checks.send)
        self.gate = Gate(
            self.node,
            0 if config.is_slave else config.leader_wait_ms,
            self.access,
            tls=self._tls,
            knows_consumers=config.has_group_address,
        )
        self.registrar = Registrar(
            config,
            self.metadata,
            broker_id=self.mode.broker_id,
            term=lambda: self.engine.term,
            nodes=self.mode.nodes,
            on_master=self.mode.found_master,
            tls=self._tls,
            sign=self.access.sign,
        )
        self._store_info = partial(read_store_info, config, self.engine)
        self.requests = Broker(
            config,
            self.engine,
            self.delivery,
            self.clients,
            self.access,
            self._operations(),
            commit_offset=self.node.commit_offset if config.is_slave else self.gate.commit_offset,
            find_queues=self.registrar.read_queues,
            other_groups=OtherGroups(config, self._tls, self.access.sign),
        )
        self._listener = self._make_listener()
        self._address = self._make_group_address()
        self._metrics = MetricsServer(
            BrokerMetrics(
                config, self.engine, self.clients, self._store_info, self.mode.node_state
            ).collect
        )
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._look_up: asyncio.Task[None] | None = None

    def _operations(self) -> Operations:
        mode = self.mode
        return Operations(
            store_info=self._store_info,
            node_state=mode.node_state,
            problems=lambda: mode.problems() | self._address_state(),
            check_archive=mode.check_archive,
            replication=mode.replication,
            nodes=mode.nodes,
            transfer=mode.transfer,
            advance=mode.advance,
            reaches_name_server=self.registrar.reaches_name_server,
            config_changed=self.registrar.reconfigured,
            routes_have_group_address=self.registrar.routes_have_group_address,
        )

    def _make_group_address(self) -> "GroupAddress | None":
        if not self.config.has_group_address:
            return None
        # Imported here, so that other brokers need no memory for it.
        from .address.service import GroupAddress  # noqa: PLC0415

        return GroupAddress(self.requests, self.replica.node, self._listener, self._tls)

    def _address_state(self) -> dict[str, str]:
        if self._address is None:
            return {}
        return self._address.state(self.registrar.servers_without_group_address())

    def _make_listener(self) -> RemotingServer:
        config = self.config
        return RemotingServer(
            make_registry(self.requests, self.gate),
            host=config.bind_address,
            on_close=self._connection_closed,
            idle_close_ms=config.channel_expired_timeout_ms,
            limits=SharedLimits.of(
                config.max_partial_request_bytes, config.max_unread_answer_bytes
            ),
            tls=server_tls(config.tls),
            balancers=config.balancers,
        )

    @property
    def replica(self) -> Replica:
        """The engine of a group's node."""
        if not isinstance(self.mode, GroupMode):
            raise RuntimeError("this broker has no group")
        return self.mode.replica

    @property
    def log(self) -> LogServer:
        """The group's log at this node."""
        return self.replica.log

    @property
    def dispatcher(self) -> Dispatcher:
        """Applies the group's log to the queues of this node."""
        return self.replica.dispatcher

    # --- start and stop -----------------------------------------------------------------------

    async def start(self) -> None:
        """Listen for clients and peers, join the group, register.

        Raises:
            CallerError: a port is in use, or bindAddress is not an address of this machine.
        """
        was_aborted = self.config.abort_path.exists()
        try:
            await self._start()
        except BaseException:
            await self._close()
            if not was_aborted:
                self.config.abort_path.unlink(missing_ok=True)
            raise

    async def _start(self) -> None:
        self.config.abort_path.parent.mkdir(parents=True, exist_ok=True)
        self.config.abort_path.touch()
        await self.engine.open()
        if self.access.own_keys or self.metadata.users:
            self._protect_passwords()
        await self.mode.prepare(self.registrar)
        port = self.config.listen_port
        await self._listener.start([port, port - 2])
        if self._address:
            await self._address.start()
        await self.engine.join()
        self.registrar.start()
        await self.mode.start(self.registrar)
        if self.config.is_slave:  # it never becomes ready
            self._update_users()
        if self.config.metrics_exporter_type == "PROM":
            port = self.config.metrics_prom_exporter_port
            host = self.config.metrics_prom_exporter_host or self.config.bind_address
            await self._metrics.start(host, port)
        self._every("expire", _EXPIRE_CLIENTS_S, self.requests.manager.expire)
        self._every("stats", _SAMPLE_STATS_S, self._sample_stats)
        self._every("access", _READ_RULES_S, self.access.reload)
        self._every("users", user_sync.INTERVAL_S, self.requests.user_sync.run)
        self._every("group", _LOOK_FOR_GROUP_S, lambda: self.mode.check(self.registrar))
        self._every("name servers", _ASK_NAME_SERVERS_S, self.mode.ask_name_servers)
        self.config.store_host.on_change = self._on_address
        if self.config.store_host.may_change:
            self._every("store host", _LOOK_UP_HOST_S, self._look_up_host)

    def _every(self, name: str, interval_s: float, action: Callable[[], None]) -> None:
        def run() -> None:
            self._every(name, interval_s, action)
            action()

        self._timers[name] = asyncio.get_running_loop().call_later(interval_s, run)

    def _sample_stats(self) -> None:
        self.stats.tick(datetime.now().astimezone().date())

    def _look_up_host(self) -> None:
        if self._look_up is None or self._look_up.done():
            look_up = self.config.store_host.look_up()
            self._look_up = asyncio.get_running_loop().create_task(look_up)

    def _on_address(self) -> None:
        """Tell clients and peers where this broker is, after its machine's address has changed."""
        self.registrar.changed()
        self.mode.moved()

    async def stop(self) -> None:
        """Hand leadership over, answer pending requests, then close.

        No acknowledged message is lost.
        """
        if not self.failed.done():
            await self.mode.hand_over(self.gate, self.registrar, self.clients.producer_languages)
        await self.registrar.close()
        # Clients that are told to go away connect again at once.
        await self._listener.stop_listening()
        # New requests are refused at once; pending ones get their answer.
        self.gate.refuse()
        await self._stop_services()
        await self._wait(lambda: self.gate.quiet and self.node.pending_count == 0)
        await self._keep_last_offsets()
        try:
            await self._close()
        finally:
            if not self.failed.done() and self.engine.is_clean:
                self.config.abort_path.unlink(missing_ok=True)

    async def _stop_services(self) -> None:
        """Answer the held pops, and append nothing more on this node's own account."""
        self.requests.user_changes.stop_creating()
        await self.requests.user_sync.close()
        self.requests.waiting_pops.close()
        self.requests.waiting_notifications.close()
        await self.requests.layouts.close()
        await self.delivery.close()

    async def _keep_last_offsets(self) -> None:
        """Log the consumer offsets that pulls deliver until the last connection closes."""
        self.requests.polling.close()
        await wait_for(
            lambda: not self.gate.has_senders, self.gate.changed, lambda: True, _LAST_SENDS_S
        )
        self.gate.disconnect_senders()
        await self._listener.close()
        if self.node.ready and not self.failed.done():
            self.gate.keep_offsets()
            self.node.flush_offsets()
            await self._wait(lambda: self.node.pending_count == 0)

    async def _wait(self, condition: Callable[[], bool]) -> None:
        await wait_for(condition, self.gate.changed, self.mode.can_commit)

    async def _close(self) -> None:
        """Close every part, even if another part fails; then raise the first error."""
        for timer in self._timers.values():
            timer.cancel()
        if self._look_up is not None:
            self._look_up.cancel()
        self.requests.polling.close()
        await self._stop_services()
        self.node.halt("this node stops")
        parts = (self._metrics, self.mode, self.registrar, self._listener, self._address, self.gate)
        await close_all([*(part.close for part in parts if part), self.mode.close_engine])

    def _fail(self, reason: Exception) -> None:
        if not self.failed.done():
            log.critical("this node stops: %s", reason)
            self.failed.set_result(reason)
            self.gate.refuse()

    # --- events of the engine -----------------------------------------------------------------

    def _on_role(self, role: Role, term: int, leader: NodeId | None) -> None:
        del term
        if leader is not None:
            self.requests.leader_hint.leader_is(leader)
        if role is not Role.LEADER and leader is not None:
            self._try_again()
            self.registrar.changed()

    def _connection_closed(self, connection: Connection) -> None:
        self.requests.manager.connection_closed(connection)
        self.gate.connection_closed(connection)

    def _try_again(self) -> None:
        self.gate.release()
        self.node.flush_offsets()

    def _on_ready(self, ready: bool) -> None:
        self.delivery.lead(ready)
        self.requests.lead(ready)
        if self._address:
            self._address.lead(ready)
        if ready:
            self.requests.recent.take_over(self.mode.unanswered())
            self.gate.release()
            self._update_users()
        self.registrar.changed()

    def _update_users(self) -> None:
        self.requests.user_sync.run()
        self.requests.user_changes.create_missing(initial_users(self.config, self.access))

    def _on_applied(self, _index: int, arrivals: Arrivals | None) -> None:
        self.mode.grown(arrivals or {})
        self.requests.arrived(arrivals)
        self.delivery.arrived(arrivals)
        self.gate.changed.set()
        if self.node.service.leads and self.gate.holding:
            self.gate.release()

    async def _before_removal(self, pos: int) -> bool:
        return await self.delivery.store_again(pos)

    async def _needed_offsets(self, topics: Container[str]) -> Mapping[tuple[str, int], int]:
        return await self.delivery.needed_offsets(topics)

    def _on_change(self, change: Change) -> None:
        if change.kind is ChangeKind.USER:
            self._protect_passwords()
            self.requests.user_changed(change.name)
        if change.kind in (
            ChangeKind.TOPIC_CREATED,
            ChangeKind.TOPIC_UPDATED,
            ChangeKind.TOPIC_DELETED,
        ):
            self.requests.topic_changed(change.name)
            if self.node.ready or self.config.is_slave:
                self.registrar.changed()
