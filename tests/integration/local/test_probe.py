"""`ledgermq chaos` compares the calls of its probe with a real log."""

import asyncio

from ledgermq.local.chaos.auditing.calls import Call
from ledgermq.local.chaos.auditing.traffic import PROBE_TOPIC
from ledgermq.local.chaos.running.probe import check_log
from ledgermq.tooling.report.record import RunRecord
from tests.support.brokers import Brokers, pull_all


async def test_a_lost_and_a_late_message_are_violations(tmp_path):
    async with Brokers(tmp_path, name_servers=1) as group:
        names = await group.name_server()
        await group.create_topic(PROBE_TOPIC)
        for body in (b"a", b"b", b"a"):
            await group.send(PROBE_TOPIC, body)
        a, b, late = (message.physical_offset for message in await pull_all(group, PROBE_TOPIC))
        positions = {"deleted with its topic": a - 1, "a": a, "b": b, "c": None}
        calls = [Call("key", body, True, position) for body, position in positions.items()]
        record = RunRecord(1, ("n0",), 0)
        await asyncio.to_thread(check_log, names, calls, record)
    assert record.violations == [
        "the group: 'c': 1 acknowledged, 0 stored",
        f"the group: 'a' is stored at {late}, after the later 'b'",
    ]
