"""Clusters for tests of your own programs: real brokers, started in a second, stopped for certain.

    from ledgermq import Producer
    from ledgermq.testing import cluster

    async def test_orders_survive_the_leader():
        async with cluster() as c:
            async with Producer("orders", c.nameserver) as producer:
                await producer.send("Orders", "1")
                killed = await c.kill_leader()
                await producer.send("Orders", "2")
                await c.restart(killed)

`with cluster() as c:` does the same without `await`. pytest offers the fixture `ledgermq_cluster`,
with `await` in tests that are coroutines and without it in others; `NAMESRV_ADDR` has the address.
`cluster(toxiproxy=True)` and the fixture `ledgermq_chaos_cluster` can also cut and slow links.

A cluster has a name server and three brokers, on free ports, with their data in a temporary folder.
They end with the block, and also when the test run is interrupted or killed.
"""

import asyncio
import time
import warnings
from collections.abc import Callable, Coroutine, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from functools import partial
from typing import Any, overload

from ledgermq import Consumer, ConsumerStats, OutboxSender, SimpleConsumer, sync
from ledgermq.base.tasks import shielded, start_task
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.client.arguments import to_seconds
from ledgermq.client.profile import profile_ignored
from ledgermq.client.routing.nameservers import TEST_CLUSTERS
from ledgermq.client.sync.loop_thread import LoopThread
from ledgermq.errors import InvalidArgument, WrongType
from ledgermq.local import Cluster as Processes
from ledgermq.local import Node, TrialError
from ledgermq.local.chaos.auditing.traffic import Traffic, Unanswered, is_own_topic
from ledgermq.local.chaos.catalogue import redelivery
from ledgermq.local.chaos.catalogue.redelivery import ForbiddenFaultError, NoVictimError
from ledgermq.local.cluster.layout import FIRST_GROUP, PROXY
from ledgermq.local.cluster.settings import link_host_problem
from ledgermq.local.cluster.state import look
from ledgermq.local.cluster.temporary import temporary_cluster
from ledgermq.local.draining import Draining
from ledgermq.local.faults import healing, network, signals, targets
from ledgermq.local.faults.fault import AsyncFault, Fault
from ledgermq.local.faults.proxying import verify
from ledgermq.local.toxiproxy.link_map import LinkMap
from ledgermq.local.toxiproxy.program import find_toxiproxy
from ledgermq.tooling.waiting import wait_for

__all__ = [
    "AsyncFault",
    "Cluster",
    "Fault",
    "SyncCluster",
    "TrialError",
    "cluster",
    "drain",
    "drain_outbox",
]

_VICTIM_S = 10.0
_PAUSE_S = 0.05
_NO_TOXIPROXY = (
    "This cluster has no toxiproxy. Use the fixture ledgermq_chaos_cluster, or"
    " cluster(toxiproxy=True)."
)


class SyncCluster:
    """A running cluster whose methods block.

    Attributes:
        nameserver: its address, for `nameserver=` and NAMESRV_ADDR.
        endpoint: the address for clients of RocketMQ 5; "" without `grpc=True`.
        nodes: the names of the brokers.
        logs: the folder of all log files; it is removed at the end.
        links: with `toxiproxy=True`, toxiproxy-python's `Proxy` of each link. A name has the
            dialling end first: "n0-n1", "n0-namesrv", "clients-n0", "clients-group" to the group
            address, "clients-namesrv" and "clients-proxy". Only the first kind works without the
            address 127.0.0.2, which macOS lacks.
    """

    def __init__(self, processes: Processes) -> None:
        self._processes = processes
        self.nameserver = processes.settings.name_server
        self.endpoint = processes.settings.endpoint
        self.nodes = tuple(node.name for node in processes.nodes if node.group)
        self.logs = processes.settings.folder / "logs"
        problem = link_host_problem() if processes.toxiproxy else _NO_TOXIPROXY
        self.links: Mapping[str, Any] = LinkMap(processes.links, problem)

    def leader(self) -> str:
        """Return the name of the leader; wait until there is one.

        A leader that is paused, or cut off from the majority, does not count.

        Raises:
            TrialError: no leader within 10 s.
        """

        def listed() -> str | None:
            node, state = self._processes.leader(), look(self._processes, ())
            return node.name if node and state.reaches_majority(state.nodes[node.name]) else None

        if name := wait_for(listed, _VICTIM_S):
            return name
        # It may be cut off from the name server.
        if unlisted := look(self._processes).leader(FIRST_GROUP):
            return unlisted.name
        running = ", ".join(node.name for node in self._processes.running()) or "none"
        raise TrialError(f"No broker leads within 10 s. Processes that run: {running}.")

    def kill_leader(self) -> str:
        """Kill the leader with SIGKILL, as soon as there is one, and return its name.

        The others elect the next one. Acknowledged messages stay.

        Raises:
            TrialError: no leader within 10 s.
        """
        leader = self.leader()
        self.kill(leader)
        return leader

    def kill(self, node: str) -> None:
        """Kill a broker, "namesrv" or "proxy" with SIGKILL; do nothing if it does not run."""
        self._processes.kill([self._find(node)])

    def restart(self, node: str | None = None) -> None:
        """Start a node again, stopping it first if it runs; by default all that do not run.

        Returns when clients can use it. A node alone waits 10 s at most for a leader of its group.

        Raises:
            TrialError: a process ended, or there is no leader although all nodes were started.
        """
        if node is None:
            self._processes.start()
        else:
            self._processes.restart(self._find(node))

    def pause(self, node: str) -> Fault:
        """Pause a node with SIGSTOP, until `heal` or the end of a `with` block.

        Here and in the next two methods, a node is a name, "leader" or "follower".

        Raises:
            TrialError: there is no such node, or it does not run.
        """
        found = self._find(node)
        if not self._processes.pid(found):
            raise TrialError(f"{found.name} does not run, so it cannot be paused.")
        return signals.pause(self._processes, [found])

    def partition(self, node: str, *more: str) -> Fault:
        """Cut brokers off from the other brokers, until `heal` or the end of a `with` block.

        They still reach each other, and clients still reach them.

        Raises:
            TrialError: the cluster has no toxiproxy, or these are not some of its brokers.
        """
        nodes = self._linked([node, *more])
        return network.cut(self._processes, network.around(self._processes, nodes))

    def latency(self, node: str, other: str | None = None, *, ms: int) -> Fault:
        """Delay links in each direction, until `heal` or the end of a `with` block.

        Args:
            node: the broker whose links to the other brokers are delayed.
            other: only the links to this one.
            ms: the delay in milliseconds; it replaces an earlier one of these links.

        Raises:
            TrialError: the cluster has no toxiproxy, or an argument is wrong.
        """
        if not isinstance(ms, int) or not 0 <= ms <= network.MAX_DELAY_MS:
            raise TrialError(f"ms={ms!r} is not a whole number from 0 to {network.MAX_DELAY_MS}.")
        nodes = self._linked([node, other] if other else [node])
        pairs = network.pair_of(*nodes) if other else network.around(self._processes, nodes)
        return network.latency(self._processes, pairs, ms)

    def heal(self) -> None:
        """End all pauses, partitions and delays, and wait until the brokers have caught up.

        Dead nodes stay dead, and the toxics that you have added to `links` stay.
        """
        healing.heal(self._processes)
        healing.settle(self._processes, FIRST_GROUP, self._processes.brokers)

    def deliver_again(self, group: str, seconds: float | timedelta = 3.0) -> int:
        """Move a consumer group back, so that it receives messages again; return their number.

        Waits until it has committed all messages, but 10 s at most. Messages that it skipped within
        `seconds`, by its start position or a seek, are delivered too.

        Args:
            group: the consumer group, with or without members.
            seconds: how far, from the newest message that it has finished in each topic.

        Raises:
            TrialError: it has committed no message.
        """
        back_s = redelivery.checked_seconds(seconds)

        def move_back(traffic: Traffic, is_last_try: bool) -> int:
            lags = [lag for lag in traffic.admin.lag(group) if is_own_topic(lag.queue.topic)]
            topics = sorted({lag.queue.topic for lag in lags if lag.committed})
            if not topics or (any(lag.lag for lag in lags) and not is_last_try):
                raise NoVictimError(f"The consumer group {group} has not committed a message.")
            by_topic = ([lag for lag in lags if lag.queue.topic == topic] for topic in topics)
            return sum(redelivery.deliver_again(traffic, group, own, back_s) for own in by_topic)

        return self._inject(move_back)

    def store_twice(self, topic: str, count: int = 1) -> int:
        """Store the newest `count` messages of a topic again, as a client's retry does.

        A copy has the id, keys and body of its original, and another offset. Returns their number.
        In an ordered topic it copies only those that are the last of their key, to keep the order.

        Raises:
            TrialError: the topic has no message within 10 s, or it is ordered, and the key got
                another message during this call.
        """
        if not isinstance(count, int) or count < 1:
            raise TrialError(f"count={count!r} is not a number of messages. Give 1 or more.")
        return self._inject(
            lambda t, _: len(list(redelivery.store_twice(t, topic, count, is_quiet=True)))
        )

    def rebalance(self, group: str, seconds: float | timedelta = 1.0) -> None:
        """Join a consumer group, hold a share of its queues for `seconds`, and leave.

        The members of a group that pops own no queues, so they keep working, as in production.

        Raises:
            TrialError: it has no member within 10 s, or it broadcasts.
        """
        hold_s = redelivery.checked_seconds(seconds)
        with ExitStack() as stack:
            self._inject(
                lambda t, _: stack.enter_context(redelivery.idle_member(t, group, may_pop=True))
            )
            time.sleep(hold_s)

    def kill_proxy(self) -> None:
        """Kill mqproxy with SIGKILL and start it again; return when gRPC clients can connect.

        Raises:
            TrialError: the cluster has no mqproxy.
        """
        if not self.endpoint:
            raise TrialError(
                "This cluster has no mqproxy. Use the fixture ledgermq_grpc_cluster, or"
                " cluster(grpc=True)."
            )
        self.kill(PROXY)
        self.restart(PROXY)

    def _inject[Result](self, fault: Callable[[Traffic, bool], Result]) -> Result:
        """Call a fault, with whether it is the last try, until it has a victim and a leader."""
        end_s = time.monotonic() + _VICTIM_S
        while True:
            is_last_try = time.monotonic() >= end_s
            try:
                with Traffic(self.nameserver) as traffic:
                    return fault(traffic, is_last_try)
            except ForbiddenFaultError, InvalidArgument, WrongType:
                raise
            except Unanswered as e:
                if is_last_try:
                    raise TrialError(f"No fault was possible within {_VICTIM_S:.0f} s. {e}") from e
            time.sleep(_PAUSE_S)

    def _find(self, node: str) -> Node:
        return targets.find(self._processes, node)

    def _linked(self, names: list[str]) -> list[Node]:
        if not self._processes.toxiproxy:
            raise TrialError(_NO_TOXIPROXY)
        verify(self._processes, self._processes.groups)
        return targets.find_all(self._processes, names)


class Cluster:
    """A running cluster with the methods of `SyncCluster`, but as coroutines of asyncio.

    Attributes:
        nameserver: its address, for `nameserver=` and NAMESRV_ADDR.
        endpoint: the address for clients of RocketMQ 5; "" without `grpc=True`.
        nodes: the names of the brokers.
        logs: the folder of all log files; it is removed at the end.
        links: the same as those of `SyncCluster`; their methods block for a millisecond.
    """

    def __init__(self, twin: SyncCluster) -> None:
        self._twin = twin
        self.nameserver, self.endpoint = twin.nameserver, twin.endpoint
        self.nodes, self.logs, self.links = twin.nodes, twin.logs, twin.links

    async def leader(self) -> str:
        """Return the name of the leader; wait until there is one."""
        return await asyncio.to_thread(self._twin.leader)

    async def kill_leader(self) -> str:
        """Kill the leader with SIGKILL, as soon as there is one, and return its name."""
        return await asyncio.to_thread(self._twin.kill_leader)

    async def kill(self, node: str) -> None:
        """Kill a broker, "namesrv" or "proxy" with SIGKILL; do nothing if it does not run."""
        await asyncio.to_thread(self._twin.kill, node)

    async def restart(self, node: str | None = None) -> None:
        """Start a node again, stopping it first if it runs; by default all that do not run."""
        await asyncio.to_thread(self._twin.restart, node)

    def pause(self, node: str) -> AsyncFault:
        """Pause a node with SIGSTOP; use `await`, or `async with`."""
        return AsyncFault(partial(self._twin.pause, node))

    def partition(self, node: str, *more: str) -> AsyncFault:
        """Cut brokers off from the other brokers; use `await`, or `async with`."""
        return AsyncFault(partial(self._twin.partition, node, *more))

    def latency(self, node: str, other: str | None = None, *, ms: int) -> AsyncFault:
        """Delay the links of a broker, or those between two; use `await`, or `async with`."""
        return AsyncFault(partial(self._twin.latency, node, other, ms=ms))

    async def heal(self) -> None:
        """End all pauses, partitions and delays, and wait until the brokers have caught up."""
        await asyncio.to_thread(self._twin.heal)

    async def deliver_again(self, group: str, seconds: float | timedelta = 3.0) -> int:
        """Move a consumer group back, so that it receives messages again; return their number."""
        return await asyncio.to_thread(self._twin.deliver_again, group, seconds)

    async def store_twice(self, topic: str, count: int = 1) -> int:
        """Store the newest `count` messages of a topic again; return the number of copies."""
        return await asyncio.to_thread(self._twin.store_twice, topic, count)

    async def rebalance(self, group: str, seconds: float | timedelta = 1.0) -> None:
        """Join a consumer group, hold a share of its queues for `seconds`, and leave."""
        await asyncio.to_thread(self._twin.rebalance, group, seconds)

    async def kill_proxy(self) -> None:
        """Kill mqproxy with SIGKILL and start it again; return when gRPC clients can connect."""
        await asyncio.to_thread(self._twin.kill_proxy)


@contextmanager
def _test_cluster(conf: str, *, grpc: bool, toxiproxy: bool) -> Iterator[Processes]:
    program = find_toxiproxy(None, lambda _: None, may_build=True) if toxiproxy else None
    client_links = toxiproxy and not link_host_problem()
    with (
        profile_ignored(),
        temporary_cluster(
            conf, grpc=grpc, toxiproxy=program, client_links=client_links
        ) as processes,
    ):
        TEST_CLUSTERS.add(address := processes.settings.name_server)
        try:
            yield processes
        finally:
            TEST_CLUSTERS.discard(address)


class cluster:
    """Starts a cluster for a block, `async with` or `with`, and ends it for certain.

    While NAMESRV_ADDR has its address, a client without `nameserver=` starts there, also if the
    variable named a real cluster at the client's creation. The block runs without LEDGERMQ_PROFILE.

    Args:
        conf: configuration of all brokers, for example {"autoCreateTopicEnable": "false"}.
        grpc: also start mqproxy, which takes the gRPC clients of RocketMQ 5.
        toxiproxy: lead all links through a toxiproxy of its own. If the program toxiproxy-server
            is missing, the start raises a `TrialError` that says how to install it.
    """

    def __init__(
        self, conf: Mapping[str, str] | None = None, *, grpc: bool = False, toxiproxy: bool = False
    ) -> None:
        for key in conf or ():
            if warning := BrokerConfig.why_unknown(key):
                warnings.warn(f"conf: {warning}", stacklevel=2)
        lines = (f"{key}={value}" for key, value in (conf or {}).items())
        self._running = _test_cluster("\n".join(lines), grpc=grpc, toxiproxy=toxiproxy)

    def __enter__(self) -> SyncCluster:
        return SyncCluster(self._running.__enter__())

    def __exit__(self, *_: object) -> None:
        self._running.__exit__(None, None, None)

    async def __aenter__(self) -> Cluster:
        start = start_task(asyncio.to_thread(self.__enter__))
        try:
            return Cluster(await shielded(start))
        except asyncio.CancelledError:
            await asyncio.wait([start])
            self.__exit__()
            raise

    async def __aexit__(self, *_: object) -> None:
        # Without `await`, so that no cancellation can come in between; it takes some 50 ms.
        self.__exit__()


@overload
def drain(
    consumer: sync.Consumer | sync.SimpleConsumer,
    handler: Callable[[Any], object],
    *,
    timeout: float | timedelta = 30,
) -> ConsumerStats: ...
@overload
def drain(
    consumer: Consumer | SimpleConsumer,
    handler: Callable[[Any], object],
    *,
    timeout: float | timedelta = 30,
) -> Coroutine[Any, Any, ConsumerStats]: ...
def drain(
    consumer: sync.Consumer | sync.SimpleConsumer | Consumer | SimpleConsumer,
    handler: Callable[[Any], object],
    *,
    timeout: float | timedelta = 30,
) -> ConsumerStats | Coroutine[Any, Any, ConsumerStats]:
    """Run a handler until its consumer group has no lag; close the consumer, and return its stats.

    Example:
        stats = drain(sync.SimpleConsumer("stock", "Orders"), handle)
        assert (stats.acknowledged, stats.dead_lettered) == (1, 0)

    Await the call if the consumer is one of asyncio. Retries count as lag. Dead letters, delayed
    messages that are not due, and open transactions do not, nor do the names of a lite topic that
    this consumer has not subscribed.

    Raises:
        TrialError: the consumer group still has a lag after `timeout`; the text names the handler's
            last exception. Or the user lacks the right `Get Group:G`.
    """
    timeout_s = to_seconds("timeout", timeout)
    if isinstance(consumer, Consumer | SimpleConsumer):
        return _drain(consumer, handler, timeout_s)
    draining = Draining(consumer._client)
    with ThreadPoolExecutor(1) as threads, consumer:
        run = threads.submit(consumer.run, handler)
        consumer._call(partial(draining.wait, run.done, timeout_s))
    run.result()
    return consumer.stats


async def _drain(
    consumer: Consumer | SimpleConsumer, handler: Callable[[Any], object], timeout_s: float
) -> ConsumerStats:
    draining = Draining(consumer)
    await consumer.start()
    run = start_task(consumer.run(handler))
    try:
        await draining.wait(run.done, timeout_s)
    finally:
        await consumer.close()
        await run
    return consumer.stats


@overload
def drain_outbox(sender: sync.OutboxSender, *, timeout: float | timedelta = 30) -> int: ...
@overload
def drain_outbox(
    sender: OutboxSender, *, timeout: float | timedelta = 30
) -> Coroutine[Any, Any, int]: ...
def drain_outbox(
    sender: sync.OutboxSender | OutboxSender, *, timeout: float | timedelta = 30
) -> int | Coroutine[Any, Any, int]:
    """Wait until the brokers have every due message of an outbox; return how many it has sent.

    Example:
        assert drain_outbox(sync.OutboxSender("shop", engine)) == 1

    Await the call if the sender is one of asyncio. A sender that does not run yet is started, and
    closed at the end. Only committed rows count, and no delayed ones that are not due.

    Raises:
        TrialError: a message is still there after `timeout`; the text has the last error.
    """
    timeout_s = to_seconds("timeout", timeout)
    if isinstance(sender, OutboxSender):
        return _drain_outbox(sender, timeout_s)
    if not isinstance(sender, sync.OutboxSender):
        raise WrongType(f"a sender of type {type(sender).__name__}", "Give an OutboxSender")
    work = partial(_drain_outbox, sender._client, timeout_s)
    if sender._thread is not None:
        return sender._call(work)
    thread = LoopThread("drain_outbox")  # `start` would refuse a database in memory
    try:
        return thread.call(work)
    finally:
        thread.stop()


async def _drain_outbox(sender: OutboxSender, timeout_s: float) -> int:
    was_running, pump = sender._running is not None, sender._pump
    before = pump.sent
    sender._start()
    try:
        async with asyncio.timeout(timeout_s):
            while not await pump.is_drained():  # noqa: ASYNC110 (another process may send the rows)
                await asyncio.sleep(_PAUSE_S)
    except TimeoutError:
        cause = pump.problem or "There was no error, so another sender may hold the lease."
        raise TrialError(f"The outbox still has messages after {timeout_s:g} s. {cause}") from None
    finally:
        if not was_running:
            await sender.close()
    return pump.sent - before
