"""The batched path of pulls responds as the handler does, and bypasses it for usual pulls."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from ledgermq.broker.requests.pull import batcher as pull_batcher
from ledgermq.dledger.disk import OsDisk, gather_cached
from ledgermq.remoting import frame
from ledgermq.remoting.command import ONEWAY_FLAG, RemotingCommand, request
from ledgermq.remoting.message import decode_records
from tests.support import until
from tests.support.brokers import Brokers
from tests.support.requests import pull_request, send_request

from .batched.clients import Served
from .batched.frames import plain

WAIT = 2 | 4


@pytest.fixture
async def group(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Brokers]:
    """A group whose topic T has 70 messages in queue 0; the consumer group CG exists."""
    # A tmpfs does not report what is in memory, so threads would read.
    monkeypatch.setattr(OsDisk, "pread_cached", staticmethod(OsDisk.pread))
    monkeypatch.setattr(OsDisk, "gather_cached", gather_cached)
    async with Brokers(tmp_path) as brokers:
        await brokers.create_topic("T", 2)
        app = await brokers.leader()
        sends = [send_request("T", b"m%d" % n, properties="TAGS\x01A\x02") for n in range(70)]
        await asyncio.gather(*(brokers.ask(app, send) for send in sends))
        await brokers.ask(app, pull_request("T", 0))
        yield brokers


def pulls() -> list[RemotingCommand]:
    cases: list[tuple[str, int, dict[str, Any]]] = [
        *(("T", offset, {}) for offset in (-1, 0, 69, 70, 71)),
        *(("T", 0, {"max_msg_nums": count}) for count in (-1, 0, 1, 64, 65, 1000)),
        *(("T", 0, {"queue_id": queue_id}) for queue_id in (-1, 1, 2)),
        *(("T", 0, {"subscription": tag}) for tag in ("A", "B")),
        ("T", 0, {"subscription": "a > 1", "expression_type": "SQL92"}),
        ("T", 0, {"sys_flag": 0}),
        ("T", 70, {"sys_flag": WAIT, "suspend_timeout_millis": 1}),
        ("Unknown", 0, {}),
    ]
    return [pull_request(topic, offset, **more) for topic, offset, more in cases]


async def test_responses_are_those_of_the_handler(group: Brokers) -> None:
    app, outcomes = await group.leader(), []
    for body in (b"", b"the handler gets every pull with a body"):
        commands = pulls()
        for command in commands:
            command.body = body
        replies = await asyncio.gather(*(group.ask(app, command) for command in commands))
        outcomes.append([(r.code, r.remark, r.ext, r.body) for r in replies])
    assert outcomes[0] == outcomes[1]
    assert {code for code, *_ in outcomes[0]} == {0, 17, 19, 20, 21, 24, 29}


async def test_pulls_of_one_read_are_woken_together_and_each_gets_its_own_messages(
    group: Brokers, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = await group.leader()
    await group.create_topic("T", 4)
    monkeypatch.delattr(pull_batcher, "Pull")
    consumer, producer = Served(app).client(), Served(app).client()
    requests = [
        pull_request("T", offset, queue_id=queue_id, sys_flag=WAIT | 1, commit_offset=offset)
        for queue_id, offset in ((3, 0), (0, 68), (1, 0), (2, 0))
    ]
    assert consumer.offer(*(frame.encode(command)[4:] for command in requests)) == 4
    assert app.node.query_offset("CG", "T", 0) == 68
    found = app.stats.found.total
    producer.offer(*(plain(b"%d" % n, e=str(queue), i="") for n, queue in enumerate((1, 3, 1))))
    replies = {reply.opaque: reply for reply in await consumer.responses(3)}
    assert [
        ([m.body for m in decode_records(reply.body)], reply.ext["nextBeginOffset"])
        for reply in (replies[command.opaque] for command in requests[:3])
    ] == [([b"1"], "1"), ([b"m68", b"m69"], "70"), ([b"0", b"2"], "2")]
    assert (app.requests.polling.count("T", 2), app.stats.found.total) == (1, found + 2)
    consumer.connection_lost(None)


async def test_usual_pulls_are_served_held_and_counted_without_the_handler(
    group: Brokers, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = await group.leader()
    monkeypatch.delattr(pull_batcher, "Pull")
    monkeypatch.setattr("ledgermq.broker.requests.pull.pulls.Pull", None)
    got = app.requests.stats.got.total
    found = await group.ask(app, pull_request("T", 60, sys_flag=WAIT | 1, commit_offset=59))
    assert [m.queue_offset for m in decode_records(found.body)] == list(range(60, 70))
    assert app.node.query_offset("CG", "T", 0) == 59

    held = asyncio.create_task(group.ask(app, pull_request("T", 70, sys_flag=WAIT)))
    await until(lambda: app.requests.polling.count("T", 0) == 1, what="a held pull")
    await group.ask(app, send_request("T", b"new"))
    assert [m.body for m in decode_records((await held).body)] == [b"new"]
    assert app.requests.stats.got.total == got + 11


async def test_expired_pulls_get_the_response_of_the_handler_without_it(group, monkeypatch):
    app, outcomes = await group.leader(), []
    for body in (b"the handler gets every pull with a body", b""):
        commands = [
            pull_request("T", offset, queue_id=queue_id, sys_flag=WAIT, suspend_timeout_millis=1)
            for queue_id, offset in ((0, 70), (1, 0))
        ]
        for command in commands:
            command.body = body
        replies = await asyncio.gather(*(group.ask(app, command) for command in commands))
        outcomes.append([(r.code, r.remark, r.ext, r.body) for r in replies])
        monkeypatch.setattr(pull_batcher, "Pull", None)
    assert outcomes[0] == outcomes[1]
    assert app.stats.missed.total == 4


async def test_one_way_offsets_are_stored_without_the_handler(group):
    app = await group.leader()
    consumer = Served(app).client()

    def offer(*offsets):
        fields = {"consumerGroup": "CG", "topic": "T"}
        commands = [
            request(15, fields | {"queueId": str(queue_id), "commitOffset": str(offset)})
            for queue_id, offset in offsets
        ]
        for command in commands:
            command.flag = ONEWAY_FLAG
        return consumer.offer(*(frame.encode(command)[4:] for command in commands))

    assert offer((0, 68), (1, -1), (2, 0), (0, 69)) == 2, "the handler rejects an unknown queue"
    assert [app.node.query_offset("CG", "T", queue_id) for queue_id in (0, 1)] == [68, None]
    await until(lambda: app.metadata.offset("CG", "T", 0) == 68)
    assert offer((0, 68)) == 1
    assert not list(app.node._offsets), "an offset that has not moved is not written again"
    consumer.connection_lost(None)
