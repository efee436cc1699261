"""The clients of the runs whose disks are so small that the broker carries unread messages.

No message ages in these runs. `Deliveries` checks that no unread one disappears; `finish` checks
that the copies end, and that sends work again within a bound once the consumers work.
"""

import asyncio
from collections.abc import Callable, Coroutine
from random import Random
from typing import TYPE_CHECKING

from ledgermq.broker.state.topics import dlq_topic
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from tests.sim.invariants import require
from tests.sim.world import MS, S
from tests.support.requests import group_request, topic_request

from .client import Client, spawn
from .consumer import Consumer
from .deliveries import Sent
from .failing import RETRIED, FailingGroups
from .faults import Trouble, restart
from .faults_disk import lose_power
from .marks import Mark
from .producer import QUEUES, Producer
from .programs import TOPICS, Programs
from .run_settings import changes_members, has_failing_workers
from .subscriptions import Subscription
from .worker import Worker, read_unread

if TYPE_CHECKING:
    from .group import Group

# Its worker keeps up, so its messages are what a removal frees.
STREAM = Subscription("live", "stream")
# The workers of these topics stop, or are slow. The first one sends each result to `STREAM`.
PULLED = Subscription("forwarding", "pulled")
POPPED = Subscription("popping", "popped")
ORDERED = Subscription("ordering", "ordered", in_order=True)
# Its worker dead-letters each message.
FAILING = Subscription("failing", "poison")
# No program reads these topics before the end. An operator deletes and creates the last one.
ORPHAN = Subscription("late", "orphan")
DELETED = Subscription("later", "deleted", is_deleted=True)
_WORKED = (STREAM, PULLED, POPPED, ORDERED)
_UNCLAIMED = (FAILING, ORPHAN, DELETED)

# Unclaimed messages that take less than this share of the smallest disk cannot refuse other topics.
_HARMLESS_SHARE = 1 / 4
_BODY_BYTES = (200, 8000, 24_000, 24_000, 40_000)
_STREAM_BYTES = 40_000
_PACE_S = 0.15
_MAX_CRASHES = 4
_SET_UP_US = 60 * S
# Workers fail for so long after the last fault.
_OUTAGE_US = 5 * S
_QUIET_US, _COPIES_END_US = 2 * S, 30 * S
# The bound of the second rule. It includes the longest invisible time.
RECOVERY_US = 40 * S
_LOOK_US = 250 * MS


class Carrying:
    """Runs all clients in one process, on a machine without faults; it stands in for `Traffic`."""

    def __init__(self, group: Group) -> None:
        self._group, self._world = group, group.world
        self._rng = rng = Random(group.seed ^ 0x63617272)
        self._process = group.world.machine("clients").boot()
        self._admin = Client(group, rng)
        self._producer = Producer(group, group.deliveries, rng)
        self._trouble = Trouble(group, rng)
        self._disk_bytes = min(member.disk_bytes for member in group.all)
        # The unread bytes at which each producer pauses, as a share of the smallest disk.
        self._shares = {to: rng.choice((0.02, 0.05)) for to in (*_WORKED, *_UNCLAIMED)}
        self._shares[STREAM] = 0.3
        for to in rng.sample([*_WORKED[1:], rng.choice(_UNCLAIMED)], rng.choice((1, 1, 2))):
            self._shares[to] = rng.choice((0.2, 0.4, 1, 1))
        self._failing, self._worked = None, _WORKED
        if has_failing_workers(group.seed):
            pops = [rng.random() < 0.7 for _ in range(rng.choice((1, 1, 2)))]
            self._failing = FailingGroups(group, rng, pops, rng.choice((1, 8)))
            self._failing.failing_share = rng.choice((1, 1, 0.9, 0.5))
            self._shares[RETRIED], self._worked = rng.choice((0.3, 1, 1)), (*_WORKED, RETRIED)
        self._sent: dict[Subscription, list[Sent]] = {to: [] for to in self._shares}
        self._workers = [
            Worker(group, rng, STREAM),
            Worker(group, rng, PULLED, self._forward),
            Worker(group, rng, FAILING, rejects=True),
        ]
        self._consumers = [Consumer(group, group.deliveries, rng, to) for to in (POPPED, ORDERED)]
        self._is_troubled = True
        self._programs = None
        if group.settings.pollers:
            self._programs = Programs(group, self._producer, self._spawn)

    def start(self) -> None:
        """Create the topics and a part of the backlogs, then start the clients."""
        group, rng = self._group, self._rng
        set_up = self._spawn(self._set_up())
        require(self._world.run_until(set_up.done, _SET_UP_US), "new_work", "no backlog is stored")
        self._workers[1].pause_s = rng.choice((1, 4, 1000))
        for worker in self._workers:
            self._spawn(worker.run())
        for consumer in self._consumers:
            self._spawn(self._pop(consumer, is_stopped=rng.random() < 0.6))
        if self._programs:
            self._programs.start()
        self._spawn(self._produce())
        self._spawn(self._delete_topic())
        group.on_carrying = self._crash_leader
        self._world.schedule(_LOOK_US, self._look)
        # Without a member that `Operator` has removed, one disk would be no minority.
        if not changes_members(group.seed) and rng.random() < 0.5:
            self._world.schedule(rng.randint(1, 10 * S), self._crowd_minority)

    def _spawn(self, coroutine) -> asyncio.Task:
        return spawn(self._group, self._process, coroutine)

    async def _set_up(self) -> None:
        for to in self._shares:
            await self._insist(topic_request(to.topic, QUEUES, attributes=to.attributes or None))
        for to in (*_WORKED, FAILING):
            await self._insist(group_request(to.group))
        if self._programs:
            await self._programs.set_up()
        if self._failing:
            for command in self._failing.requests():
                await self._insist(command)
            for coroutine in self._failing.workers():
                self._spawn(coroutine)
            await asyncio.sleep(1)  # a group that joins later does not hold what another has read
        await self._store_backlogs()

    async def _store_backlogs(self) -> None:
        for to in list(self._shares)[1:]:
            while self._unread_bytes(to) < min(self._shares[to] / 2, 0.15) * self._disk_bytes:
                if not await self._send(to):
                    break
                if to is PULLED and len(self._sent[to]) == 2:
                    await self._workers[1].step()

    async def _insist(self, command: RemotingCommand) -> None:
        while (await self._admin.call(command.code, command.ext, command.body)).code:
            continue

    # --- during the faults --------------------------------------------------------------------

    async def _send(self, to: Subscription, size: int = 0) -> bool:
        sent = await self._producer.single(to, size or self._rng.choice(_BODY_BYTES))
        self._sent[to] += [sent] * sent.owed
        return sent.owed

    async def _forward(self) -> bool:
        return await self._send(STREAM, 4000)

    def _unread_bytes(self, to: Subscription) -> int:
        self._sent[to] = unread = [sent for sent in self._sent[to] if not sent.consumed]
        return sum(len(sent.body) + 200 for sent in unread)

    async def _produce(self) -> None:
        while self._is_troubled:
            wanted = [to for to, share in self._shares.items() if self._lacks(to, share)]
            large = [to for to in wanted if self._shares[to] >= 0.2]
            await asyncio.gather(
                *map(self._send, large + self._rng.sample(wanted, min(len(wanted), 1))),
                *(self._send(STREAM, _STREAM_BYTES) for _ in range(2 * (STREAM in wanted))),
                asyncio.sleep(self._rng.expovariate(1 / _PACE_S)),
            )

    def _lacks(self, to: Subscription, share: float) -> bool:
        return to is not DELETED and self._unread_bytes(to) < share * self._disk_bytes

    async def _pop(self, consumer: Consumer, *, is_stopped: bool) -> None:
        if is_stopped:
            await consumer.abandon()
            while not consumer.is_draining:  # noqa: ASYNC110 - simulated time
                await asyncio.sleep(0.5)
        await consumer.run()

    async def _delete_topic(self) -> None:
        """Only the messages of the last topic with this name are owed, and no others may come."""
        deletion = request(RequestCode.DELETE_TOPIC_IN_BROKER, {"topic": DELETED.topic})
        for _ in range(2):
            await asyncio.sleep(self._rng.uniform(2, 8))
            if not self._is_troubled:
                return
            self._sent[DELETED] = []
            await self._insist(deletion)
            self._group.operations["clients: topics deleted"] += 1
            await self._insist(topic_request(DELETED.topic, QUEUES))
            for _ in range(self._rng.randint(1, 8)):
                await self._send(DELETED, 8000)

    def _crash_leader(self, chance: float) -> None:
        """End the leader while the log has both a parcel and its originals."""
        group, leader = self._group, self._group.leader()
        is_due = self._is_troubled and group.marks[Mark.CRASH_WHILE_CARRYING] < _MAX_CRASHES
        if leader is not None and is_due and self._rng.random() < chance:
            group.marks[Mark.CRASH_WHILE_CARRYING] += 1
            loses_power = group.settings.sync_flush and self._rng.random() < 0.5
            crash = lose_power if loses_power else restart
            self._world.schedule(0, lambda: crash(self._trouble, leader))

    def _crowd_minority(self) -> None:
        """Let other files take most of a disk, until sends have recovered."""
        if not self._is_troubled:
            return
        if not self._trouble.may_damage:
            self._world.schedule(_LOOK_US, self._crowd_minority)
        else:
            member = self._rng.choice(self._group.all)
            member.add_other_files(int(member.disk_bytes * self._rng.choice((0.5, 0.8, 1))))
            self._group.marks[Mark.MINORITY_CROWDED] += 1

    def _look(self) -> None:
        """Count refusals, and read unread messages at a random node."""
        group, member = self._group, self._rng.choice(self._group.all)
        if (leader := group.leader()) is not None:
            group.marks[Mark.TOPIC_REFUSED] += bool(leader.replica.gauge.closed)
        if member.running and not member.stopping:
            topics = [*(to.topic for to in self._shares), dlq_topic(FAILING.group)]
            topic = self._rng.choice([*topics, *(TOPICS if self._programs else ())])
            member.call(member.process.spawn, read_unread(group, member, topic, self._rng))
        if self._process.alive:
            self._world.schedule(_LOOK_US, self._look)

    # --- after the faults ---------------------------------------------------------------------

    def finish(self) -> None:
        """Check the rules, first with the workers alone, then with readers for all topics."""
        group, programs = self._group, self._programs
        self._is_troubled = False
        if programs:
            self._require(programs.stop(), "clients_stop")
        if self._failing:  # its retries are appends, so the copies go on
            self._world.run(_OUTAGE_US)
            self._failing.failing_share = 0
        else:
            self._await_last_copy()
        if programs:
            self._require(programs.release(), "releases_work")
        self._workers[1].pause_s = 0
        for consumer in self._consumers:
            consumer.is_draining = True
        if sum(map(self._unread_bytes, _UNCLAIMED)) < _HARMLESS_SHARE * self._disk_bytes:
            self._check_sends(self._worked)
        for to in (ORPHAN, DELETED):
            self._spawn(Worker(group, self._rng, to).run())
        self._spawn(Worker(group, self._rng, FAILING, replays=True).run())
        self._check_sends((*self._worked, FAILING, ORPHAN))
        for member in group.members.values():
            member.add_other_files(0)
        self._await(lambda: not group.deliveries.missing(), RECOVERY_US)
        for topic in TOPICS if programs else ():
            self._require(programs.check_released(topic), "released_topics_take_sends")
        self._process.kill()
        group.deliveries.check_end()

    def _await_last_copy(self) -> None:
        """Without sends, there is soon nothing to gain by a further copy."""
        marks, end_us = self._group.marks, self._world.now_us + _COPIES_END_US
        before = -1
        while before != (before := marks[Mark.CARRIED]):
            require(self._world.now_us < end_us, "copies_end", self._state())
            self._world.run(_QUIET_US)

    def _check_sends(self, topics: tuple[Subscription, ...]) -> None:
        """Each topic takes a message, and then several log files pass through `STREAM`."""

        async def send() -> None:
            files = 3 * self._group.settings.segment_bytes // _STREAM_BYTES
            for to in (*topics, *[STREAM] * files):
                while not await self._send(to, _STREAM_BYTES):
                    continue

        self._require(send(), "sends_work_again")

    def _require(self, work: Coroutine, rule: str) -> None:
        is_done = self._await(self._spawn(work).done, RECOVERY_US)
        require(is_done, rule, self._state())

    def _await(self, predicate: Callable[[], bool], limit_us: int) -> bool:
        end_us = self._world.now_us + limit_us
        while not predicate() and self._world.now_us < end_us:
            self._world.run(_LOOK_US)
        return predicate()

    def _state(self) -> str:
        disks = [(m.name, m.machine.disk.volume_used(), m.other_bytes) for m in self._group.all]
        if (leader := self._group.leader()) is None:
            return f"no leader; used and other bytes: {disks}"
        gauge = leader.replica.gauge
        return (
            f"{leader.name}: {gauge.status.refusal}; used and other bytes: {disks}; {gauge.action};"
            f" {gauge.action.unread}; {gauge.room.disks}"
        )
