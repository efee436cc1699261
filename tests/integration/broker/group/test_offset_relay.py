"""Forwards the consumer offsets of pulls to a leader that may be dead or hanging."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from ledgermq.base.errors import LedgerMQError, RequestTimeoutError
from ledgermq.broker.gate import forward, offset_relay
from ledgermq.broker.gate.offset_relay import OffsetRelay
from ledgermq.broker.state.service import Event
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import OnReply
from ledgermq.remoting.forwarding import HOP_FIELD
from tests.support import until
from tests.support.brokers import Brokers
from tests.support.requests import pull_request, send_request

COMMIT, SUBSCRIPTION = 1, 4
TIMEOUT = RequestTimeoutError("leader:1", 15, 3000)


class Link:
    """A leader whose answers the test triggers."""

    def __init__(self) -> None:
        self.open = True
        self.asked: list[tuple[RemotingCommand, OnReply]] = []

    def call(self, command: RemotingCommand, _timeout_ms: int, on_reply: OnReply) -> None:
        self.asked.append((command, on_reply))

    def offsets(self) -> list[tuple[str, int]]:
        return [(c.ext["topic"], int(c.ext["commitOffset"])) for c, _ in self.asked]

    def answer(self, outcome: Any = 0) -> None:
        asked, self.asked = self.asked, []
        for _, on_reply in asked:
            on_reply(response(outcome) if isinstance(outcome, int) else outcome)


class Bench:
    def __init__(self) -> None:
        self.link = Link()
        self.leads = False
        self.applied: list[tuple[str, str, int, int]] = []
        self.relay = OffsetRelay(
            lambda: self.link if self.link.open else None,  # type: ignore[arg-type,return-value]
            may_apply=lambda: self.leads,
            apply=lambda *moved: self.applied.append(moved),
            mark=lambda command: command.ext.update({HOP_FIELD: "1"}),
        )


@pytest.fixture
async def bench() -> Any:
    made = Bench()
    yield made
    made.relay.close()


async def test_offset_is_forwarded_once(bench: Bench) -> None:
    bench.relay.put("CG", "T", 0, 7)
    assert bench.link.offsets() == [("T", 7)]
    assert bench.link.asked[0][0].ext[HOP_FIELD] == "1"
    assert bench.relay.busy
    bench.link.answer()
    assert not bench.relay.busy


async def test_without_a_leader_the_newest_of_each_queue_waits(bench: Bench) -> None:
    bench.link.open = False
    for offset in range(5):
        bench.relay.put("CG", "T", 0, offset)
        bench.relay.put("CG", "U", 0, offset)
    bench.link.open = True
    bench.relay.flush()
    assert bench.link.offsets() == [("T", 4), ("U", 4)]


async def test_more_than_the_bound_drops_the_oldest_and_counts(
    bench: Bench, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(offset_relay, "MAX_WAITING", 3)
    bench.link.open = False
    for i in range(10):
        bench.relay.put("CG", f"T{i}", 0, i)
    assert bench.relay.dropped == 7
    assert caplog.text.count("no leader takes consumer offsets") == 1
    bench.link.open = True
    bench.relay.flush()
    assert bench.link.offsets() == [("T7", 7), ("T8", 8), ("T9", 9)]


async def test_waiting_offsets_are_not_looked_at_for_each_new_one(bench: Bench) -> None:
    """While a group elects a leader, the consumers of thousands of queues commit."""
    bench.link.open = False
    asked = 0

    def link() -> None:
        nonlocal asked
        asked += 1

    bench.relay._link = link
    for i in range(1000):
        bench.relay.put("CG", f"T{i}", 0, i)
    assert asked == 1


async def test_offsets_in_flight_are_bounded(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(offset_relay, "MAX_UNDER_WAY", 2)
    for i in range(5):
        bench.relay.put("CG", f"T{i}", 0, i)
    assert len(bench.link.asked) == 2
    bench.link.answer()
    await until(lambda: len(bench.link.asked) == 2, what="the next two")


@pytest.mark.parametrize("outcome", [14, 2, TIMEOUT, LedgerMQError("lost")])
async def test_refused_offset_is_retried(bench: Bench, outcome: Any) -> None:
    bench.relay.put("CG", "T", 0, 7)
    bench.link.answer(outcome)
    await until(lambda: bench.link.asked, what="the repetition")
    assert bench.link.offsets() == [("T", 7)]


async def test_a_refusal_is_final(bench: Bench) -> None:
    bench.relay.put("CG", "T", 0, 7)
    bench.link.answer(17)
    assert not bench.relay.busy


async def test_lost_offset_is_not_retried_after_newer_one(bench: Bench) -> None:
    bench.relay.put("CG", "T", 0, 7)
    bench.relay.put("CG", "T", 0, 8)
    (_, lost), (_, taken) = bench.link.asked
    bench.link.asked.clear()
    taken(response(0))
    lost(TIMEOUT)
    assert not bench.relay.busy


async def test_old_offset_is_dropped(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(offset_relay, "HOLD_MS", 50)
    bench.link.open = False
    bench.relay.put("CG", "T", 0, 7)
    await until(lambda: not bench.relay.busy, what="the end of its time")
    assert bench.relay.dropped == 1


async def test_new_leader_stores_waiting_offsets_itself(bench: Bench) -> None:
    bench.link.open = False
    bench.relay.put("CG", "T", 3, 7)
    bench.leads = True
    bench.relay.flush()
    assert bench.applied == [("CG", "T", 3, 7)]
    assert not bench.relay.busy


# --- in a group -------------------------------------------------------------------------------


def commit(offset: int) -> RemotingCommand:
    return pull_request("T", 0, sys_flag=COMMIT | SUBSCRIPTION, commit_offset=offset)


async def test_an_offset_that_comes_while_leadership_is_handed_over(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        await asyncio.gather(*(group.send("T") for _ in range(5)))
        leader = await group.leader()
        await group.followers()
        leader.node.service.on(Event.HANDS_OVER)  # as `_hand_over` does
        leader.node.flush_offsets()
        await group.ask(leader, commit(5))
        leader.log.transfer()
        fresh = await group.leader(other_than=leader)
        await until(lambda: fresh.metadata.offset("CG", "T", 0) == 5, what="the offset")
        await until(lambda: not leader.gate.busy, what="its confirmation")


async def test_a_hand_over_that_fails_keeps_the_offset_here(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        await group.create_topic("T")
        await asyncio.gather(*(group.send("T") for _ in range(5)))
        leader = await group.leader()
        leader.node.service.on(Event.HANDS_OVER)
        await group.ask(leader, commit(5))
        assert leader.gate.holding
        leader.replica._on_transfer_ended("")
        await until(lambda: leader.metadata.offset("CG", "T", 0) == 5, what="the offset")


async def test_a_leader_without_a_successor_keeps_the_offset(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        await group.create_topic("T")
        await asyncio.gather(*(group.send("T") for _ in range(5)))
        leader = await group.leader()
        leader.node.service.on(Event.HANDS_OVER)
        await group.ask(leader, commit(5))
        leader.gate.keep_offsets()
        leader.node.flush_offsets()
        await until(lambda: leader.metadata.offset("CG", "T", 0) == 5, what="the offset")


@pytest.mark.thorough
async def test_a_stop_loses_no_offset_of_an_answered_pull(tmp_path: Path) -> None:
    """A SIGTERM loses nothing."""
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        await asyncio.gather(*(group.send("T") for _ in range(2000)))
        leader = await group.leader()
        await group.followers()
        answered = 0

        async def consume() -> None:
            nonlocal answered
            while True:
                await group.ask(leader, commit(answered + 1))
                answered += 1
                await asyncio.sleep(answered * 1e-5)  # so that it never passes the queue's end

        consumer = asyncio.create_task(consume())
        await until(lambda: answered > 50, what="a consumer at work")
        await group.stop(leader.config.dleger_self_id)
        with pytest.raises(LedgerMQError):
            await consumer
        fresh = await group.leader(other_than=leader)
        await until(lambda: fresh.node.query_offset("CG", "T", 0) is not None)
        # The one under way when the connection closed was not answered; it may be there, too.
        assert fresh.node.query_offset("CG", "T", 0) in (answered, answered + 1)


async def test_a_leader_that_does_not_read_costs_a_bounded_amount(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One-ways and offsets on a half-open link; after a while it is cut off."""
    monkeypatch.setattr(forward, "_MAX_BACKLOG_BYTES", 1 << 20)
    monkeypatch.setattr(offset_relay, "_ANSWER_MS", 600_000)
    monkeypatch.setattr(offset_relay, "HOLD_MS", 600_000)
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        follower = (await group.followers())[0]
        await asyncio.gather(*(group.send("T") for _ in range(19)))  # what the consumer has read
        await group.send("T", app=follower)  # the link is open now
        link = follower.gate._link()
        assert link is not None
        transport = link._transport
        assert transport is not None
        monkeypatch.setattr(transport, "write", lambda data: None)  # nothing leaves
        monkeypatch.setattr(transport, "get_write_buffer_size", lambda: 2 << 20)
        sender = RemotingClient()
        for i in range(20):
            await sender.oneway(follower.config.address, send_request("T", b"x" * 1000))
            await group.ask(follower, commit(i))
        assert link.backlog_bytes == 2 << 20
        assert follower.gate._offsets.busy
        assert (await group.ask(follower, send_request("T"))).code == 2
        monkeypatch.setattr(forward, "_SILENCE_MS", 0)
        await until(lambda: link.closed, what="the link to be cut off")
        await until(lambda: follower.gate._link() is not None, what="a new link")
        leader = await group.leader()
        await until(lambda: leader.reader.max_offset("T", 0) == 40, what="the one-way sends")
        await sender.close()
        assert await group.send("T", app=follower) == 40
        await until(lambda: not follower.gate.busy, what="the offset to arrive")
        assert leader.node.query_offset("CG", "T", 0) == 19
