"""Failures of unordered pops share requests, with the counts, delays and errors of single ones."""

import asyncio
from collections import defaultdict
from time import monotonic

import pytest

from ledgermq import Admin, Producer, Reject, Retry, SimpleConsumer
from ledgermq.client.consumer.pop.pops import Demand, Failure
from ledgermq.errors import BrokerRefused
from ledgermq.remoting.bodies.pop import MAX_FAILURES
from ledgermq.remoting.codes import RequestCode
from tests.support import until
from tests.support.brokers import Brokers

from .test_leasing_ahead import count_requests, flood
from .test_ordered_workers import opened, running

COUNT = 300


async def letters_of(where: str) -> list:
    async with Admin(where) as admin:
        return await until(lambda: admin.dead_letters("G", max=1000))


async def pop(pops, free: int, ahead: int = 0, wait_ms: int = 0) -> list:
    found = await pops.pop(pops.sources()[0], 1, wait_ms, 600_000, Demand(free, ahead))
    return [message for message, _ in found.messages]


@pytest.mark.parametrize(
    "unknown", [0, pytest.param(RequestCode.FAIL_MESSAGES, marks=pytest.mark.thorough)]
)
async def test_each_message_keeps_its_count_delay_and_error(tmp_path, unknown) -> None:
    async def handle(message) -> None:
        number = int(message.body)
        times[number].append(monotonic())
        if number % 3 == 0:
            raise Reject(f"no order {number}" + "é" * 250)
        if number % 3 == 1 and not message.reconsume_times:
            raise Retry(delay=0.4)
        raise ValueError(f"attempt {message.reconsume_times}")

    times = defaultdict(list)
    async with opened(tmp_path) as shop:
        await shop.producer.send_many("T", [str(n) for n in range(COUNT)])
        consumer = shop.consumer(ordered=False, max_retries=1, retry_delay=0.01)
        counts = count_requests(consumer, unknown)
        async with running(consumer, handle):
            await until(lambda: consumer.stats.dead_lettered == COUNT)
        letters = await letters_of(shop.where)
    assert sorted(
        (int(one.message.body), one.topic, one.attempts, one.error) for one in letters
    ) == [
        (n, "T", 2, "ValueError: attempt 1")
        if n % 3
        else (n, "T", 1, f"Reject: no order {n}" + "é" * 250)
        for n in range(COUNT)
    ]
    assert consumer.stats.retried == 2 * COUNT // 3
    assert min(times[n][1] - times[n][0] for n in range(1, COUNT, 3)) > 0.39
    assert counts[RequestCode.CONSUMER_SEND_MSG_BACK] == (COUNT if unknown else 0)
    assert counts[RequestCode.FAIL_MESSAGES] < COUNT // 2


async def test_a_dead_letter_names_its_origin_and_has_no_delay(tmp_path) -> None:
    async def handle(message) -> None:
        raise Reject("no")

    async with opened(tmp_path) as shop:
        await shop.producer.send("T", "late", delay_level=1)
        async with running(shop.consumer(ordered=False), handle):
            [letter] = await letters_of(shop.where)
        async with Admin(shop.where) as admin:
            origin = await admin.message(letter.message.properties["ORIGIN_MESSAGE_ID"])
    assert (origin.topic, origin.msg_id) == ("T", letter.message.msg_id)
    assert "DELAY" not in letter.message.properties


async def test_renewed_and_repeated_failures_count_once_and_are_leased_ahead(tmp_path) -> None:
    async with opened(tmp_path) as shop, shop.consumer(ordered=False) as consumer:
        await (pops := consumer._pops).begin()
        await flood(shop, MAX_FAILURES + 1)
        messages = await pop(pops, MAX_FAILURES + 1)
        with pytest.raises(BrokerRefused, match="over 256 failures"):
            await pops.fail_all({Failure(0, ""): messages}, timeout_ms=9000)
        await pops.renew(messages[0], 600_000)
        before = dict(messages[1].properties)
        await pops.renew(messages[1], 600_000)
        messages[1].properties.update(before)  # as if the response had been lost
        for _ in range(2):
            failed = {Failure(0, "again"): messages[:40], Failure(None, "dead"): messages[40:50]}
            await pops.fail_all(failed, timeout_ms=9000)
        assert len(await letters_of(shop.where)) == 10
        async with Admin(shop.where) as admin:

            async def are_stored() -> bool:
                if "%RETRY%G_T" not in await admin.topics():  # the first copy creates it
                    return False
                return sum((await admin.offsets("%RETRY%G_T")).values()) == 40

            await until(are_stored)
        again = await pop(pops, 1, 100)
        assert sorted((one.msg_id, one.reconsume_times) for one in again) == sorted(
            (one.msg_id, 1) for one in messages[:40]
        )


@pytest.mark.thorough
async def test_no_failure_is_lost_with_the_leader(tmp_path) -> None:
    async def handle(message) -> None:
        calls.append(message)
        raise Reject("no") if message.reconsume_times else Retry(delay=0.05)

    async def are_dead() -> bool:
        return len({letter.message.body for letter in await letters_of(where)}) == 900

    calls = []
    async with Brokers(tmp_path, nodes=3, name_servers=1) as group:
        await group.create_topic("T")
        await until(lambda: group.name_servers[0].server.table.route("T"))
        where = f"127.0.0.1:{group.name_servers[0].port}"
        async with Producer("shop", where, timeout=30) as producer:
            await producer.send_many("T", [str(n) for n in range(900)])
        async with running(SimpleConsumer("G", "T", where, lease=10), handle):
            while len(calls) < 1100:  # noqa: ASYNC110 (the crash must come between two batches)
                await asyncio.sleep(0.001)
            await group.crash((await group.leader()).config.dleger_self_id)
            await until(are_dead, timeout_s=60)
