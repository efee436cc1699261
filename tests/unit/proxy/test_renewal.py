"""The pace of renewals, and which receipt reaches the broker."""

import asyncio
from collections import Counter

import pytest

from ledgermq.base.clock import mono_ms
from ledgermq.client.consumer.pop.renewal import RenewalQueue
from ledgermq.client.errors import BrokerRefused
from ledgermq.proxy.config import ProxyConfig
from ledgermq.proxy.receipts import Receipt, new_renewals, renew_last
from ledgermq.remoting.command import response
from tests.support import until

RENEWED_MS = 777


class Leaders:
    """Confirms changes of the invisible time; the broker "stuck" only once `unstuck` is set."""

    def __init__(self):
        self.unstuck = asyncio.Event()
        self.running, self.peak, self.done = Counter(), Counter(), Counter()

    async def ask(self, _what, queue, _code, header, _timeout_ms):
        name = queue.broker_name
        self.running[name] += 1
        self.peak |= self.running
        await (self.unstuck.wait() if name == "stuck" else asyncio.sleep(0))
        self.running[name] -= 1
        self.done[name] += 1
        ext = {"popTime": RENEWED_MS, "invisibleTime": header.invisible_time, "reviveQid": 0}
        return response(0, ext={key: str(value) for key, value in ext.items()})


def receipt(offset, broker="b", invisible_ms=1):
    return Receipt.parse("G", "T", f"{offset} 1 {invisible_ms} 0 0 {broker} 0 {offset} 0")


def renewals_of(leaders, queue):
    return new_renewals(leaders, ProxyConfig(renew_ahead_time_millis=100), queue)


def add(renewals, receipt):
    handle = receipt.handle
    renewals.add(receipt.text(), receipt, handle.broker_name, handle.invisible_time)


async def test_renewals_are_paced_for_each_broker_group():
    leaders, queue = Leaders(), RenewalQueue()
    clients = [renewals_of(leaders, queue) for _ in range(2)]
    for offset in range(200):
        for client in clients:
            add(client, receipt(offset, "stuck"))
            add(client, receipt(offset))
    await until(lambda: leaders.done["b"] == 400, what="the renewals at the healthy broker")
    assert leaders.peak == {"b": 64, "stuck": 64}
    leaders.unstuck.set()
    await until(lambda: leaders.done["stuck"] == 400, what="the other renewals")
    for client in clients:
        await renew_last(leaders, [held.message for held in client.remove_all()], 1000)
    assert leaders.done == {"b": 800, "stuck": 800}, "each is released"
    assert leaders.peak == {"b": 64, "stuck": 64}
    assert queue.held == 0


@pytest.mark.parametrize(("others", "is_due"), [(0, False), (30_000, True)])
async def test_renewals_start_earlier_when_there_are_many(others, is_due):
    leaders, queue = Leaders(), RenewalQueue()
    queue.held = others
    client = renewals_of(leaders, queue)
    add(client, receipt(0, invisible_ms=60_000))
    client.renew_due(mono_ms() + 50_000)
    await asyncio.sleep(0)
    assert leaders.peak["b"] == is_due
    client.remove_all()


async def test_a_repeated_acknowledgement_uses_the_renewed_receipt():
    leaders = Leaders()
    client, first = renewals_of(leaders, RenewalQueue()), receipt(0)
    add(client, first)
    await until(lambda: leaders.done["b"], what="the renewal")
    with pytest.raises(BrokerRefused):
        async with client.settling(first.text(), first):
            raise BrokerRefused("b", 2, "busy")
    async with client.settling(first.text(), first) as current:
        assert current.handle.pop_time == RENEWED_MS
    assert not client
    client.remove_all()


async def test_a_removed_message_waits_for_its_running_renewal():
    leaders = Leaders()
    client, first = renewals_of(leaders, RenewalQueue()), receipt(0, "stuck")
    add(client, first)
    await until(lambda: leaders.running["stuck"], what="the renewal")
    (held,) = client.remove_all()
    leaders.unstuck.set()
    assert (await held.current()).handle.pop_time == RENEWED_MS


@pytest.mark.parametrize(("code", "is_held"), [(2, True), (208, False)], ids=["busy", "expired"])
async def test_a_rejected_renewal_is_retried_unless_the_message_is_visible(caplog, code, is_held):
    caplog.set_level("DEBUG")

    class Rejecting:
        async def ask(self, *_):
            raise BrokerRefused("b", code, "no")

    client, first = renewals_of(Rejecting(), RenewalQueue()), receipt(0)
    add(client, first)
    client.renew_due(mono_ms())
    await asyncio.sleep(0)
    assert (first.text() in client, "no longer renewed" in caplog.text) == (is_held, not is_held)
    client.remove_all()
