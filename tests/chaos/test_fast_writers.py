"""Senders that fill a small disk faster than its files go. It needs the machine for itself."""

# mypy: allow-untyped-defs, allow-untyped-calls, no-check-untyped-defs

import asyncio
import time

import pytest

from ledgermq import Producer
from tests.chaos.test_full_disks import both, brokers, create

pytestmark = pytest.mark.chaos

CONF = {"mappedFileSizeCommitLog": 2 << 20, "flushDiskType": "ASYNC_FLUSH"}


@both
async def test_they_are_slowed_and_not_refused(tmp_path, nodes):
    """A producer repeats a refused send, so only the broker's log shows each refusal."""

    async def send():
        while time.monotonic() < end_s:
            await producer.send("Clicks", bytes(8000))

    with brokers(tmp_path, nodes, [120] * 3, **CONF) as cluster:
        await create(cluster, "Clicks")
        async with Producer("shop", cluster.name_server, compress=False) as producer:
            end_s = time.monotonic() + 8
            await asyncio.gather(*(send() for _ in range(64)))
    logs = "".join(path.read_text() for path in tmp_path.glob("*/logs/**/*.log"))
    assert "the log begins at" in logs
    assert "sends are refused" not in logs
