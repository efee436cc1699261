"""Readers and pollers release only what they fetch, unless a gap would refuse their topic."""

import pytest

from ledgermq import PullConsumer, Reader
from ledgermq.broker.consumers.health.unread import read_marks
from ledgermq.broker.state import readers
from ledgermq.broker.state.hidden_rows import FETCHED_COUNT_ID, READ_BEFORE_IDS
from ledgermq.remoting.names import POP_GROUP
from tests.integration.broker.health.test_backlog import Site, site  # noqa: F401
from tests.support import until
from tests.support.brokers import ALONE
from tests.support.requests import send_request

from .removals import FILE_BYTES, SETTINGS, ask, limit_disk
from .test_holders import backlog, holders, left_after_removal, restart

# ruff: noqa: F811 (the fixture)

pytestmark = pytest.mark.parametrize("site", [ALONE | SETTINGS], indirect=True)


@pytest.fixture(autouse=True)
def _short_times(monkeypatch) -> None:
    monkeypatch.setattr(readers, "_STAY_MS", 0)
    monkeypatch.setattr(read_marks, "_INTERVAL_S", 0.02)


async def read_to_end(reader: Reader, offset: int) -> int:
    [queue] = await reader.queues("Orders")
    while (found := await reader.read(queue, offset)).next_offset != offset:
        offset = found.next_offset
    return offset


async def follow(site: Site, reader: Reader | None, number: int, size: int = 1) -> int:
    """Send messages, which a reader at the end fetches; return how many are accepted."""
    app = await site.brokers.leader()
    gauge, command = app.engine.gauge, send_request("Orders", bytes(size))
    for sent in range(number):
        end = app.reader.max_offset("Orders", 0)
        if (await ask(site.brokers, command, None)).code:
            return sent
        if reader:
            await read_to_end(reader, end)
        if gauge.log_bytes > 11 * FILE_BYTES:  # a real sender needs longer than a survey
            before = gauge.action
            await until(lambda before=before: gauge.action is not before)
    return number


async def rise(site: Site) -> None:
    await restart(site)
    await (await site.brokers.leader()).registrar.announce("Orders")


@pytest.mark.parametrize("start", [4, 10], ids=["middle", "latest"])
async def test_a_tail_releases_nothing_of_a_backlog(site: Site, start: int) -> None:
    await backlog(site)
    async with Reader(site.where) as reader:
        await read_to_end(reader, start)
        await follow(site, reader, 20)
        assert await left_after_removal(site) == 30


async def test_a_poller_at_latest_releases_nothing_of_a_backlog(site: Site) -> None:
    app = await backlog(site)
    async with PullConsumer("tail", "Orders", site.where, start="latest") as poller:
        await poller.poll(timeout=0.1)
        await until(lambda: app.clients.pull_offset("tail", "Orders", 0) == 10)
        await site.brokers.send("Orders")
        assert len(await poller.poll(timeout=20)) == 1
        assert await left_after_removal(site) == 11


async def test_a_tail_does_not_release_what_a_tool_has_printed(site: Site, monkeypatch) -> None:
    app = await backlog(site)
    async with Reader(site.where) as tool:
        [queue] = await tool.queues("Orders")
        for offset in range(10):
            await tool.read(queue, offset, max=1)
        await until(lambda: app.node.query_offset(POP_GROUP, "Orders", FETCHED_COUNT_ID) == 10)
    monkeypatch.setattr(readers, "_PAUSE_MS", -1)
    async with Reader(site.where) as reader:
        await read_to_end(reader, 10)
        await follow(site, reader, 2)
        assert await holders(site) == {"Orders": 12}


async def test_a_reader_that_fills_the_gap_joins_the_tail(site: Site) -> None:
    await backlog(site)
    async with Reader(site.where) as tail, Reader(site.where) as reader:
        [queue] = await tail.queues("Orders")
        await read_to_end(tail, 10)
        await follow(site, tail, 3)
        for offset in range(10):
            await reader.read(queue, offset, max=1)
        assert await holders(site) == {}


async def test_looks_lose_no_backlog_even_if_its_topic_is_refused(site: Site, caplog) -> None:
    limit_disk(await site.brokers.leader(), 20)
    sent = await follow(site, None, 200, 8000)
    assert sent < 200
    for _ in range(4):
        async with Reader(site.where) as reader:
            await read_to_end(reader, sent * 2 // 3)
            assert await holders(site) == {"Orders": sent}
    assert "gives up" not in caplog.text


@pytest.mark.parametrize("restarts", [False, True], ids=["one leader", "two leaders"])
async def test_a_late_reader_gives_its_gap_up_before_a_refusal(site, caplog, restarts) -> None:
    app = await site.brokers.leader()
    await follow(site, None, 20, 8000)
    async with Reader(site.where) as reader:
        await read_to_end(reader, 20)
        await follow(site, reader, 60, 8000)
        assert await holders(site) == {"Orders": 80}, "the disk has room"
    if restarts:
        await until(lambda: app.metadata.offset(POP_GROUP, "Orders", FETCHED_COUNT_ID) == 60)
        await rise(site)
    limit_disk(await site.brokers.leader(), 20)
    await follow(site, None, 5, 8000)
    async with Reader(site.where) as reader:
        await read_to_end(reader, 85)
        assert await follow(site, reader, 50, 8000) == 50
        assert await holders(site) == {}
    assert caplog.text.count("gives up") == caplog.text.count("up 25 messages of Orders") == 1


async def test_a_stored_position_counts_without_the_other_rows(site: Site) -> None:
    app = await backlog(site)
    await app.node.put_offsets({(POP_GROUP, "Orders", READ_BEFORE_IDS[0]): 7})
    async with Reader(site.where) as reader:
        await read_to_end(reader, 10)
        assert await holders(site) == {"Orders": 3}


async def test_a_tool_that_prints_most_of_a_refused_backlog_keeps_it(site: Site, caplog) -> None:
    limit_disk(await site.brokers.leader(), 20)
    sent = await follow(site, None, 200, 8000)
    async with Reader(site.where) as tool:
        [queue] = await tool.queues("Orders")
        for offset in range(sent // 8, sent):
            await tool.read(queue, offset, max=1)
        assert await holders(site) == {"Orders": sent}
    assert "gives up" not in caplog.text
