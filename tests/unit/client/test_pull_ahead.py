"""The next pull is sent before the messages of the last reply are decoded."""

import pytest

from ledgermq.client.consumer import pulls
from ledgermq.client.consumer.push_consumer import Consumer
from ledgermq.client.errors import BackgroundFailure
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.connection import Connection
from tests.support import until

PULL = RequestCode.PULL_MESSAGE


@pytest.fixture
def steps(monkeypatch):
    """The steps of the consumer of queue T:0, in order: ("ask", offset), ("read", count)."""
    seen: list[tuple[str, int]] = []
    call, decode = Connection.call, pulls.decode_records

    def asked(connection, command, *rest):
        call(connection, command, *rest)
        if command.code == PULL and command.ext["topic"] == "T":
            seen.append(("ask", int(command.ext["queueOffset"])))

    def read(records):
        found = decode(records)
        if found:
            seen.append(("read", len(found)))
        return found

    monkeypatch.setattr(Connection, "call", asked)
    monkeypatch.setattr(pulls, "decode_records", read)
    return seen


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


def assignment(c):
    (only,) = (a for a in c._member.assignments.values() if a.queue.topic == "T")
    return only


async def bodies(c, count):
    messages = aiter(c)
    return [(await anext(messages)).body for _ in range(count)]


async def test_sends_the_next_pull_before_decoding_the_reply(full, steps):
    async with consumer(full) as c:
        assert await bodies(c, 70) == [b"%d" % i for i in range(70)]
        await until(lambda: ("ask", 70) in steps)
    assert steps == [
        ("ask", 0),
        ("ask", 32),
        ("read", 32),
        ("ask", 64),
        ("read", 32),
        ("read", 6),  # few messages are decoded before the next pull
        ("ask", 70),
    ]


async def test_does_not_commit_undecoded_messages(full, steps):
    async with consumer(full) as c:
        await bodies(c, 70)
    sent = [p.ext for p in full.broker.requests(PULL) if p.ext["topic"] == "T"]
    assert [(p["queueOffset"], p["commitOffset"]) for p in sent[:2]] == [("0", "0"), ("32", "0")]


async def test_undecoded_messages_count_towards_the_limits(full, steps):
    async with consumer(full, max_cached_messages=32) as c:
        await until(lambda: len(c._member.ready.messages) == 32)
        assert steps == [("ask", 0), ("read", 32)]
        assert await bodies(c, 70) == [b"%d" % i for i in range(70)]


async def test_does_not_deliver_a_reply_of_a_revoked_queue(full, steps, monkeypatch):
    asked = Connection.call

    def lose(connection, command, *rest):
        asked(connection, command, *rest)
        if command.code == PULL and command.ext["queueOffset"] == "32":
            assignment(c).revoke()

    monkeypatch.setattr(Connection, "call", lose)
    async with consumer(full) as c:
        await until(lambda: ("ask", 32) in steps)
        lost = assignment(c)
        await until(lambda: lost._undecoded is None)
        assert not c._member.ready.messages
        assert lost.process_queue.committable == 0
    assert steps == [("ask", 0), ("ask", 32)]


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
