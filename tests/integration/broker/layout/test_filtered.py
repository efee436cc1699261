"""A program that polls passes a cut without a commit if it wants nothing before it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from ledgermq import PullConsumer
from ledgermq.broker.layout import filtered, topic_keeper
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.headers.offset import InvokeResetOffsetRequest
from tests.support import until
from tests.support.requests import send_request

from .pair import Pair, pair

thorough = pytest.mark.thorough


async def send(both: Pair, name: str, tag: str, body: bytes, queue_id: int = 0) -> None:
    properties = f"TAGS\x01{tag}\x02kind\x01{tag}\x02"
    await both.done(name, send_request("T", body, queue_id, properties=properties))


@asynccontextmanager
async def with_cut(folder: Path, *old_tags: str, **more) -> AsyncIterator[Pair]:
    """The ordered group CG has these tags before a cut in A/1, and "Aa" after it in B/0."""
    async with pair(folder, enable_property_filter=True, **more) as both:
        settings = SubscriptionGroupConfig(group_name="CG", consume_message_orderly=True)
        for name in "AB":
            code = RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP
            await both.done(name, request(code, body=settings.encode()))
        for tag in old_tags:
            await send(both, "A", tag, b"old", 1)
        await both.change(2, 1)
        await send(both, "B", "Aa", b"new")
        yield both


def poller(both: Pair, tags: str = "Aa", **more) -> PullConsumer:
    return PullConsumer("CG", {"T": tags}, both.address, start="earliest", **more)


async def polled(consumer: PullConsumer, timeout_s: float = 10) -> list[bytes]:
    return [message.body for message in await consumer.poll(timeout=timeout_s)]


@pytest.mark.parametrize(
    ("old_tag", "wanted"),
    [
        pytest.param("other", {}, id="another tag"),
        pytest.param("BB", {}, id="a tag with the same hash", marks=thorough),
        pytest.param("other", {"tags": "*", "sql": "kind = 'Aa'"}, id="SQL92", marks=thorough),
    ],
)
async def test_a_filter_passes_without_a_commit(tmp_path: Path, monkeypatch, old_tag, wanted):
    monkeypatch.setattr(filtered, "MAX_PULLS", 1)
    async with with_cut(tmp_path, *[old_tag] * 3) as both, poller(both, **wanted) as consumer:
        assert await polled(consumer) == [b"new"]


@thorough
async def test_a_search_outlasts_a_program_that_polls_briefly(tmp_path: Path, monkeypatch):
    monkeypatch.setattr(filtered, "MAX_PULLS", 1)
    async with with_cut(tmp_path, *["BB"] * 12) as both:

        async def run_program() -> list[bytes]:
            await asyncio.sleep(0.6)  # for a round without members
            async with poller(both) as consumer:
                return await polled(consumer, 0.5)

        assert await until(run_program, what="a pass") == [b"new"]


@thorough
async def test_a_filter_waits_for_its_own_uncommitted_messages(tmp_path: Path):
    async with with_cut(tmp_path, "other", "Aa", "other") as both, poller(both) as consumer:
        assert await polled(consumer) == [b"old"]
        assert await polled(consumer, 1.5) == []
        await both.commit("A", 1, 2)
        assert await polled(consumer) == [b"new"]


@thorough
async def test_a_peek_costs_the_workers_neither_messages_nor_their_order(tmp_path: Path):
    async with with_cut(tmp_path, "other") as both:
        async with poller(both) as peek:
            assert await polled(peek) == [b"new"]
            assert await both.pulled("B", subscription="other || Aa") == []
        async with poller(both, "other || Aa") as worker:
            assert await polled(worker) == [b"old"]
            assert await polled(worker, 1.5) == []
            await worker.commit()
            assert await polled(worker) == [b"new"]


@thorough
async def test_a_filter_waits_beside_a_member_with_another_one(tmp_path: Path):
    async with with_cut(tmp_path, "other") as both, poller(both) as first:
        assert await polled(first) == [b"new"]
        assert await both.pulled("B", subscription="Aa") == [b"new"]
        async with poller(both, "other || Aa") as second:
            await polled(second, 1)
            assert await both.pulled("B", subscription="Aa") == []


@thorough
async def test_a_filter_passes_several_cuts_and_at_the_next_leader(tmp_path: Path):
    async with with_cut(tmp_path, "other", b_nodes=3) as both:
        await both.commit("B", 0, 1)
        await send(both, "B", "other", b"between")
        await both.change(1, 2)
        async with poller(both) as consumer:
            await send(both, "B", "Aa", b"newer", 1)
            assert await polled(consumer) == [b"newer"]
            await both.b.crash((await both.b.leader()).config.dleger_self_id)
            await send(both, "B", "Aa", b"newest", 1)
            assert await polled(consumer, 30) == [b"newest"]


@thorough
async def test_a_filter_waits_again_after_a_reset(tmp_path: Path, monkeypatch):
    async with with_cut(tmp_path, "Aa", "other") as both:
        await both.commit("A", 1, 1)
        async with poller(both) as consumer:
            assert await polled(consumer) == [b"new"]
            reset = InvokeResetOffsetRequest(topic="T", group="CG", timestamp=0, is_force=True)
            for name, replayed in ("B", []), ("A", [b"old"]):
                code = RequestCode.INVOKE_BROKER_TO_RESET_OFFSET
                await both.done(name, request(code, reset.to_ext()))
                assert await polled(consumer, 1.5) == replayed
            monkeypatch.setattr(topic_keeper, "REWIND_MS", 0)
            await both.commit("A", 1, 1)
            assert await polled(consumer) == [b"new"]


@thorough
async def test_a_filter_waits_for_a_broker_group_that_is_down(tmp_path: Path):
    async with with_cut(tmp_path, "other") as both:
        await both.a.stop()
        async with poller(both) as consumer:
            assert await polled(consumer, 1.5) == []
            await both.a.start()
            assert await polled(consumer, 30) == [b"new"]
