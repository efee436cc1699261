"""Findings about pauses and requeued tasks, which only the members can see."""

import asyncio
import threading
from contextlib import suppress

import pytest

from ledgermq import BatchHandler, Consumer, Pause, SimpleConsumer
from tests.integration.broker.health.test_backlog import Site, site  # noqa: F401
from tests.integration.broker.health.test_outcomes import surveys
from tests.integration.broker.health.test_watch import finding
from tests.support import until

# ruff: noqa: F811 (the fixture)

pytestmark = pytest.mark.thorough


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


@pytest.mark.parametrize("ordered", [False, True])
async def test_a_paused_worker_is_named_beside_a_healthy_one(site: Site, ordered) -> None:
    async def findings():
        await site.producer.send("Orders", "x", key="a")
        return (await site.admin.health("stock")).findings

    calls = []
    await site.run(
        "stock", lambda m: calls.append(m) or Pause(600), SimpleConsumer, ordered=ordered
    )
    await site.producer.send("Orders", "x", key="a")
    await until(lambda: calls)
    await site.run("stock", bool, SimpleConsumer, ordered=ordered)
    [found] = await until(findings)
    assert (found.kind, len(found.clients)) == ("paused_handler", 1)


async def test_a_requeued_task_is_named_until_it_ends(site: Site) -> None:
    kombu = pytest.importorskip("kombu")
    in_program = pytest.importorskip("tests.integration.celery_transport.test_queues").in_program

    def work() -> None:
        with kombu.Connection(f"ledgermq://{site.where}") as link, link.SimpleQueue("jobs") as jobs:
            jobs.put({}, headers={"task": "report", "id": "7"})
            while not may_stop.wait(0.02):
                with suppress(jobs.Empty):
                    task = jobs.get(timeout=0.1)
                    task.ack() if is_fixed.is_set() else task.requeue()

    async def is_over() -> bool:
        return not (await site.admin.health("jobs")).findings

    is_fixed, may_stop = threading.Event(), threading.Event()
    worker = asyncio.create_task(in_program(work))
    try:
        assert "report[7]" in (await finding(site.admin, "jobs", "requeued_task")).evidence
        is_fixed.set()
        await until(is_over)
        assert await site.admin.dead_letters("jobs") == []
    finally:
        may_stop.set()
        await worker
