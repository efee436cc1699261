"""The clients of a run: creates their topics, starts their operations, and drains the topics."""

import asyncio
from collections.abc import Coroutine
from random import Random
from typing import TYPE_CHECKING, Any

from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.topic import CreateTopicRequest, TopicRequest
from tests.sim.invariants import require
from tests.sim.world import MS, S
from tests.support.users import INNER

from .administrator import Administrator
from .client import Client, spawn
from .consumer import Consumer
from .intruder import create_users, intrude
from .key_traffic import KeyTraffic
from .locker import Locker, has_locks
from .marks import EXPECTED_SENDS
from .outliver import Outliver
from .producer import QUEUES, Producer
from .puller import Puller
from .retrier import Retrier
from .run_settings import has_eager_consumers, has_keys, has_retries, has_slow_senders, has_switcher
from .subscriptions import BACKLOG, DELETED_TOPIC, EXPIRING, SUBSCRIPTIONS, TOO_LONG, Subscription
from .switcher import Switcher
from .work import TOPICS

if TYPE_CHECKING:
    from .group import Group

# (weight, method of `Producer`)
_OPERATIONS = ((5, "burst"), (1, "batch"), (2, "delayed"), (3, "recalled"), (3, "transaction"))
_PACE_S = 0.25
# Producers pause above this use of the disk, so only the broker's own copies can fill it.
_BUSY_RATIO = 0.7
_LARGE_BODY_BYTES = 6000
# Longer than two retention checks.
_CROWDED_S = 1.2
_SET_UP_US = 20 * S
# The longest timer and the longest invisible time, one after the other, and some checks.
_DRAIN_US = 30 * S
_LOOK_US = 250 * MS


class Traffic:
    """Runs all clients in one process, on a machine without faults."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._rng = Random(group.seed ^ 0x74726166)
        self._process = group.world.machine("clients").boot()
        self._admin = Client(group, self._rng, INNER)
        self._producer = Producer(group, group.deliveries, self._rng)
        self._subscriptions: list[Subscription] = []
        self._consumers: list[Consumer] = []
        self._keys = KeyTraffic(group) if has_keys(group.seed) else None
        self._switcher = Switcher(group) if has_switcher(group.seed) else None
        self._is_producing = True

    def start(self) -> None:
        """Create the topics and the backlog, then start the clients."""
        set_up = self._spawn(self._set_up())
        is_done = self._group.world.run_until(set_up.done, _SET_UP_US)
        require(is_done, "new_work", "topics or backlog cannot be created")
        for subscription in self._subscriptions:
            consumer = Consumer(self._group, self._group.deliveries, self._rng, subscription)
            self._consumers.append(consumer)
            self._spawn(consumer.run())
        pulled = self._rng.choice([s for s in self._subscriptions if not s.absent]).topic
        for queue_id in range(QUEUES):
            self._spawn(Puller(self._group, self._rng, pulled, queue_id).run())
        self._spawn(self._produce())
        if has_eager_consumers(self._group.seed):
            self._spawn(self._feed_held_pops())
        self._spawn(Administrator(self._group, self._rng).run())
        self._spawn(Outliver(self._group).run())
        self._spawn(self._send_heartbeats())
        if has_locks(self._group.seed):
            self._spawn(Locker(self._group, pulled).run())
        if has_retries(self._group.seed):
            self._spawn(Retrier(self._group).run())
        for task in self._keys.tasks() if self._keys else ():
            self._spawn(task)
        if self._switcher:
            self._spawn(self._switcher.run(lambda: self._disk_ratio() <= _BUSY_RATIO))
        if self._group.settings.signed:
            self._spawn(intrude(self._group, self._rng, pulled))
        # With a backlog, the broker would spend a forced removal on copies of the oldest files.
        if self._group.settings.clean_forcibly and not self._group.settings.backlog_ratio:
            self._spawn(self._crowd_disks())

    def finish(self) -> None:
        """Stop producing, consume everything, and check that nothing is missing."""
        group = self._group
        self._is_producing = False
        for consumer in self._consumers:
            consumer.is_draining = True
        if self._switcher:
            self._switcher.finish()
        self._drain()
        if self._keys:
            self._keys.finish()
            self._drain()  # the administrator has gone on sending
        self._process.kill()
        group.is_crowded = False
        # Clients with keys, and copies of unread messages, can fill a disk. No file expires later.
        group.world.run_until(lambda: self._disk_ratio() <= _BUSY_RATIO, _DRAIN_US)
        group.deliveries.check_end()
        for mark in EXPECTED_SENDS:
            require(group.marks[mark] > 0, "sends_take_the_fast_path", f"never {mark.value}")

    def _drain(self) -> None:
        """Run until no message is missing, or the time is up."""
        world = self._group.world
        end_us = world.now_us + _DRAIN_US
        while self._group.deliveries.missing() and world.now_us < end_us:
            world.run(_LOOK_US)

    def _spawn(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        return spawn(self._group, self._process, coroutine)

    async def _set_up(self) -> None:
        if self._group.settings.signed:
            await create_users(self._admin)
        if self._keys:
            await self._keys.set_up()
        for subscription in SUBSCRIPTIONS:
            if await self._create(subscription):
                self._subscriptions.append(subscription)
                await self._producer.burst(subscription)
            else:
                require(subscription is TOO_LONG, "new_work", f"{subscription} is rejected")
        while self._disk_ratio() < self._group.settings.backlog_ratio and self._has_room():
            await self._producer.batch(BACKLOG, _LARGE_BODY_BYTES)

    async def _create(self, subscription: Subscription) -> bool:
        """Create a topic; return False if the broker rejects its settings."""
        header = CreateTopicRequest(
            topic=subscription.topic,
            read_queue_nums=QUEUES,
            write_queue_nums=QUEUES,
            perm=6,
            topic_filter_type="SINGLE_TAG",
            attributes=subscription.attributes,
        )
        while True:
            reply = await self._admin.call(RequestCode.UPDATE_AND_CREATE_TOPIC, header.to_ext())
            if reply.code in (ResponseCode.SUCCESS, ResponseCode.INVALID_PARAMETER):
                return reply.code == ResponseCode.SUCCESS

    async def _produce(self) -> None:
        slow = [(3, "slow_transaction")] * has_slow_senders(self._group.seed)
        weights, names = zip(*_OPERATIONS, *slow, strict=True)
        while self._is_producing:
            chance = self._rng.random()
            if chance < 0.03:
                self._spawn(self._delete_topic())
            elif self._disk_ratio() > _BUSY_RATIO:
                self._group.operations["clients: paused"] += 1
            elif chance < 0.13:
                # `Work` deletes these topics, creates them again, and changes their queues.
                self._spawn(self._producer.burst(Subscription("", self._rng.choice(TOPICS))))
            else:
                (name,) = self._rng.choices(names, weights)
                self._group.operations[f"clients: {name}"] += 1
                self._spawn(getattr(self._producer, name)(self._rng.choice(self._subscriptions)))
            await asyncio.sleep(self._rng.expovariate(1 / _PACE_S))

    async def _feed_held_pops(self) -> None:
        """Send plain messages to the consumer groups whose held pops take them uncommitted."""
        waiting = [s for s in self._subscriptions if not (s.absent or s.by_priority)]
        while self._is_producing:
            if self._disk_ratio() <= _BUSY_RATIO:
                self._spawn(self._producer.burst(self._rng.choice(waiting)))
            await asyncio.sleep(self._rng.expovariate(1 / _PACE_S))

    async def _crowd_disks(self) -> None:
        """Make the broker remove young files in which delayed, half and popped messages wait.

        Such messages rarely wait until their file expires; the broker copies a delayed message
        after half of that time. Large messages fill the file, because the last file is always kept.
        """
        group = self._group
        consumer = Consumer(group, group.deliveries, self._rng, BACKLOG)
        while self._is_producing:
            if self._disk_ratio() <= _BUSY_RATIO:
                group.operations["clients: disks crowded"] += 1
                await self._producer.long_waits(self._rng.choice(self._subscriptions))
                await self._producer.batch(BACKLOG)
                await consumer.abandon()
                for _ in range(2):
                    await self._producer.batch(EXPIRING, _LARGE_BODY_BYTES)
                group.is_crowded = True
                await asyncio.sleep(_CROWDED_S)
                group.is_crowded = False
            await asyncio.sleep(self._rng.uniform(3, 12))

    async def _delete_topic(self) -> None:
        self._group.operations["clients: topics deleted"] += 1
        header = TopicRequest(topic=DELETED_TOPIC)
        await self._admin.call(RequestCode.DELETE_TOPIC_IN_BROKER, header.to_ext())

    async def _send_heartbeats(self) -> None:
        while True:
            await self._producer.heartbeat()
            await asyncio.sleep(1)

    def _has_room(self) -> bool:
        leader = self._group.leader()
        return not (leader and leader.replica and leader.replica.gauge.status.refusal)

    def _disk_ratio(self) -> float:
        """Return the share of the leader's disk that its log takes, or of the fullest disk."""
        leader = self._group.leader()
        return max(member.log_ratio for member in ([leader] if leader else self._group.all))
