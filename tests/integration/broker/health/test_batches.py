"""A finding about a batch blames none of its messages, and a planned wait is no finding."""

import asyncio

import pytest

from ledgermq import BatchHandler, Consumer, Pause, Retry, SimpleConsumer
from tests.integration.broker.health.test_backlog import Site, site  # noqa: F401
from tests.integration.broker.health.test_outcomes import database_is_down, surveys
from tests.integration.broker.health.test_watch import finding
from tests.support import until

# ruff: noqa: F811 (the fixture)

pytestmark = pytest.mark.thorough


@pytest.mark.parametrize("kind", [Consumer, SimpleConsumer])
async def test_only_batches_that_hang_or_fail_have_findings(site: Site, kind) -> None:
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
    assert [(await site.admin.health(group)).findings for group in ("collects", "waits")] == [
        ()
    ] * 2


@pytest.mark.parametrize("kind", [Consumer, SimpleConsumer])
@pytest.mark.parametrize("ordered", [False, True])
@pytest.mark.parametrize("count", [1, 100])
async def test_a_pause_has_a_finding_while_it_lasts(site: Site, kind, ordered, count) -> None:
    async def kinds(group) -> list[str]:
        return [found.kind for found in (await site.admin.health(group)).findings]

    async def is_over() -> bool:
        return not await kinds("short")

    ids = [(await site.producer.send("Orders", "x", key=f"k{n}")).msg_id for n in range(count)]
    outcome = Pause(0, "no database")
    await site.run("short", lambda _: outcome, kind, ordered=ordered)
    await site.run("long", BatchHandler(lambda _: Pause(600, "no database")), kind, ordered=ordered)
    for group in ("short", "long"):
        found = await finding(site.admin, group, "paused_handler")
        assert "no database" in found.evidence
        assert found.message_id in ids
    await surveys(site, 6)
    assert await kinds("short") == await kinds("long") == ["paused_handler"]
    outcome = None
    await until(is_over)
