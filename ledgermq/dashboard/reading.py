"""How pages ask the cluster: only brokers that answer, so that a silent one delays no page.

Actions ask the whole cluster: what they change must change everywhere.
"""

from typing import override

from msgspec import structs

from ledgermq.client.admin.admin import Admin
from ledgermq.client.admin.session import Session
from ledgermq.client.errors import AdminError
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.bodies.route import BrokerData, ClusterInfo, TopicRouteData

from .history import CANDIDATE, DOWN, OUTSIDE
from .watch import Watch

# The roles of brokers that do not answer, or only that they have no leader.
_USELESS = frozenset({DOWN, CANDIDATE, OUTSIDE})


class ReadingSession(Session):
    """A session without the brokers that cannot answer."""

    def __init__(
        self, name_servers: list[str], watch: Watch, keys: Credentials | None = None
    ) -> None:
        super().__init__(name_servers, keys=keys)
        self._watch = watch

    async def cluster_info(self) -> ClusterInfo:
        """Return the last known brokers, also while no name server answers."""
        known = self._watch.info
        table = {name: self._answering(data) for name, data in known.broker_addr_table.items()}
        return structs.replace(known, broker_addr_table=table)

    @override
    async def route(self, topic: str) -> TopicRouteData:
        route = await super().route(topic)
        return structs.replace(route, broker_datas=[*map(self._answering, route.broker_datas)])

    def _answering(self, data: BrokerData) -> BrokerData:
        brokers = self._watch.brokers
        addresses = {
            broker_id: address
            for broker_id, address in data.broker_addrs.items()
            if address not in brokers or brokers[address].role not in _USELESS
        }
        return structs.replace(data, broker_addrs=addresses)

    async def check_leaders(self) -> None:
        """Check that no leader is merely slow; `pages.notices` reports groups without a leader.

        Raises:
            AdminError: one is.
        """
        if slow := self._watch.with_slow_leader():
            raise AdminError(
                f"the leader of {', '.join(slow)} does not respond in time",
                "It may be overloaded, or cut off from the dashboard. Try again",
            )


class ReadingAdmin(Admin):
    """An `Admin` that asks through a `ReadingSession`; it need not be started."""

    def __init__(self, session: ReadingSession) -> None:
        super().__init__(session.name_server)
        self._opened = session
