"""The topics and consumer groups of a virtual host's queues: find, create, measure, purge, delete.

The topic of queue `test-mail` in host `x` is `x-test-mail`, and so is that of `mail` in `x-test`.
The host that creates the topic records its ownership, and the other host gets a second name. A
topic without an owner is from version 0.1. It keeps serving every host that maps to it, because
the owner of its waiting tasks is unknown.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from functools import partial
from typing import Final

from msgspec.structs import replace

from ledgermq.client.admin.admin import Admin
from ledgermq.client.admin.groups import group_config, put_group
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.topics import put_topic, topic_config
from ledgermq.client.consumer.reader import Reader
from ledgermq.client.errors import AdminError, ClientError, InvalidArgument, response_code
from ledgermq.client.result import MessageQueue
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.bodies.registration import KEEP_UNREAD_FOR, MESSAGE_TYPE, TopicConfig
from ledgermq.remoting.response_codes import ResponseCode

from .delayed import DelayedTasks
from .logs import log
from .names import is_owner_group, owner_group, second_topic_of, topic_of
from .target import SEND_S, Options, Target

# How long a failed topic lookup is cached, so that replies do not repeat it each time.
_NO_TOPIC_S: Final = 10.0
_PAUSE_S: Final = 0.2
# Rejections that a retry cannot change.
_FINAL: Final = frozenset({ResponseCode.NO_PERMISSION, ResponseCode.INVALID_PARAMETER})
_UNKNOWN_ATTRIBUTE: Final = frozenset({ResponseCode.INVALID_PARAMETER, ResponseCode.SYSTEM_ERROR})


async def until_done[T](work: Callable[[], Awaitable[T]]) -> T:
    """Retry what a failover may interrupt, for up to `SEND_S`."""
    end_s = time.monotonic() + SEND_S
    while True:
        try:
            return await work()
        except InvalidArgument:
            raise
        except ClientError as e:
            if response_code(e) in _FINAL or time.monotonic() > end_s:
                raise
        await asyncio.sleep(_PAUSE_S)


async def _rejection(request: Awaitable[None]) -> AdminError | None:
    """Await a request; return its error if that may mean "unknown attribute", None on success.

    Other errors are raised.
    """
    try:
        await request
    except AdminError as e:
        if response_code(e) in _UNKNOWN_ATTRIBUTE:
            return e
        raise
    return None


class Catalog:
    """Manages the queues of one virtual host; all methods run in the link's event loop."""

    def __init__(
        self, target: Target, topics: dict[str, str], admin: Admin, reader: Reader, session: Session
    ) -> None:
        """`topics`: queue -> topic, for the queues that are known to exist; it is kept current."""
        self._target = target
        self._host = target.virtual_host
        self._topics = topics
        self._admin = admin
        self._session = session
        self._delayed = DelayedTasks(admin, reader, session)
        self._no_topics: dict[str, float] = {}
        self._common: set[str] = set()

    # --- finding ------------------------------------------------------------------------------

    async def find(self, queue: str) -> str | None:
        """Return a queue's topic if it exists; brokers would create one at the first message."""
        now_s = time.monotonic()
        if queue not in self._topics and self._no_topics.get(queue, 0) <= now_s:
            if found := await until_done(lambda: self._look_up(queue)):
                self._topics[queue] = found
            else:
                self._no_topics = {n: end for n, end in self._no_topics.items() if end > now_s}
                self._no_topics[queue] = now_s + _NO_TOPIC_S
        return self._topics.get(queue)

    async def topic_of(self, queue: str) -> str:
        """Return a queue's topic, or the one that it would get."""
        return await self.find(queue) or await until_done(lambda: self._name_for(queue))

    async def _look_up(self, queue: str) -> str | None:
        existing = await self._admin.topics()
        if not existing:  # every broker has system topics, so no broker is registered
            await self._session.check_leaders()
        if (second := second_topic_of(queue, self._host)) in existing:
            return second
        first = topic_of(queue, self._host)
        return first if first in existing and await self._name_for(queue) == first else None

    async def _name_for(self, queue: str) -> str:
        first = topic_of(queue, self._host)
        owners = await self._owners(first)
        if not owners or owner_group(first, self._host) in owners:
            return first
        return second_topic_of(queue, self._host)

    async def _owners(self, topic: str) -> set[str]:
        if "-" not in topic:  # only the default virtual host has such names
            return set()
        return {group for group in await self._admin.groups() if is_owner_group(group, topic)}

    # --- creating -----------------------------------------------------------------------------

    async def declare(self, queue: str, options: Options, levels: int) -> None:
        """Create the topic and the group of a queue, if they are missing.

        `levels` is the number of priorities, 0 for none. A queue that cannot get its priorities
        works without them, and a warning says why.
        """
        self._no_topics.pop(queue, None)
        if not await self.find(queue):
            self._topics[queue] = await until_done(lambda: self._create(queue, options, levels))
        try:
            if levels:
                await self._set_levels(self._topics[queue], levels)
        except ClientError as e:
            log.warning("queue %s: max_priority=%d is not applied: %s", queue, levels - 1, e)

    async def _create(self, queue: str, options: Options, levels: int) -> str:
        admin, cluster = self._admin, await self._cluster()
        name = await self._claim(queue, cluster)
        await admin.create_group(name, max_retries=options.max_redeliveries, cluster=cluster)
        await self._create_topic(name, options.queues, levels, cluster)
        await self.set_limit(name, options)
        return name

    async def _create_topic(self, name: str, queues: int, levels: int, cluster: str | None) -> None:
        """Create a topic that keeps unread tasks, or an ordinary one if brokers lack that feature.

        Java reports an unknown attribute as SYSTEM_ERROR, which a failover may cause too. So the
        attribute counts as unsupported only if it is rejected again after a successful request.
        """
        create = partial(self._admin.create_topic, name, queues=levels or queues, cluster=cluster)
        kept = {KEEP_UNREAD_FOR: name}
        if levels and not await _rejection(create(attributes=kept, priorities=levels)):
            return
        if await _rejection(create(attributes=kept)):
            await create()
            if error := await _rejection(create(attributes=kept)):
                log.warning("%s: brokers will delete tasks that wait for days: %s", name, error)

    async def _set_levels(self, topic: str, levels: int) -> None:
        """Give a topic one queue per priority level.

        This fails while tasks wait, because their queue ids would be read as priorities. The number
        of read queues never shrinks, because a task may be arriving in any queue.
        """
        outdated = await until_done(lambda: self._with_other_levels(topic, levels))
        if outdated and (count := sum((await self._waiting(topic)).values())):
            raise AdminError(
                f"{count} tasks wait, which were sent without it",
                "Let the queue run empty, then restart a worker",
            )
        for leader, found in outdated.items():
            reads = max(found.read_queue_nums, levels)
            new = replace(found, topic_name=topic, read_queue_nums=reads, write_queue_nums=levels)
            await put_topic(self._session, leader, new, [f"+{MESSAGE_TYPE}=PRIORITY"])

    async def _with_other_levels(self, topic: str, levels: int) -> dict[str, TopicConfig]:
        """Return leader address -> topic settings, where the topic lacks these priority levels.

        A worker's account may not read the settings; then the route's queue count decides.
        """
        session, leaders = self._session, (await self._session.leaders_of(topic)).values()
        try:
            found = {leader: await topic_config(session, leader, topic) for leader in leaders}
        except AdminError as e:
            if response_code(e) != ResponseCode.NO_PERMISSION or any(
                q.write_queue_nums != levels for q in (await session.route(topic)).queue_datas
            ):
                raise
            return {}
        return {
            leader: config
            for leader, config in found.items()
            if config and not (config.has_priorities and config.write_queue_nums == levels)
        }

    async def _claim(self, queue: str, cluster: str | None) -> str:
        """Return the name for a queue's new topic, and record the owner."""
        name = await self._name_for(queue)
        if name != topic_of(queue, self._host) or "-" not in name:
            return name
        own = owner_group(name, self._host)
        await self._admin.create_group(own, cluster=cluster)
        if await self._owners(name) <= {own}:
            return name
        await self._admin.delete_group(own)  # another host has claimed it at the same time
        return second_topic_of(queue, self._host)

    async def common(self, name: str) -> str:
        """Return a topic that all queues of the virtual host share; create it if it is missing."""
        topic = topic_of(name, self._host)

        async def create() -> None:
            if topic not in await self._admin.topics():
                await self._admin.create_topic(topic, queues=1, cluster=await self._cluster())

        if topic not in self._common:
            await until_done(create)
            self._common.add(topic)
        return topic

    async def _cluster(self) -> str | None:
        if self._target.cluster is None:
            names = sorted((await self._session.cluster_info()).cluster_addr_table)
            if len(names) > 1:
                raise InvalidArgument(
                    f"the name server has {len(names)} clusters: {', '.join(names)}",
                    f'Name one in broker_transport_options, such as {{"cluster": "{names[0]}"}}',
                )
        return self._target.cluster

    async def set_limit(self, topic: str, options: Options) -> None:
        """Set a queue's redelivery limit from the options.

        Version 0.1 has stored Kombu's `max_retries` as that limit, by default 3. A failure is only
        logged: a worker's account may lack the permission.
        """
        wanted = options.redeliveries()

        async def update() -> None:
            for leader in (await self._session.leaders_of(topic)).values():
                known = await group_config(self._session, leader, topic)
                group = known or SubscriptionGroupConfig(group_name=topic)
                if group.retry_max_times != options.redeliveries(group.retry_max_times):
                    await put_group(self._session, leader, replace(group, retry_max_times=wanted))

        try:
            await until_done(update)
        except ClientError as e:
            log.warning(
                "%s: the limit of redeliveries cannot be set to %d: %s. An administrator sets it"
                " with: mqadmin updateSubGroup -c <cluster> -g %s -r %d",
                *(topic, wanted, e.problem, topic, wanted),
            )

    # --- the tasks of a queue -----------------------------------------------------------------

    async def is_consumed(self, queue: str) -> bool:
        """Whether a worker consumes a queue."""
        return bool(await self._admin.members(await self.topic_of(queue)))

    async def length(self, queue: str) -> int:
        """Return how many tasks are due and wait for a worker."""
        topic = await self.find(queue)
        return sum((await self._waiting(topic)).values()) if topic else 0

    async def is_empty(self, queue: str) -> bool:
        """Whether no task waits, neither for a worker nor for its `eta`."""
        async with aclosing(self._delayed.find(await self.topic_of(queue))) as delayed:
            return not await anext(delayed, None) and not await self.length(queue)

    async def purge(self, queue: str) -> int:
        """Drop the tasks that wait, for a worker or for their `eta`; return their number."""
        self._no_topics.pop(queue, None)
        if not (topic := await self.find(queue)):
            return 0
        # First, because a task that becomes due meanwhile moves to the topic.
        recalled = await self._delayed.recall(topic, await self._session.leaders_of(topic))
        waiting = await self._waiting(topic)
        for name in {waits_in.topic for waits_in in waiting}:
            await self._admin.reset(topic, name, "latest")
        return recalled + sum(waiting.values())

    async def delete(self, queue: str) -> None:
        """Delete a queue's topic, and its delayed tasks, which a new queue would otherwise get."""
        topic, cluster = await self.topic_of(queue), await self._cluster()
        await self._delayed.recall(topic, await self._session.leaders_of(topic))
        self._topics.pop(queue, None)
        await self._admin.delete_topic(topic, cluster=cluster)

    async def _waiting(self, topic: str) -> dict[MessageQueue, int]:
        # A consumer group has no offsets before its first worker, so also query its topic by name.
        found = [*await self._admin.lag(topic, topic), *await self._admin.lag(topic)]
        return {lag.queue: max(lag.lag - lag.in_flight, 0) for lag in found}
