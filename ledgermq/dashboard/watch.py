"""Asks the name server and every broker twice a second, and keeps the last hour."""

import asyncio
from collections import defaultdict, deque
from contextlib import suppress

from ledgermq.base.clock import wall_ms
from ledgermq.base.errors import LedgerMQError, RequestTimeoutError
from ledgermq.base.tasks import cancel_all
from ledgermq.client.admin.admin import Admin
from ledgermq.client.admin.brokers import runtime_infos
from ledgermq.client.admin.groups import groups_in_use
from ledgermq.client.admin.session import Session
from ledgermq.remoting.bodies.route import ClusterInfo

from .history import DOWN, KEPT_MS, Broker, has_left, has_slow_leader, leader_of

POLL_S = 0.5
# The longest time line of a Raft group.
SHOWN_MS = 15 * 60_000
_SAMPLE_S = 10.0
_SAMPLES = int(KEPT_MS / 1000 / _SAMPLE_S)
_COMMITS = int(SHOWN_MS / 1000 / POLL_S)

Series = deque[tuple[int, float]]


def _series() -> Series:
    return deque(maxlen=_SAMPLES)


class Watch:
    """The state of a cluster now, and its metrics in the last hour.

    Attributes:
        problem: why the name server did not respond the last time, else None.
        info: its last response.
        brokers: by address; those that are down stay for an hour.
        rates: "in" and "out" -> messages per second of all brokers.
        lags: consumer group -> messages that it has not finished.
        commits: Raft group -> its commit index, twice a second.
    """

    def __init__(self, session: Session, admin: Admin) -> None:
        self._session = session
        self._admin = admin
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self.problem: LedgerMQError | None = None
        self.info = ClusterInfo()
        self.brokers: dict[str, Broker] = {}
        self.rates: dict[str, Series] = defaultdict(_series)
        self.lags: dict[str, Series] = defaultdict(_series)
        self.commits: dict[str, Series] = defaultdict(lambda: deque(maxlen=_COMMITS))

    async def start(self) -> None:
        """Look once, then go on in the background."""
        await self._look()
        await asyncio.gather(*(self._ask(broker) for broker in self.brokers.values()))
        for name, job in (
            ("brokers", self._watch_brokers()),
            ("changes", self._notice_changes()),
            ("rates", self._sample_rates()),
            ("lags", self._sample_lags()),
        ):
            self._tasks[name] = asyncio.create_task(job)

    async def close(self) -> None:
        """Stop."""
        await cancel_all(*self._tasks.values())

    def groups(self) -> dict[str, list[Broker]]:
        """Return the brokers of each group, in the order of their names."""
        found: dict[str, list[Broker]] = defaultdict(list)
        for broker in sorted(self.brokers.values(), key=lambda b: (b.group, b.node)):
            found[broker.group].append(broker)
        return found

    def leaderless(self) -> list[str]:
        """Return the groups that are known to take no messages."""
        return [group for group, brokers in self.groups().items()
                if not any(b.leads for b in brokers) and not has_slow_leader(brokers)]  # fmt: skip

    def with_slow_leader(self) -> list[str]:
        """Return the groups whose leader or master does not respond in time, but may still lead."""
        return [group for group, brokers in self.groups().items() if has_slow_leader(brokers)]

    # --- brokers ------------------------------------------------------------------------------

    async def _watch_brokers(self) -> None:
        while True:
            await self._look()
            for address, broker in self.brokers.items():
                if address not in self._tasks:
                    self._tasks[address] = asyncio.create_task(self._follow(broker))
            await asyncio.sleep(POLL_S)

    async def _look(self) -> None:
        """Update the list of brokers from the name server."""
        try:
            self.info = await self._session.cluster_info()
        except LedgerMQError as e:
            self.problem = e
            return
        self.problem = None
        for group, data in self.info.broker_addr_table.items():
            for broker_id, address in data.broker_addrs.items():
                known = self.brokers.get(address)
                if known is None or known.group != group:
                    self.brokers[address] = Broker(data.cluster, group, broker_id, address)
                else:
                    known.broker_id = broker_id

    async def _follow(self, broker: Broker) -> None:
        """Ask one broker, so that a silent one does not delay the others."""
        while self.brokers.get(broker.address) is broker:
            await self._ask(broker)
            await asyncio.sleep(POLL_S)
        del self._tasks[broker.address]

    async def _notice_changes(self) -> None:
        """Record the state of each broker and the commit index of each group, once per interval."""
        while True:
            now_ms = wall_ms()
            for group, brokers in self.groups().items():
                leader = leader_of(brokers)
                for broker in brokers:
                    if leader is not None:
                        broker.leader = leader.info
                    broker.look(now_ms)
                    if has_left(broker, brokers, now_ms):
                        del self.brokers[broker.address]
                committed = max(0, *(broker.info.commit_index for broker in brokers))
                self.commits[group].append((now_ms, committed))
            await asyncio.sleep(POLL_S)

    async def _ask(self, broker: Broker) -> None:
        [status] = (await runtime_infos(self._session, [broker.address])).values()
        if isinstance(status, LedgerMQError):
            broker.problem = str(status)
            broker.is_unreachable = not isinstance(status, RequestTimeoutError)
            broker.look(wall_ms())
        else:
            broker.record(status, wall_ms())

    # --- metrics of the last hour -------------------------------------------------------------

    async def _sample_rates(self) -> None:
        while True:
            infos = [b.info for b in self.brokers.values() if b.role != DOWN]
            self.rates["in"].append((wall_ms(), sum(i.stored.per_second or 0 for i in infos)))
            self.rates["out"].append((wall_ms(), sum(i.delivered.per_second or 0 for i in infos)))
            await asyncio.sleep(_SAMPLE_S)

    async def _sample_lags(self) -> None:
        """Measure one group after the other, so that many groups do not load the brokers."""
        while True:
            with suppress(LedgerMQError):  # without a leader; pages say so
                groups = await groups_in_use(self._session)
                for gone in self.lags.keys() - set(groups):
                    del self.lags[gone]
                for group in groups:
                    await self._sample_lag(group)
            await asyncio.sleep(_SAMPLE_S)

    async def _sample_lag(self, group: str) -> None:
        with suppress(LedgerMQError):
            behind = sum(queue.lag for queue in await self._admin.lag(group))
            self.lags[group].append((wall_ms(), behind))
