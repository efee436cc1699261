"""What a handler decides about its message: Retry, Reject, ack."""

import asyncio
import copy

import pytest

from ledgermq.base.errors import CallerError
from ledgermq.client.consumer.push_consumer import Consumer
from ledgermq.client.decisions import Reject, Retry
from ledgermq.client.errors import InvalidArgument
from ledgermq.remoting.codes import RequestCode
from tests.support import until

BACK = RequestCode.CONSUMER_SEND_MSG_BACK


def consumer(cluster, **kwargs):
    return Consumer("cg", "T", cluster.nameserver, start="earliest", **kwargs)


async def decided(cluster, decision, **kwargs):
    """Raise `decision` for one message; return the request that gives it back."""
    cluster.put("T", 0, b"x")

    async def handler(message):
        if not message.reconsume_times:
            raise decision

    async with consumer(cluster, **kwargs) as c:
        running = asyncio.create_task(c.run(handler))
        await until(lambda: cluster.broker.count(BACK))
        await c.close()
        await running
    (back,) = cluster.broker.requests(BACK)
    return back.ext


@pytest.mark.parametrize(
    ("delay", "level"), [(0, 0), (0.01, 0), (31, 5), (60, 5), (61, 6), (7200, 18)]
)
async def test_retry_after_a_delay(cluster, delay, level):
    ext = await decided(cluster, Retry(delay))
    assert ext["delayLevel"] == str(level)
    assert cluster.bodies("%RETRY%cg") == [b"x"]


async def test_retry_without_a_delay_takes_that_of_the_consumer(cluster):
    assert (await decided(cluster, Retry(), retry_delay=0))["delayLevel"] == "0"


@pytest.mark.parametrize("delay", [-1, 7201])
def test_retry_refuses_a_delay_that_no_broker_keeps(delay):
    with pytest.raises(InvalidArgument, match="0 to 7200"):
        Retry(delay)


async def test_reject_moves_the_message_to_the_dead_letters_at_once(cluster, caplog):
    await decided(cluster, Reject("no JSON"))
    assert cluster.bodies("%DLQ%cg") == [b"x"]
    assert "Reject('no JSON'); it goes to the topic %DLQ%cg" in caplog.text


async def test_log_names_the_consequence_of_a_failure(cluster, caplog):
    cluster.put("T", 0, b"x")

    async def handler(message):
        raise ValueError

    async with consumer(cluster, max_retries=2, retry_delay=0.001) as c:
        running = asyncio.create_task(c.run(handler))
        await until(lambda: c.stats.dead_lettered)
        stats = c.stats
        await c.close()
        await running
    assert (stats.delivered, stats.retried, stats.acknowledged) == (3, 2, 0)
    assert "delivery 1 of 3 ended with ValueError(); the next one follows in 0.001 s" in caplog.text
    assert "delivery 3 of 3 ended with ValueError(); it goes to the topic %DLQ%cg" in caplog.text


async def test_ack_by_hand_outlives_a_failure(cluster, caplog):
    cluster.put("T", 0, b"x")

    async def handler(message):
        await message.ack()
        raise ValueError

    async with consumer(cluster) as c:
        running = asyncio.create_task(c.run(handler))
        await until(lambda: "because it was acknowledged" in caplog.text)
        await c.close()
        await running
    assert cluster.broker.count(BACK) == 0
    assert cluster.group.offsets["cg", "T", 0] == 1


async def test_ack_of_a_copy_names_the_next_step(cluster):
    cluster.put("T", 0, b"x")
    async with consumer(cluster) as c:
        async for message in c:
            with pytest.raises(CallerError, match=r"consumer\.ack.*consumer\.commit"):
                copy.copy(message).ack()
            break
