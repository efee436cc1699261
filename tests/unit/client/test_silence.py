"""How often the watch for silent brokers checks a connection, on a simulated clock."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from ledgermq.client.routing import silence


class GaveUpError(Exception):
    pass


@pytest.mark.parametrize("fault", ["host", "broker"])
async def test_idle_checks_and_the_time_until_it_gives_up(monkeypatch, fault):
    """The broker holds a pull for 10 s; then a request is not acknowledged, or not answered."""
    checks, fault_ms = [0], 10_001

    async def sleep(seconds):
        checks.append(checks[-1] + round(seconds * 1000))

    def has_failed(part):
        return fault == part and checks[-1] >= fault_ms

    monkeypatch.setattr(silence, "asyncio", SimpleNamespace(sleep=sleep))
    monkeypatch.setattr(silence, "mono_ms", lambda: checks[-1])
    connection = Mock(
        has_calls=True,
        last_activity_ms=0,
        unacknowledged_ms=lambda: checks[-1] - fault_ms if has_failed("host") else None,
        oldest_call_ms=lambda _: fault_ms if has_failed("broker") else None,
    )
    transport = Mock(connections=lambda: [("b:1", connection)])
    transport.give_up.side_effect = GaveUpError
    routes = Mock(all=lambda: [Mock(addresses=lambda **_: {"b:1"})], congested=set())
    routes.name_servers.known = ()
    watch = silence.SilenceWatch(transport, routes, Mock(), masters_only=False)
    with pytest.raises(GaveUpError):
        await watch.run()
    assert sum(0 < at < fault_ms for at in checks) == 40
    limits_ms = {"host": 1000, "broker": 2001}
    assert checks[-1] - fault_ms < limits_ms[fault]


@pytest.mark.parametrize("leads", [True, False])
def test_broker_with_a_full_buffer_is_left_once_it_is_replaced(leads):
    connection = Mock(
        has_calls=True, last_activity_ms=0, unacknowledged_ms=lambda: 0, oldest_call_ms=lambda _: 0
    )
    transport = Mock(connections=lambda: [("b:1", connection)])
    routes = Mock(is_master=lambda _: leads, congested=set())
    routes.name_servers.known = ()
    silence.SilenceWatch(transport, routes, Mock(), masters_only=True)._check_all(5000)
    assert routes.refresh_in_background.called
    assert transport.give_up.called is not leads


@pytest.mark.parametrize(("last_ack_ms", "is_dead"), [(1040, False), (998, False), (0, True)])
async def test_only_a_dead_host_is_left_after_a_suspension(monkeypatch, last_ack_ms, is_dead):
    """A request is on its way at the ticks before and after a pause of five seconds."""
    now_ms, ticks = [750], iter([1000, 6000])

    async def sleep(_):
        now_ms[0] = next(ticks, None)
        if now_ms[0] is None:
            raise EOFError

    monkeypatch.setattr(silence, "asyncio", SimpleNamespace(sleep=sleep))
    monkeypatch.setattr(silence, "mono_ms", lambda: now_ms[0])
    connection = Mock(
        has_calls=True,
        last_activity_ms=last_ack_ms,
        unacknowledged_ms=lambda: max(now_ms[0] - last_ack_ms, 0),
        oldest_call_ms=lambda _: 990,
    )
    transport = Mock(connections=lambda: [("b:1", connection)])
    routes = Mock(congested=set())
    routes.name_servers.known = ()
    with pytest.raises(EOFError):
        await silence.SilenceWatch(transport, routes, Mock(), masters_only=False).run()
    assert transport.give_up.called is is_dead
