"""Ordered consumers that compete for the lock of one queue."""

import asyncio
from itertools import count
from random import Random
from typing import TYPE_CHECKING

import msgspec

from ledgermq.broker.state.hidden_rows import LOCK_IDS, LOCKS_TERM
from ledgermq.broker.state.lock_rows import holder_of
from ledgermq.remoting.bodies.consumer import LockBatchBody, LockOkBody
from ledgermq.remoting.bodies.stats import MessageQueue
from ledgermq.remoting.codes import RequestCode
from tests.sim.invariants import require
from tests.sim.world import S

from .client import Client
from .found import BEFORE_LIMITS
from .run_settings import has_clients

if TYPE_CHECKING:
    from .group import Group

_GROUP = "locking"
_TERM_ROW = msgspec.msgpack.encode(LOCKS_TERM[2])


def has_locks(seed: int) -> bool:
    """Return whether consumers lock a queue: in half of the runs with clients."""
    is_chosen = has_clients(seed) and seed // 2048 % 2 == 1
    return is_chosen and all(found.seed != seed for found in BEFORE_LIMITS)


class Locker:
    """Checks that no rival gets a held queue. Each holder has a new id, as requests can be late."""

    def __init__(self, group: Group, topic: str) -> None:
        self._group = group
        self._rng = Random(group.seed ^ 0x6C6F636B)
        self._client = Client(group, self._rng)
        self._queue = MessageQueue(topic=topic, queue_id=0)
        self._was_full = self._was_cut = False
        group.truth.on_cut.append(lambda: setattr(self, "_was_cut", True))

    async def run(self) -> None:
        """Pass the lock on until the task is cancelled."""
        for n in count(1):
            self._was_cut = False
            while not await self._ask(n):
                await self._ask(n - 1, RequestCode.UNLOCK_BATCH_MQ)
                await asyncio.sleep(0.1)
            self._group.operations["clients: locks granted"] += 1
            if self._is_stored(n):
                await self._hold(n)
            else:
                is_excused = self._was_full or self._was_cut or self._has_silent_leader(0)
                require(is_excused, "locks_are_stored", f"the log lacks holder {n}")

    def _is_stored(self, n: int) -> bool:
        stored = self._group.truth.metadata.offset(_GROUP, self._queue.topic, LOCK_IDS[0])
        return stored == holder_of(f"c{n}")

    async def _hold(self, n: int) -> None:
        world, term = self._group.world, self._group.truth.entries[-1].term
        end_us = world.now_us + self._rng.uniform(0, 10) * S
        while world.now_us < end_us:
            if await self._ask(n + 1):
                is_excused = self._was_cut or self._has_silent_leader(term)
                require(is_excused, "one_holder_at_a_time", f"holder {n} has lost its lock")
                return
            await asyncio.sleep(self._rng.uniform(0, 0.6))

    def _has_silent_leader(self, since_term: int) -> bool:
        """Whether a leader has ended before it stored its term, which voids the locks."""
        entries = [one for one in self._group.truth.entries if one.term >= since_term]
        stored = {one.term for one in entries if _TERM_ROW in one.record}
        first = since_term or min(stored, default=entries[-1].term)
        return any(
            first <= one.term < entries[-1].term and one.term not in stored for one in entries
        )

    async def _ask(self, n: int, code: int = RequestCode.LOCK_BATCH_MQ) -> bool:
        body = LockBatchBody(consumer_group=_GROUP, client_id=f"c{n}", mq_set=[self._queue])
        self._note_full_disks()
        reply = await self._client.call(code, {}, body.encode())
        self._note_full_disks()
        return reply.code == 0 and bool(LockOkBody.decode(reply.body).lock_ok_mq_set)

    def _note_full_disks(self) -> None:
        self._was_full |= any(
            member.machine.disk.room is not None
            or (member.replica and member.replica.gauge.refusal())
            for member in self._group.all
        )
