"""Jobs that cancel tasks of their own, and programs that cancel all tasks."""

import asyncio
import logging
from contextlib import suppress

import pytest

from ledgermq.base.tasks import cancel_all
from ledgermq.dledger import Node, NodeStopped
from ledgermq.dledger.embedded import leadership
from tests.support import until

from .nodes import Nodes, Sum, new_address


async def refuse(after=None):
    try:
        await (after or asyncio.sleep(0.001))
    finally:
        raise ConnectionError


async def catch_error_of_a_group(after=None):
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(refuse(after))
    except* ConnectionError:
        pass


async def after_a_group(ready):
    await catch_error_of_a_group()
    ready.set()


async def in_the_cleanup_of_a_timeout(ready):
    with suppress(TimeoutError):
        async with asyncio.timeout(0):
            try:
                await asyncio.Future()
            finally:
                ready.set()
                await asyncio.sleep(0.5)


async def in_a_group_that_fails_when_cancelled(ready):
    ready.set()
    await catch_error_of_a_group(asyncio.Future())


async def test_job_that_has_caught_the_error_of_a_task_group_runs_once(tmp_path):
    tokens = []

    async def job(token):
        tokens.append(token)
        await catch_error_of_a_group()
        return len(tokens)

    async with Nodes(tmp_path, names="a") as nodes, asyncio.timeout(10):
        assert await nodes["a"].while_leader(job) == 1


@pytest.mark.parametrize(
    "begin", [after_a_group, in_the_cleanup_of_a_timeout, in_a_group_that_fails_when_cancelled]
)
async def test_job_ends_with_its_node(tmp_path, monkeypatch, begin):
    monkeypatch.setattr(leadership, "JOB_END_S", 0.2)
    ready = asyncio.Event()

    async def job(_token):
        await begin(ready)
        await asyncio.Future()

    async with Nodes(tmp_path, names="a") as nodes:
        leading = asyncio.create_task(nodes["a"].while_leader(job))
        await ready.wait()
    await until(leading.done)
    assert isinstance(leading.exception(), NodeStopped)


async def test_long_cleanup_is_not_interrupted_while_the_node_leads(tmp_path, monkeypatch):
    monkeypatch.setattr(leadership, "JOB_END_S", 0.02)
    events = []

    async with Nodes(tmp_path, names="a") as nodes:
        leading = asyncio.create_task(nodes["a"].while_leader(job_with_cleanup(events)))
        await until(lambda: events)
        await cancel_all(leading)
    assert events == ["start", "end"]


def job_with_cleanup(events):
    async def job(_token):
        events.append("start")
        try:
            await asyncio.Future()
        finally:
            await asyncio.sleep(0.1)
            events.append("end")

    return job


def test_node_stops_when_all_tasks_are_cancelled(tmp_path):
    async def main():
        async with Nodes(tmp_path) as nodes:
            await cancel_all(*asyncio.all_tasks() - {asyncio.current_task()})
            for node in nodes.values():
                with pytest.raises(NodeStopped, match="the program has cancelled its tasks"):
                    await node.submit(b"1", timeout=2)
        async with Nodes(tmp_path) as nodes:
            assert await nodes["a"].submit(b"2") == 2

    asyncio.run(main())


@pytest.mark.parametrize("has_job", [True, False])
def test_end_of_asyncio_run_closes_the_node_and_lets_the_job_clean_up(tmp_path, caplog, has_job):
    peers, events, tasks = {"a": new_address()}, [], []

    async def main():
        node = await Node("a", peers, tmp_path, Sum()).__aenter__()
        if has_job:
            tasks.append(asyncio.create_task(node.while_leader(job_with_cleanup(events))))
            await until(lambda: events[-1:] == ["start"])

    for _ in range(2):  # the second node needs the store and the port
        asyncio.run(main())
    assert events == ["start", "end"] * 2 * has_job
    assert [record for record in caplog.records if record.levelno >= logging.ERROR] == []
