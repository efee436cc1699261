"""A finding about a batch blames none of its messages, and a planned wait is no finding."""

import asyncio

import pytest

from ledgermq import BatchHandler, Consumer, Retry, SimpleConsumer
from tests.integration.broker.health.test_backlog import Site, site  # noqa: F401
from tests.integration.broker.health.test_outcomes import database_is_down, surveys
from tests.integration.broker.health.test_watch import finding

# ruff: noqa: F811 (the fixture)

pytestmark = pytest.mark.thorough


@pytest.mark.parametrize("kind", [Consumer, SimpleConsumer])
async def test_only_batches_that_hang_or_fail_have_findings(site: Site, kind, caplog) -> None:
    await asyncio.gather(*(site.producer.send("Orders", "x", key=f"k{n}") for n in range(100)))
    handlers = {
        "collects": BatchHandler(len, max_size=1000, max_wait=600),
        "waits": BatchHandler(lambda _: Retry(60), max_wait=600),
        "hangs": BatchHandler(lambda _: asyncio.sleep(600), max_wait=600),
        "fails": BatchHandler(database_is_down, max_wait=600),
    }
    for group, handler in handlers.items():
        await site.run(group, handler, kind, ordered=True, concurrency=1, retry_delay=0)
    hung = await finding(site.admin, "hangs", "blocking_message")
    assert "holds all its keys" in hung.cause
    assert ("skipKey" in hung.repair, hung.stuck_keys) == (False, ())
    assert "backs off" in (await finding(site.admin, "fails", "retried_message")).cause
    await surveys(site, 15)
    (remedies,) = (line for line in caplog.messages if "raise Pause" in line)
    assert "Reject with messages=" in remedies
    assert [(await site.admin.health(group)).findings for group in ("collects", "waits")] == [
        ()
    ] * 2
