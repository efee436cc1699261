"""The replication of a broker without a group: it serves its slaves, or follows its master."""

from collections.abc import Callable
from typing import override

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.interfaces import Arrivals
from ledgermq.broker.log.closing import close_all
from ledgermq.broker.registration import Registrar
from ledgermq.broker.services import BrokerService
from ledgermq.broker.standalone.engine import StandaloneEngine
from ledgermq.broker.standalone.slave_node import SlaveNode
from ledgermq.broker.state.offset_keys import from_table, nested
from ledgermq.dledger.rpc.security import PeerSecurity
from ledgermq.remoting.bodies.replication import (
    MasterConnection,
    ReplicationInfo,
    SlaveConnection,
)
from ledgermq.remoting.bodies.route import MISSING_COPIES, PEER_SECRET
from ledgermq.remoting.connection import Sign

from .master import SlaveServer
from .protocol import ANNOUNCE
from .slave import Follower, MasterAddress
from .tables import TablesCopier, ahead_of, committed_at


class Replication(BrokerService):
    """Starts and stops the parts for the role of this broker."""

    def __init__(
        self,
        config: BrokerConfig,
        engine: StandaloneEngine,
        registrar: Registrar,
        on_failure: Callable[[Exception], None],
        security: PeerSecurity,
        sign: Sign | None = None,
    ) -> None:
        """`on_failure` stops the broker; `sign` signs a slave's requests to its master."""
        self._config = config
        self._engine = engine
        self._registrar = registrar
        self._on_failure = on_failure
        self._security = security
        self._sign = sign
        self.server: SlaveServer | None = None
        self.follower: Follower | None = None
        self._tables: TablesCopier | None = None

    @override
    async def prepare(self) -> None:
        """Take over the offsets that clients committed at slaves while this master was away."""
        engine = self._engine
        if self._config.is_slave or not engine.copies.had_slaves:
            return
        slaves = await self._registrar.slaves()
        committed = await committed_at(slaves, self._sign, self._security.client)
        own = from_table(dict(engine.node.offset_rows()))
        moved = {
            key: offset
            for key, offset in ahead_of(own, committed).items()
            # A higher one may be from a deleted topic of that name; see `BrokerNode.may_commit`.
            if offset <= engine.reader.max_offset(*key[1:])
        }
        await engine.node.take_offsets(nested(moved))

    @override
    async def joined(self) -> None:
        """Open haListenPort, or follow the master that name servers list."""
        node = self._engine.node
        if not isinstance(node, SlaveNode):
            config = self._config
            self.server = SlaveServer(self._engine, config.host, config.ha_port, self._security)
            await self.server.start()
            return
        tables = TablesCopier(
            node,
            self._engine.slave_room,
            lambda: follower.master and follower.master.clients,
            self._sign,
            self._security.client,
        )
        follower = Follower(
            self._engine,
            find_master=self._registrar.changed,
            on_connected=tables.copy_soon,
            on_failure=self._on_failure,
            security=self._security,
            sign=self._sign,
        )
        self.follower, self._tables = follower, tables
        follower.start()
        tables.start()

    @override
    def status(self) -> dict[str, str]:
        """What slaves must know before they connect, and whether a master lacks them."""
        mode = "enforcing" if self._security.demands_secret else "permissive"
        found = {PEER_SECRET: mode} if self._security.secret else {}
        if not self._config.is_slave:
            found[ANNOUNCE] = "true"
        if self.server and self.server.refusal:
            found[MISSING_COPIES] = self.server.refusal
        elif self.server and self._engine.copies.are_missing(self._engine.dispatched_pos):
            found[MISSING_COPIES] = (
                f"too few slaves follow the SYNC_MASTER {self._config.broker_name}, so sends get"
                " SLAVE_NOT_AVAILABLE, and acknowledgements and commits fail"
            )
        return found

    def info(self) -> ReplicationInfo:
        """The slaves that are connected or, at a slave, its master."""
        end = self._engine.dispatched_pos
        if (follower := self.follower) is not None:
            master = MasterConnection(
                master_addr=follower.master.slaves if follower.master else "",
                max_offset=end,
                last_read_timestamp=follower.heard_ms,
                last_write_timestamp=follower.heard_ms,
            )
            return ReplicationInfo(master=False, ha_client_runtime_info=master)
        copies = self._engine.copies
        slaves = [
            SlaveConnection(
                addr=address,
                slave_ack_offset=held,
                diff=end - held,
                in_sync=copies.is_near(held, end),
                transfer_from_where=held,
            )
            for address, held in sorted(copies.held.items())
        ]
        return ReplicationInfo(
            master_commit_log_max_offset=end,
            in_sync_slave_nums=sum(slave.in_sync for slave in slaves),
            ha_connection_info=slaves,
        )

    def found_master(self, clients: str, slaves: str) -> None:
        """The addresses of the master, from a name server."""
        if self.follower is not None:
            self.follower.found(MasterAddress(clients, slaves))

    def grown(self, arrivals: Arrivals) -> None:
        """Send new records, which can be read now; `arrivals`: their queues."""
        if self.server is not None:
            self.server.grown()
        if self.follower is not None and self._tables is not None:
            self.follower.stored()
            topics = self._engine.metadata.topics
            if any(topic not in topics for topic, _ in arrivals):
                # Consumers could not read them if the master died now.
                self._tables.copy_soon()

    @override
    async def close(self) -> None:
        """Stop replicating."""
        parts = (self.server, self._tables, self.follower)
        await close_all(part.close for part in parts if part is not None)
