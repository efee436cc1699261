"""What counts as a failed delivery: each kind of lease against each way in which it ends."""

from pathlib import Path

import pytest

from ledgermq.client.consumer.pop.pop_handle import decode_popped
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.message import MessageExt, PropertyName
from ledgermq.remoting.message.properties import expiries_of
from tests.support import until
from tests.support.brokers import pull_all
from tests.support.pops import BY_KEY, Keys, started

PUSH = {"lmqRenewable": "true"}
# The attributes of the consumer group, and the fields of its pops.
KINDS = {
    "push": ("", PUSH),
    "run": ("", PUSH | {"lmqMaxRetries": 16}),
    "queue": ("", PUSH | {"order": "true"}),
    "key": (BY_KEY, PUSH | {"lmqMaxRetries": 16}),
}
# The last request about a message, after which its lease expires at once.
FAILURE = {"lmqError": "KeyError:\x01 7"}
RETURN = {"suspend": "true"}
CRASH = RETURN | {"lmqRenewal": "true"}
SHUTDOWN = CRASH | {"lmqLast": "true"}


async def deliver(keys: Keys, pop: dict, end: dict | None) -> tuple[int, int]:
    """Pop a1 and end its lease, without a request if `end` is None; return its earlier counts."""
    reply = await keys.pop("a1", **pop, invisibleTime=1 if end is None else 60_000)
    if end is not None:
        await keys.ack(reply, "a1", invisibleTime=0, **end)
    ((message, _),) = decode_popped(reply, "b", "T", is_ordered="orderCountInfo" in reply.ext)
    return message.reconsume_times, expiries_of(message.properties)


async def dead_letter(keys: Keys) -> MessageExt:
    leader = await keys.group.leader()
    await until(lambda: leader.requests.reader.max_offset("%DLQ%CG", 0))
    (letter,) = await pull_all(keys.group, "%DLQ%CG")
    return letter


@pytest.mark.parametrize("kind", KINDS)
async def test_counts_after_each_end_of_a_lease(tmp_path: Path, kind: str) -> None:
    attributes, pop = KINDS[kind]
    fourth = int(kind in {"run", "key"})
    table = [
        (RETURN, (0, 0)),
        (SHUTDOWN, (0, 0)),
        (CRASH, (0, 1)),
        (None, (0, 2)),
        (RETURN, (0, 2)),
        (SHUTDOWN, (0, 2)),
        (CRASH, (0, 3)),
        (CRASH, (fourth, 4)),
        (RETURN, (fourth, 4)),
        (FAILURE, (fourth + 1, 0)),
        (CRASH, (fourth + 1, 1)),
    ]
    async with started(tmp_path, attributes) as keys:
        await keys.send("a1")
        counts = [await deliver(keys, pop, end) for end, _ in [*table, table[0]]]
        assert counts[1:] == [after for _, after in table]
        timed = pop | {"lmqRenewable": "false"}
        await deliver(keys, timed, None)
        assert await deliver(keys, timed, RETURN) == (fourth + 2, 0)


async def test_grpc_crashes_use_up_a_keys_retries_only_in_a_row(tmp_path: Path) -> None:
    async with started(tmp_path) as keys:
        await keys.send("a1")
        for end in (CRASH, RETURN) * 5:
            await deliver(keys, PUSH, end)
        counts = [await deliver(keys, PUSH, CRASH) for _ in range(5)]
        assert counts == [(0, 0), (0, 1), (0, 2), (0, 3), (1, 4)]


@pytest.mark.thorough
@pytest.mark.parametrize("kind", KINDS)
async def test_state_and_counts_survive_a_failover(tmp_path: Path, kind: str) -> None:
    attributes, pop = KINDS[kind]
    async with started(tmp_path, attributes, nodes=3) as keys:
        await keys.send("a1")
        for end in (FAILURE, CRASH):
            await deliver(keys, pop, end)
        held = await keys.pop("a1", **pop)
        await keys.fail_over()
        await keys.ack(held, "a1", invisibleTime=0, **CRASH)
        assert await deliver(keys, pop, RETURN) == (1, 2)


@pytest.mark.parametrize(
    ("of_group", "own", "retries"), [(16, 20, 20), (16, 1, 1), (2, 20, 2), (18, 20, 18), (30, 1, 1)]
)
async def test_the_limit_of_retries(tmp_path: Path, of_group: int, own: int, retries: int) -> None:
    settings = SubscriptionGroupConfig(group_name="CG", retry_max_times=of_group)
    async with started(tmp_path, "") as keys:
        code = RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP
        await keys.ask(request(code, body=settings.encode()))
        await keys.send("a1")
        for _ in range(retries + 1):
            await deliver(keys, PUSH | {"lmqMaxRetries": own}, FAILURE)
        assert (await dead_letter(keys)).properties[PropertyName.DLQ_ERROR] == "KeyError: 7"


async def test_crashes_make_a_dead_letter_only_with_the_consumers_limit(tmp_path: Path) -> None:
    async with started(tmp_path, "") as keys:
        await keys.send("a1", **{PropertyName.EXPIRIES: "50"})  # as if it were forwarded
        for _ in range(25):
            await deliver(keys, PUSH, CRASH)
        assert await deliver(keys, PUSH | {"lmqMaxRetries": 0}, CRASH) == (0, 25)
        properties = (await dead_letter(keys)).properties
        assert "lost its lease 26 times" in properties[PropertyName.DLQ_ERROR]
        assert not expiries_of(properties)
