"""Two producers that send one message many times: as retries of one call, and as new calls."""

import asyncio
from itertools import count
from random import Random
from typing import TYPE_CHECKING, Any

from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.message import parse_offset_msg_id
from tests.sim.invariants import require
from tests.support.requests import send_request, topic_request
from tests.support.users import INNER

from .client import Client
from .truth import Place

if TYPE_CHECKING:
    from .group import Group

# The key index, with small files.
CONFIG = {"message_index_enable": True, "max_hash_slot_num": 64, "max_index_num": 256}
_TOPIC = "retried"


class Retrier:
    """The rules `retries_are_stored_once` and `calls_have_own_records`."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._rng = Random(group.seed ^ 0x72657472)
        self._client = Client(group, self._rng, INNER)
        self._born_ms = count()

    async def run(self) -> None:
        """Work until the task is cancelled."""
        creation = topic_request(_TOPIC, 1)
        while (await self._client.call(creation.code, creation.ext)).code:
            pass
        for number in count():
            await asyncio.gather(self._retry(f"retry{number}"), self._call_again(f"call{number}"))

    async def _retry(self, key: str) -> None:
        """Retry after any response, as if it was lost."""
        for attempt in range(3):
            had_index = self._has_index()
            before = list(self._group.truth.by_body.get(key.encode(), ()))
            place = await self._send(key, once=True, again=attempt > 0)
            begin = self._group.truth.metadata.log_begin
            if place and before and before[0].index >= begin and had_index and self._has_index():
                require(place in before, "retries_are_stored_once", f"{key} at {place.index}")
                self._group.operations["clients: retries of stored sends"] += 1

    async def _call_again(self, key: str) -> None:
        places = [await self._send(key, once=False) for _ in range(3)]
        indexes = [place.index for place in places if place]
        require(len(set(indexes)) == len(indexes), "calls_have_own_records", f"{key}: {indexes}")

    def _has_index(self) -> bool:
        """Whether no node does without its key index, because that was too slow."""
        return not any(
            member.broker.requests.appender.waiting._search._paused_until_ms
            > member.machine.mono_ms()
            for member in self._group.all
            if member.alive and member.broker
        )

    async def _send(self, key: str, **fields: Any) -> Place | None:
        """Return the record that the response names; None after an error."""
        await asyncio.sleep(self._rng.expovariate(2))
        fields |= {"properties": f"UNIQ_KEY\x01{key}\x02", "born_timestamp": next(self._born_ms)}
        command = send_request(_TOPIC, key.encode(), **fields)
        self._group.promises.sent(command.body)
        reply = await self._client.call(command.code, command.ext, command.body)
        if reply.code != ResponseCode.SUCCESS:
            return None
        place = self._group.truth.by_offset.get(parse_offset_msg_id(reply.ext["msgId"]).offset)
        self._group.confirmations.check("send", bool(place and place.body == command.body), key)
        return place
