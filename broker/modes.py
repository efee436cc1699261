"""The behaviour that differs between a node of a broker group and a standalone broker."""

import logging
from collections.abc import Callable, Iterable, Mapping

from ledgermq.dledger.host import Host
from ledgermq.dledger.ids import NodeId
from ledgermq.remoting.bodies.replication import ReplicationInfo
from ledgermq.remoting.bodies.route import MISSING_COPIES, NEEDS_BOOTSTRAP, WAITING_FOR
from ledgermq.remoting.connection import Sign
from ledgermq.remoting.override import override

from .config.fields import BrokerConfig
from .config.machine import refuse_other_node
from .group.engine import Replica, ReplicaEvents
from .group.exports import Exports
from .group.forward import Gate
from .group.hand_over import HandOver
from .group.member_advice import MemberAdvice
from .group.member_changes import MemberChanges
from .group.missing_copies import MissingCopies
from .group.name_server_watch import NameServerWatch
from .interfaces import Arrivals
from .log.closing import close_all
from .log.engine import Engine
from .log.retention_rules import disk_used_ratio
from .registration import Registrar
from .requests.broker import Advance
from .state.service import Service

log = logging.getLogger(__name__)


class Mode:
    """The parts of a broker that depend on its mode; nothing happens unless a mode overrides it.

    Attributes:
        engine: log, queues and metadata.
        advance: see `Operations`.
    """

    engine: Engine
    advance: Advance | None = None

    async def prepare(self, registrar: Registrar) -> None:
        """Do what must be done before clients can connect."""

    async def start(self, registrar: Registrar) -> None:
        """Start; the broker is registered."""

    def broker_id(self) -> int | None:
        """The id to register; None: do not register."""
        return 0

    def node_state(self) -> Mapping[str, str]:
        """Statistics of this node in its group, or of a master's slaves."""
        return {}

    def problems(self) -> dict[str, str]:
        """Descriptions of the group's problems, by the name of the statistic that reports each."""
        return {}

    async def check_archive(self) -> str:
        """Try each operation on the archive; return what fails, else ""."""
        return ""

    def replication(self) -> ReplicationInfo | None:
        """The slaves of a master, or the master of a slave; None in a group."""
        return None

    def nodes(self) -> Iterable[str]:
        """The ids of the group's members; none for a master."""
        return ()

    def transfer(self, target: str) -> None:
        """Start a leadership transfer to a member."""

    def check(self, registrar: Registrar) -> None:
        """Look for changes of the group; call it every 2 s."""

    def ask_name_servers(self) -> None:
        """Transfer leadership if only another node reaches a name server; call it every second."""

    def found_master(self, clients: str, slaves: str) -> None:
        """Take the addresses of a slave's master, from a name server."""

    def grown(self, arrivals: Arrivals) -> None:
        """Send new records to the slaves."""

    def moved(self) -> None:
        """Send the peers the new address of this machine."""

    def can_commit(self) -> bool:
        """Whether pending appends can be committed."""
        return True

    async def hand_over(
        self, gate: Gate, registrar: Registrar, languages: Callable[[], set[str]]
    ) -> None:
        """Transfer leadership before this node stops.

        Args:
            gate: of the requests that only a leader may run.
            registrar: of this node.
            languages: returns those of the connected producers.
        """

    def unanswered(self) -> Iterable[bytes]:
        """Records that an earlier leader may not have acknowledged to their producers."""
        return ()

    async def close(self) -> None:
        """Stop everything but the engine."""

    async def close_engine(self) -> None:
        """Stop the engine, when nothing uses it any more."""
        await self.engine.close()


class GroupMode(Mode):
    """A node of a group."""

    def __init__(
        self,
        config: BrokerConfig,
        events: ReplicaEvents,
        host: Host | None,
        *,
        bootstrap: bool,
        force: bool,
        on_waiting: Callable[[str], None],
    ) -> None:
        """Open the store; for the arguments see `BrokerApp`."""
        refuse_other_node(config)
        self._config = config
        self._on_waiting = on_waiting
        self.engine = self.replica = Replica(
            config,
            events,
            host,
            bootstrap=bootstrap,
            force=force,
            disk_used_ratio=lambda: disk_used_ratio(*config.folders_on_disk),
        )
        self._log = self.replica.log
        self._changes = MemberChanges(self.replica.node)
        self.advance = self._changes.advance
        self._copies = MissingCopies(config.broker_name, self._log)
        self._advice = MemberAdvice(self._log)
        # Without a group the engine itself keeps its tables in these files.
        self.exports = Exports(config.store_path_root_dir / "config", self.replica.metadata)
        self.name_servers: NameServerWatch | None = None
        self._waited_for = ""
        self._was_removed = False

    @property
    def waiting_for(self) -> str:
        """The nodes without which a new group has no leader, with their addresses; else ""."""
        is_new = self.replica.node.service.now is Service.STARTING
        return self._log.members.waiting_for if is_new else ""

    @override
    async def prepare(self, registrar: Registrar) -> None:
        self.replica.node.on_address_problem = registrar.withhold_group_address
        self.name_servers = NameServerWatch(
            self.replica.node,
            self._log,
            reaches=registrar.reaches_name_server,
            lets_reach=registrar.lets_reach_name_server,
            is_preferred=self._config.dleger_self_id in self._config.preferred_leader_id,
        )

    @override
    async def start(self, registrar: Registrar) -> None:
        self.exports.start()

    @override
    def broker_id(self) -> int | None:
        # A leader that has stepped down registers as a follower even if there is no new leader, so
        # that name servers stop listing it as the leader. A node that cannot be elected after its
        # start registers so that operators can ask it why.
        if self.replica.node.ready:
            return 0
        if self._log.members.is_removed:
            return None
        has_started = self.replica.node.service.now is not Service.STARTING
        registers = has_started or self.waiting_for or NEEDS_BOOTSTRAP in self._advice.reports
        return self._config.follower_broker_id if registers else None

    @override
    def node_state(self) -> Mapping[str, str]:
        return self.replica.node_state()

    @override
    def problems(self) -> dict[str, str]:
        found = {WAITING_FOR: self.waiting_for, MISSING_COPIES: self._copies.report}
        return {name: text for name, text in found.items() if text} | self._advice.reports

    @override
    async def check_archive(self) -> str:
        if self.replica.archive_store is None:
            return ""
        # Imported here, so that other brokers need no memory for it.
        from .archive.access_check import access_problem  # noqa: PLC0415

        return await access_problem(self.replica.archive_store, self._config)

    @override
    def nodes(self) -> Iterable[str]:
        return self._log.members.now

    @override
    def transfer(self, target: str) -> None:
        self._log.transfer(NodeId(target))

    @override
    def check(self, registrar: Registrar) -> None:
        waiting_for = self.waiting_for
        if not waiting_for:
            self._copies.check()
        self._changes.record_stores()
        if self._advice.check():
            registrar.changed()
        if self._log.members.is_removed != self._was_removed:
            self._was_removed = not self._was_removed
            registrar.changed()
            if self._was_removed:
                log.error(
                    "the group has removed this node: stop it, or add it again (mqadmin addPeer)"
                )
        if waiting_for not in {"", self._waited_for}:
            self._waited_for = waiting_for
            self._on_waiting(
                f"{self._config.broker_name} is waiting for {waiting_for} (a new group starts when"
                " all its nodes are up; one that runs takes this node after mqadmin addPeer)"
            )
            registrar.changed()

    @override
    def ask_name_servers(self) -> None:
        if self.name_servers is not None and self._config.namesrv_addr:
            self.name_servers.check()

    @override
    def moved(self) -> None:
        self._log.announce(self._config.address)

    @override
    def can_commit(self) -> bool:
        return self._log.members.sees_majority

    @override
    async def hand_over(
        self, gate: Gate, registrar: Registrar, languages: Callable[[], set[str]]
    ) -> None:
        await HandOver(
            self.replica.node,
            self._log,
            gate,
            wait_for_routes=registrar.wait_for_leader_elsewhere,
            lacks_aliases=registrar.lacks_write_aliases,
            languages=set if registrar.routes_have_group_address() else languages,
        ).run()

    @override
    def unanswered(self) -> Iterable[bytes]:
        return self.replica.unanswered.read()

    @override
    async def close(self) -> None:
        if self.name_servers is not None:
            await self.name_servers.close()

    @override
    async def close_engine(self) -> None:
        await close_all((self.engine.close, self.exports.close))


class MasterMode(Mode):
    """A master, or a slave of one."""

    def __init__(
        self,
        config: BrokerConfig,
        events: ReplicaEvents,
        host: Host | None,
        sign: Sign | None,
    ) -> None:
        """Open the store; `sign` signs a slave's requests to its master."""
        # Imported here: they would cost each node of a group a megabyte.
        from .ha.replication import Replication  # noqa: PLC0415
        from .standalone.engine import Master  # noqa: PLC0415

        self._config = config
        engine = Master(
            config,
            events,
            host,
            disk_used_ratio=lambda: disk_used_ratio(*config.folders_on_disk),
        )
        self.engine = engine
        self.copies = Replication(config, engine, events.on_stop, sign)

    @override
    async def prepare(self, registrar: Registrar) -> None:
        await self.copies.take_offsets(registrar.slaves)

    @override
    async def start(self, registrar: Registrar) -> None:
        await self.copies.start(registrar.changed)

    @override
    def broker_id(self) -> int:
        return self._config.broker_id if self._config.is_slave else 0

    @override
    def node_state(self) -> Mapping[str, str]:
        return self.copies.node_state()

    @override
    def replication(self) -> ReplicationInfo:
        return self.copies.info()

    @override
    def found_master(self, clients: str, slaves: str) -> None:
        self.copies.found_master(clients, slaves)

    @override
    def grown(self, arrivals: Arrivals) -> None:
        self.copies.grown(arrivals)

    @override
    async def close(self) -> None:
        await self.copies.close()
