"""Adds a relay to a chaos run: a producer, a consumer that pulls and one that pops, and its faults.

The producer's calls join those of `senders.py`, so each must be stored once and in order.
"""

import asyncio
import signal
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from random import Random

from ledgermq import ClientError, Consumer, SimpleConsumer
from ledgermq.local.chaos.auditing.calls import CallLog
from ledgermq.local.chaos.catalogue.faults import Kind, Victims
from tests.support import until, wait_until

from . import senders
from .field import Field, direct

_INVISIBLE_S = 5


@contextmanager
def _ended(number: signal.Signals, field: Field, _rng: Random) -> Iterator[Victims]:
    field.send_signal([field.relay], number)
    wait_until(lambda: not field.pid(field.relay), 30, "the relay's end")
    try:
        yield (field.relay.name,)
    finally:
        field.spawn([field.relay])


FAULTS = {
    name: Kind(name, partial(_ended, number), 0.5, 2.5, comes_last=True)
    for name, number in (("kill the relay", signal.SIGKILL), ("stop the relay", signal.SIGTERM))
}


class RelayedClients:
    """Its consumers read the topic of `senders.py`; the jobs run until they are cancelled."""

    def __init__(self, field: Field, log: CallLog) -> None:
        self._address, self._log = direct(field.relay), log
        # Bodies by message id: each body is sent twice.
        self._pulled: dict[str, str] = {}
        self._popped: dict[str, str] = {}

    async def send(self) -> None:
        await senders.send_keys(self._log, self._address, "relayed")

    async def pull(self) -> None:
        async with Consumer("relayed-pulls", senders.TOPIC, self._address, start="earliest") as it:
            async for message in it:
                self._pulled[message.msg_id] = message.body.decode()

    async def pop(self) -> None:
        group = "relayed-pops"
        async with SimpleConsumer(group, senders.TOPIC, self._address, start="earliest") as it:
            while True:
                try:
                    if messages := await it.receive(timeout=5, invisible=_INVISIBLE_S):
                        self._popped |= {m.msg_id: m.body.decode() for m in messages}
                        await it.ack(*messages)
                except ClientError:
                    await asyncio.sleep(0.1)

    async def await_deliveries(self, timeout_s: float) -> None:
        """Raise AssertionError unless both consumers get every acknowledged message."""
        calls = (call for call in self._log.calls if call.key.startswith(("python", "relayed")))
        due = Counter(call.body for call in calls if call.is_acknowledged)
        for way, got in (("pulled", self._pulled), ("popped", self._popped)):
            what = f"all messages {way} through the relay"
            await until(lambda got=got: due <= Counter(got.values()), timeout_s, what)
