"""A consumer's series of pulls from one queue."""

import pytest

from ledgermq import Consumer, PullConsumer
from ledgermq.client.errors import BackgroundFailure
from ledgermq.remoting.codes import RequestCode
from tests.support import until

PULL = RequestCode.PULL_MESSAGE


@pytest.fixture
def full(cluster):
    """A cluster with 70 messages in the one queue of topic T."""
    cluster.topics["T"] = 1
    for i in range(70):
        cluster.put("T", 0, b"%d" % i)
    return cluster


def consumer(cluster, **kwargs):
    kwargs.setdefault("max_cached_messages", 128)  # pulls of 32 messages
    return Consumer("cg", "T", cluster.nameserver, start="earliest", **kwargs)


async def bodies(c, count):
    messages = aiter(c)
    return [(await anext(messages)).body for _ in range(count)]


def pulls(cluster):
    return [p.ext for p in cluster.broker.requests(PULL) if p.ext["topic"] == "T"]


async def test_does_not_commit_prefetched_messages(full):
    async with consumer(full):
        await until(lambda: len(pulls(full)) >= 4)
    sent = [(p["queueOffset"], p["commitOffset"]) for p in pulls(full)[:4]]
    assert sent == [("0", "0"), ("32", "0"), ("64", "0"), ("70", "0")]


@pytest.mark.parametrize("tag", ["%d", "?", '"opaque":0', 'a"?"b'])
async def test_the_text_of_a_subscription_is_sent_unchanged(full, tag):
    async with Consumer("cg", {"T": tag}, full.nameserver):
        await until(lambda: pulls(full))
    assert pulls(full)[0]["subscription"] == tag


async def test_ignores_the_response_to_a_pull_from_before_a_seek(full):
    async with PullConsumer("cg", "T", full.nameserver, start="latest") as c:
        assert not await c.poll(timeout=0)
        await until(lambda: pulls(full))
        await c.seek(*c.assigned(), 69)
        full.put("T", 0, b"70")
        found = []
        while len(found) < 2:
            found += await c.poll()
        assert [m.body for m in found] == [b"69", b"70"]
        assert not await c.poll(timeout=0.05)


@pytest.mark.traceback("RecordError")
async def test_undecodable_message_stops_the_queue(full):
    usual = full.broker._handlers[PULL]

    async def damage(connection, command):
        reply = await usual(connection, command)
        if command.ext["queueOffset"] == "32":
            reply.body = reply.body[:-1]
        return reply

    full.broker.hooks[PULL] = damage
    async with consumer(full) as c:
        with pytest.raises(BackgroundFailure, match="cannot be decoded"):
            await bodies(c, 70)
    assert full.group.offsets["cg", "T", 0] <= 32
