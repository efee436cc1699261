"""Watches a broker group from one node: its members, their copies, and who should lead."""

import logging
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import override

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.registration import Registrar
from ledgermq.broker.services import BrokerService, Job
from ledgermq.remoting.bodies.route import MISSING_COPIES, WAITING_FOR
from ledgermq.remoting.connection import Connection

from .archiving.status import archive_figures
from .engine import GroupEngine
from .missing_copies import MissingCopies
from .name_server_watch import NameServerWatch
from .slow_follower import SlowFollower

log = logging.getLogger(__name__)

_CHECK_S = 2.0
_CHECK_SERVICE_S = 1.0


class Supervisor(BrokerService):
    """Reports the group's problems; `on_waiting` gets the nodes for which a new group waits."""

    def __init__(
        self,
        config: BrokerConfig,
        engine: GroupEngine,
        registrar: Registrar,
        on_waiting: Callable[[str], None],
        clients: Collection[Connection],
    ) -> None:
        self._config = config
        self._engine = engine
        self._registrar = registrar
        self._on_waiting = on_waiting
        self._copies = MissingCopies(config.broker_name, engine.log)
        self.name_servers = NameServerWatch(
            engine.node,
            engine.log,
            reaches=registrar.reaches_name_server,
            lets_reach=registrar.lets_reach_name_server,
            is_preferred=config.dleger_self_id in config.preferred_leader_id,
        )
        is_held = config.group_address_command or config.group_address_socket_dir
        is_balanced = bool(config.group_address) and not is_held
        self._slow_follower = SlowFollower(engine.log.core, clients, is_balanced=is_balanced)
        self._waited_for = ""
        self._was_removed = False

    @override
    def jobs(self) -> Iterable[Job]:
        return (_CHECK_S, self._check), (_CHECK_SERVICE_S, self._check_service)

    @override
    def status(self) -> Mapping[str, str]:
        if self._copies.report:
            self._copies.check()
        found = {WAITING_FOR: self._engine.waiting_for, MISSING_COPIES: self._copies.report}
        found = {key: text for key, text in found.items() if text}
        found |= self._engine.advice.reports | self._engine.node_state()
        return found | archive_figures(self._engine, self._config)

    @override
    async def close(self) -> None:
        await self.name_servers.close()

    def _check(self) -> None:
        engine, waiting_for = self._engine, self._engine.waiting_for
        if not waiting_for:
            self._copies.check()
        if engine.advice.check():
            self._registrar.changed()
        if engine.log.members.is_removed != self._was_removed:
            self._was_removed = not self._was_removed
            self._registrar.changed()
            if self._was_removed:
                # A former machine refuses a member too, and may be the only node that answers.
                log.error(
                    "all nodes that answer refuse this node; the lines above say why. If the group"
                    " works without this node, stop it and keep its store. Otherwise start the"
                    " members that are down"
                )
        if waiting_for not in {"", self._waited_for}:
            self._waited_for = waiting_for
            self._on_waiting(
                f"{self._config.broker_name} is waiting for {waiting_for} (a new group starts when"
                " all its nodes are up; one that runs takes this node after mqadmin addPeer)"
            )
            self._registrar.changed()

    def _check_service(self) -> None:
        """Check whether another node would serve the clients better."""
        if self._config.slow_leader_transfer_enable:
            self._slow_follower.check()
        if self._config.namesrv_addr:
            self.name_servers.check()
