"""The leader wakes consumers whose pulls were lost with a node.

Go consumers never notice that the connection of a pull has closed, and Java consumers sometimes
miss it; both then wait for 30 s. The leader ends that wait: it hides the consumer from the list of
members until the consumer has dropped its queues, and then lets it take them again.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Coroutine
from contextlib import suppress

from ledgermq.base import budget
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.single_flight import SingleFlight
from ledgermq.base.tasks import Tasks, start_task
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.state.clients import HeartbeatChange
from ledgermq.remoting.bodies.consumer import ConsumerRunningInfo
from ledgermq.remoting.bodies.known_consumers import HeldPulls
from ledgermq.remoting.bodies.stats import MessageQueue
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from ledgermq.remoting.headers.client import (
    ConsumerRunningInfoRequest,
    NotifyConsumerIdsChangedRequest,
)

from .other_nodes import TIMEOUT_MS, OtherNodes
from .stalls import REPORT_INTERVAL_S, Verdict, judge, may_wake, queues_of

log = logging.getLogger(__name__)

# Pauses before the notifications of all consumers. A notified consumer writes to the group address.
# If the former leader is silent, the new holder of the address then resets that connection.
_NOTIFY_PAUSES_S = (0, 1, 1, 2)
# After this time a lost pull has ended by the client's own timeout.
_WATCH_S = 30.0
# Longest wait for a consumer to drop its queues, or to take them again. Each of its requests to a
# silent node takes 3 s.
_REBALANCE_S = 10.0
_POLL_S = 0.1
_POLLS_PER_NOTIFICATION = 3
# Requests to consumers that are in flight together.
_MAX_REPORTS = 64

_Held = dict[str, set[tuple[str, int]]]


class WakeUp:
    """Watches the consumers of a leader for 30 s after a failover, or a follower's fault."""

    def __init__(
        self, broker: RequestContext, others: OtherNodes, slow_peers: Callable[[], set[str]]
    ) -> None:
        self._broker = broker
        self._slow_peers = slow_peers
        self._clients = broker.clients
        self._others = others
        self._held = SingleFlight(self._held_pulls)
        self._reports = asyncio.Semaphore(_MAX_REPORTS)
        self._watching = Tasks()
        # A new watch does not interrupt these: their consumers may be without queues.
        self._waking: dict[tuple[str, str], asyncio.Task[None]] = {}

    def watch(self) -> None:
        """Start to watch all consumers; this replaces a watch that is under way."""
        for task in self._watching:
            task.cancel()
        self._spawn(self._notify_all())
        self._spawn(self._watch_all())

    def stop(self) -> list[asyncio.Task[None]]:
        """Cancel all work and return its tasks."""
        tasks = [*self._watching, *self._waking.values()]
        for task in tasks:
            task.cancel()
        return tasks

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        self._watching.start(work)

    async def _notify_all(self) -> None:
        for pause_s in _NOTIFY_PAUSES_S:
            await asyncio.sleep(pause_s)
            for group, _ in self._clients.pulling_groups():
                await self._notify(group)
                await budget.pause()

    async def _watch_all(self) -> None:
        for name, group in self._clients.pulling_groups():
            for client_id, member in group.members.items():
                if may_wake(group, member) and self._broker.groups.manager.may_notify(name):
                    self._spawn(self._watch_consumer(name, client_id))
            await budget.pause()

    async def _watch_consumer(self, group: str, client_id: str) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(_WATCH_S):
                # A slow node may still hold the pulls, and disconnect its clients later.
                while self._slow_peers():
                    await self._wake_if_stalled(group, client_id)
                await self._wake_if_stalled(group, client_id)

    async def _wake_if_stalled(self, group: str, client_id: str) -> None:
        key, name = (group, client_id), self._broker.config.broker_name
        if key in self._waking:
            await asyncio.wait([self._waking[key]])
        verdict, before = Verdict.BUSY, await self._report(*key)
        while verdict is Verdict.BUSY:
            await asyncio.sleep(REPORT_INTERVAL_S)
            queues = [(q.topic, q.queue_id) for q in (before.mq_table if before else ())]
            held = {q for q in queues if self._broker.polling.holds(group, *q)}
            held |= (await self._held.run()).get(group, set())
            after = await self._report(*key)
            if before and after:
                verdict, lost = judge(before, after, name, held)
            before = after
        if after and verdict is Verdict.STALLED:
            self._commit_offsets(group, after)
            self._waking[key] = start_task(self._wake(group, client_id, lost))
            self._waking[key].add_done_callback(lambda _: self._waking.pop(key))

    def _commit_offsets(self, group: str, report: ConsumerRunningInfo) -> None:
        """Store a consumer's offsets: the Go client commits only the first queue that it drops."""
        broker = self._broker
        for queue, state in report.mq_table.items():
            topic, queue_id, offset = queue.topic, queue.queue_id, state.commit_offset
            is_own = queue.broker_name == broker.config.broker_name
            has_moved = offset > (broker.node.query_offset(group, topic, queue_id) or 0)
            if is_own and has_moved and broker.node.may_commit(group, topic, queue_id, offset):
                broker.groups.writer.commit_offsets(group, topic, {queue_id: offset})

    async def _wake(self, group: str, client_id: str, lost: set[MessageQueue]) -> None:
        log.info("waking consumer %s of %s: %d of its pulls are lost", client_id, group, len(lost))
        self._clients.hidden.add((group, client_id))
        try:
            await self._rebalance(group, client_id, lost.isdisjoint)
        finally:
            self._clients.hidden.discard((group, client_id))
        await self._rebalance(group, client_id, lost.issubset)

    async def _rebalance(
        self, group: str, client_id: str, is_done: Callable[[set[MessageQueue]], bool]
    ) -> None:
        """Notify a consumer until its queues satisfy `is_done`.

        One notification may not suffice: the consumer asks a random broker of the topic for the
        members, which may be down or belong to another broker group.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(_REBALANCE_S):
                while True:
                    await self._notify(group)
                    for _ in range(_POLLS_PER_NOTIFICATION):
                        await asyncio.sleep(_POLL_S)
                        report = await self._report(group, client_id)
                        if report and is_done(queues_of(report, self._broker.config.broker_name)):
                            return

    async def _notify(self, group: str) -> None:
        """Tell a group's members to rebalance; other nodes reach those that this node cannot."""
        self._broker.groups.manager.notify(HeartbeatChange([group]))
        if group in self._clients.inherited:
            ext = NotifyConsumerIdsChangedRequest(consumer_group=group).to_ext()
            await self._others.ask_all(RequestCode.NOTIFY_CONSUMER_IDS_CHANGED, ext)

    async def _report(self, group: str, client_id: str) -> ConsumerRunningInfo | None:
        """Return the state of a consumer's queues; None if the consumer does not report it.

        The Go client responds without a body while its statistics have only one sample, for 10 s.
        """
        code = RequestCode.GET_CONSUMER_RUNNING_INFO
        ext = ConsumerRunningInfoRequest(consumer_group=group, client_id=client_id).to_ext()
        async with self._reports:
            with suppress(LedgerMQError):
                connection = self._clients.find_consumer(group, client_id)
                if connection is None:
                    bodies = [body for body in await self._others.ask_all(code, ext) if body]
                    return ConsumerRunningInfo.decode(bodies[0]) if bodies else None
                reply = await connection.request(request(code, ext), TIMEOUT_MS)
                if reply.code == ResponseCode.SUCCESS and reply.body:
                    return ConsumerRunningInfo.decode(reply.body)
        return None

    async def _held_pulls(self) -> _Held:
        """Return the queues for which another node holds a pull, by consumer group."""
        pulls: list[tuple[str, str, int]] = []
        for body in await self._others.ask_all(RequestCode.GET_HELD_PULLS):
            with suppress(LedgerMQError):
                pulls += HeldPulls.decode(body).pulls
        held: _Held = defaultdict(set)
        for group, topic, queue_id in pulls:
            held[group].add((topic, queue_id))
        return held
