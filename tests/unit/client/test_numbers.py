"""Each numeric argument is obeyed or refused."""

import asyncio
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from math import inf, nan

import pytest

from ledgermq import (
    Admin,
    BatchHandler,
    Consumer,
    InvalidArgument,
    Message,
    MessageQueue,
    Pause,
    Producer,
    PullConsumer,
    Reader,
    Retry,
    SimpleConsumer,
    TransactionProducer,
)
from ledgermq.client.arguments import checked_ms, count_limit, to_ms, whole_number
from ledgermq.client.consumer.handlers.retry_rules import RetryRules
from ledgermq.client.consumer.pull.assignment import Limits
from ledgermq.remoting.codes import RequestCode
from tests.support import until

from .builders import message

Q = MessageQueue("T", "RaftNode00", 0)
HUGE = 10**400
NEVER = [nan, -1, -inf, "1"]
TIMEOUT, COUNT = [*NEVER, 0], [*NEVER, 0, 1.5]
TOO_MUCH = [inf, HUGE]
TIME = [*NEVER, *TOO_MUCH, 1_800_000_000_000_000]
INVISIBLE = [*TOO_MUCH, 12 * 3600 + 1]
OF_HANDLERS = {
    "concurrency": COUNT + TOO_MUCH,
    "max_retries": [*NEVER, 1.5],
    "retry_delay": [*NEVER, *TOO_MUCH, 7201],
    "drain_timeout": NEVER,
    "handler_timeout": TIMEOUT,
}
OF_GROUPS = {"timeout": TIMEOUT, "start": [t for t in TIME if t != "1"]}
OF_PULLS = {"max_cached_messages": COUNT, "max_cached_bytes": COUNT}


@pytest.mark.parametrize(
    ("kind", "given", "wrong"),
    [
        (Producer, ["pg"], {"timeout": TIMEOUT, "in_flight": COUNT}),
        (
            lambda **more: TransactionProducer("pg", check=bool, **more),
            [],
            {"check_concurrency": COUNT},
        ),
        (Consumer, ["cg", "T"], OF_GROUPS | OF_HANDLERS | OF_PULLS),
        (SimpleConsumer, ["cg", "T"], OF_GROUPS | OF_HANDLERS | {"lease": TIMEOUT + INVISIBLE}),
        (PullConsumer, ["cg", "T"], OF_GROUPS | OF_PULLS),
        (Reader, [], {"timeout": TIMEOUT}),
        (Admin, [], {"timeout": TIMEOUT}),
        (BatchHandler, [print], {"max_size": COUNT + TOO_MUCH, "max_wait": NEVER + TOO_MUCH}),
        (Retry, [], {"delay": NEVER + TOO_MUCH}),
        (Pause, [], {"delay": NEVER + TOO_MUCH}),
    ],
)
def test_a_constructor_refuses(kind, given, wrong):
    for name, values in wrong.items():
        for value in values:
            with pytest.raises(InvalidArgument, match=name):
                kind(*given, **{name: value})


@pytest.mark.parametrize(
    ("kind", "call", "values"),
    [
        (Producer, lambda p, v: p.send("T", "x", delay=v), NEVER + TOO_MUCH),
        (Producer, lambda p, v: p.send("T", "x", deliver_at=v), TIME),
        (Producer, lambda p, v: p.send("T", "x", delay_level=v), [*NEVER, *TOO_MUCH, 1.5]),
        (Producer, lambda p, v: p.send("T", "x", delay_level=1, delay=v), [60]),
        (Producer, lambda p, v: p.send("T", "x", timeout=v), TIMEOUT),
        (Producer, lambda p, v: p.send("T", "x", queue=Q._replace(queue_id=v)), [*NEVER, 0.5]),
        (Producer, lambda p, v: p.send(Message("T", b"x", flag=v)), [nan, 0.5, 1 << 31]),
        (Producer, lambda p, v: p.send_batch("T", [Message("T", b"x", flag=v)]), [1 << 31]),
        (Producer, lambda p, v: p.send_many("T", ["x"], in_flight=v), COUNT),
        (PullConsumer, lambda c, v: c.poll(v), COUNT),
        (PullConsumer, lambda c, v: c.poll(timeout=v), [nan]),
        (PullConsumer, lambda c, v: c.commit(timeout=v), TIMEOUT),
        (PullConsumer, lambda c, v: c.read(Q, v), [nan, 0.5, *TOO_MUCH]),
        (PullConsumer, lambda c, v: c.read(Q, 0, max=v), COUNT),
        (PullConsumer, lambda c, v: c.read(Q, 0, timeout=v), [nan]),
        (PullConsumer, lambda c, v: c.seek(Q, v), [*NEVER, *TOO_MUCH, 0.5]),
        (PullConsumer, lambda c, v: c.seek(v), TIME),
        (SimpleConsumer, lambda c, v: c.receive(v), [*COUNT, 33]),
        (SimpleConsumer, lambda c, v: c.receive(timeout=v), [nan]),
        (SimpleConsumer, lambda c, v: c.receive(invisible=v), TIMEOUT + INVISIBLE),
        (SimpleConsumer, lambda c, v: c.change_invisible(message(0), v), NEVER + INVISIBLE),
        (SimpleConsumer, lambda c, v: c.subscribe("k", offset=v), [*NEVER, *TOO_MUCH, 0.5]),
        (SimpleConsumer, lambda c, v: c.subscribe("k", last=v), [*NEVER, *TOO_MUCH, 0.5]),
        (Admin, lambda a, v: a.create_topic("T", queues=v), COUNT + TOO_MUCH),
        (Admin, lambda a, v: a.create_group("G", max_retries=v), [*NEVER, *TOO_MUCH, 0.5]),
        (Admin, lambda a, v: a.skip_key("G", "T", "k", offset=v), [*NEVER, *TOO_MUCH, 0.5]),
        (Admin, lambda a, v: a.dead_letters("G", max=v), COUNT + TOO_MUCH),
        (Admin, lambda a, v: a.dead_letters("G", since=v), TIME),
        (Admin, lambda a, v: a.reset("G", "T", v), TIME),
    ],
)
async def test_a_call_refuses(kind, call, values, cluster):
    given = {Producer: ["pg"], Admin: []}.get(kind, ["cg", "T"])
    async with kind(*given, cluster.nameserver) as client:
        for value in values:
            with pytest.raises(InvalidArgument) as raised:
                await call(client, value)
            assert not any(w in str(raised.value) for w in ("does not come from", "all keys"))
    assert cluster.bodies("T") == []


def test_numbers_of_any_type_are_obeyed():
    assert [whole_number("n", n, 1) for n in (5.0, Decimal(5), Fraction(5))] == [5, 5, 5]
    assert [to_ms("t", t) for t in (Decimal("1.5"), timedelta(seconds=1.5))] == [1500, 1500]
    assert count_limit("n", inf) == count_limit("n", HUGE) == 2**31 - 1
    assert to_ms("t", inf) == to_ms("t", HUGE) > 30 * 365 * 86_400_000


def test_no_time_before_1970_stands_for_latest():
    times = datetime.min.replace(tzinfo=UTC), datetime(1969, 12, 31, 23, 59, 59, 999_000, UTC)
    assert [checked_ms("start", time) for time in times] == [0, 0]


@pytest.mark.parametrize(
    ("first_s", "delays_s"), [(1, [1, 2, 4, 30]), (20, [20, 30, 30, 30]), (600, [600] * 4)]
)
def test_no_retry_comes_before_retry_delay(first_s, delays_s):
    rules, failed, found = RetryRules("G", 16, first_s), message(0), []
    for failed.reconsume_times in (0, 1, 2, 15):
        found.append(rules.plan(failed, ValueError()).delay_s)
    assert found == delays_s


async def test_the_broker_waits_for_a_long_retry_delay(cluster):
    cluster.put("T", 0, b"x")
    code = RequestCode.CONSUMER_SEND_MSG_BACK
    async with Consumer("cg", "T", cluster.nameserver, start="earliest", retry_delay=600) as c:
        running = asyncio.create_task(c.run(lambda _: 1 / 0))
        [sent] = await until(lambda: cluster.broker.requests(code))
    await running
    assert sent.ext["delayLevel"] == "14"


def test_a_pull_is_no_larger_than_the_cache():
    assert Limits.of(3, inf).batch == 3


async def test_send_many_keeps_the_limit_of_its_producer(cluster):
    async with Producer("pg", cluster.nameserver, in_flight=1) as producer:
        await producer.send_many("T", ["x"] * 100)
    assert cluster.broker.count(RequestCode.SEND_MESSAGE_V2) == 100
