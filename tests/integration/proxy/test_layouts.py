"""FIFO messages keep their order when their topic gets more queues."""

from collections import defaultdict

import pytest

from ledgermq.client.admin.layouts import change_layout
from ledgermq.client.admin.session import Session
from tests.support.brokers import GROUP, pull_all
from tests.unit.proxy.endpoint import Endpoint

FIFO = 2
KEYS = [f"k{n}" for n in range(8)]


@pytest.mark.thorough
async def test_a_cached_route_breaks_no_order(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T", "FIFO", queues=2, ordered=True)
        for number in range(4):
            if number == 2:
                async with Session([await endpoint.group.name_server()]) as session:
                    await change_layout(session, "T", {GROUP: 5}, is_strict=True)
            for key in KEYS:
                await endpoint.send("T", f"{key} {number}".encode(), kind=FIFO, message_group=key)
        assert [m for n in range(2, 5) for m in await pull_all(endpoint.group, "T", n)]
        seen = defaultdict(list)
        any_queue = {"topic": {"name": "T"}, "id": -1, "broker": {"name": GROUP}}
        while sum(map(len, seen.values())) < 4 * len(KEYS):
            for message in await endpoint.receive("T", message_queue=any_queue, batch_size=1):
                key, number = message.body.decode().split()
                seen[key].append(int(number))
                await endpoint.about("AckMessage", "T", message)
        assert seen == {key: [0, 1, 2, 3] for key in KEYS}
