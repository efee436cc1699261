"""Followers pass a leader's requests on, once, and hold them while there is no leader."""

import asyncio
from functools import partial
from pathlib import Path
from typing import Any, cast

import pytest

from ledgermq.base.errors import ConnectionLostError, PeerError
from ledgermq.broker.gate import forward
from ledgermq.broker.gate.forward import Gate
from ledgermq.broker.group.node import Node
from ledgermq.broker.state.service import Event
from ledgermq.dledger.errors import DiskFullError
from ledgermq.dledger.raft.core import RaftCore
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import ONEWAY_FLAG, RemotingCommand, request
from ledgermq.remoting.forwarding import CLIENT_FIELD, HOLD_FIELD, HOP_FIELD, client_address
from tests.support import until
from tests.support.brokers import Brokers, behind_its_commits, pull_all
from tests.support.ports import reserve_port
from tests.support.requests import send_request


async def test_follower_forwards_request_with_client_address(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        body = b'{"groupName":"CG"}'
        create = request(RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, {}, body)
        for follower in await group.followers():
            assert (await group.ask(follower, create)).code == 0
            offset = await group.send("T", b"one", app=follower)
            fields = {"consumerGroup": "CG", "topic": "T", "queueId": "0"}
            update = {**fields, "commitOffset": str(offset + 1)}
            reply = await group.ask(follower, request(RequestCode.UPDATE_CONSUMER_OFFSET, update))
            assert reply.code == 0
            reply = await group.ask(follower, request(RequestCode.QUERY_CONSUMER_OFFSET, fields))
            assert reply.ext["offset"] == str(offset + 1)
            reply = await group.ask(follower, request(RequestCode.GET_MAX_OFFSET, fields))
            assert reply.ext["offset"] == str(offset + 1)
            mine = group.client.peek(follower.config.address)
            message = (await pull_all(group, "T"))[offset]
            assert mine is not None
            assert message.born_host == mine.local
            back = {"offset": str(message.physical_offset), "group": "CG", "delayLevel": "0"}
            reply = await group.ask(follower, request(RequestCode.CONSUMER_SEND_MSG_BACK, back))
            assert reply.code == 0, reply.remark
        assert len(await pull_all(group, "%RETRY%CG")) == 2


async def test_new_topics_and_groups_are_found_through_each_node(tmp_path: Path) -> None:
    """RocketMQ's proxy remembers for a while that a group has no settings."""
    async with Brokers(tmp_path, nodes=3) as group:
        followers = await group.followers()
        for number in range(10):
            name = f"new{number}"
            await group.create_topic(name)
            body = f'{{"groupName":"{name}"}}'.encode()
            create = request(RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, {}, body)
            assert (await group.ask(await group.leader(), create)).code == 0
            for code in (RequestCode.GET_TOPIC_CONFIG, RequestCode.GET_SUBSCRIPTIONGROUP_CONFIG):
                read = request(code, {"topic": name, "group": name})
                assert [(await group.ask(f, read)).code for f in followers] == [0, 0]


@pytest.mark.parametrize(
    ("field", "body"),
    [("p" * 1_000_000, b""), ("properties", b"x" * ((16 << 20) - 4096))],
    ids=["fields", "body"],
)
async def test_oversized_request_does_not_close_link_to_leader(
    tmp_path: Path, field: str, body: bytes
) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        follower = (await group.followers())[0]
        await group.send("T", app=follower)
        link = follower.gate._link()
        command = send_request("T", body)
        command.ext[field] = "v"
        reply = await group.ask(follower, command)
        assert (reply.code, "are taken" in (reply.remark or "")) == (13, True)
        assert link is not None
        assert link is follower.gate._link()


async def test_a_one_way_send_is_passed_on_without_an_answer(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        follower = (await group.followers())[0]
        await group.send("T", app=follower)  # the link is open now
        await group.client.oneway(follower.config.address, send_request("T", b"one-way"))
        leader = await group.leader()
        await until(lambda: leader.reader.max_offset("T", 0) == 2)


async def test_held_request_runs_after_election(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        leader = await group.leader()
        others = await group.followers()
        await group.crash(leader.config.dleger_self_id)
        replies = await asyncio.gather(*(group.ask(a, send_request("T")) for a in others))
        assert sorted(r.code for r in replies) == [0, 0]
        assert sorted(int(r.ext["queueOffset"]) for r in replies) == [0, 1]


async def test_held_request_is_refused_after_timeout(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        follower = (await group.followers())[0]
        for app in list(group.apps.values()):
            if app is not follower:
                await group.crash(app.config.dleger_self_id)
        await until(lambda: follower.log.core.leader is None)
        follower.gate.hold_ms = 60
        reply = await group.ask(follower, send_request("T"))
        assert reply.code == 1
        assert "name server" in (reply.remark or "")
        query = {"consumerGroup": "CG", "topic": "T", "queueId": "0"}
        reply = await group.ask(follower, request(RequestCode.QUERY_CONSUMER_OFFSET, query))
        assert reply.code == 14
        assert not follower.gate.busy


async def test_forwarded_request_is_not_forwarded_again(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        follower = (await group.followers())[0]
        command = send_request("T")
        command.ext.update({HOP_FIELD: "1", HOLD_FIELD: "30"})
        reply = await group.ask(follower, command)
        assert reply.code == 1
        assert (await group.leader()).reader.max_offset("T", 0) == 0


async def test_two_nodes_with_wrong_leader_do_not_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        a, b = await group.followers()
        others = {a.node: b.config.address, b.node: a.config.address}
        monkeypatch.setattr(Node, "leader_address", property(others.get))
        asked = 0
        forward_ = Gate._forward

        def count(self: Gate, link: Any, held: Any) -> None:
            nonlocal asked
            asked += 1
            forward_(self, link, held)

        a.gate._forward = count.__get__(a.gate)  # type: ignore[method-assign]
        b.gate._forward = count.__get__(b.gate)  # type: ignore[method-assign]
        command = send_request("T")
        command.ext[HOLD_FIELD] = "200"
        reply = await group.ask(a, command)
        assert reply.code == 1
        assert asked == 1


async def test_hold_time_includes_wait_at_follower(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        leader = await group.leader()
        follower = (await group.followers())[0]
        await group.send("T", app=follower)
        seen: list[RemotingCommand] = []
        pass_on = leader.gate._pass_on
        leader.gate._pass_on = lambda held: (  # type: ignore[method-assign]
            seen.append(held.command),
            pass_on(held),
        )[0]
        leader.node.service.on(Event.HANDS_OVER)
        command = send_request("T")
        command.ext[HOLD_FIELD] = "150"
        reply = await group.ask(follower, command)
        leader.node.service.on(Event.KEEPS)
        assert reply.code == 1
        assert 0 <= int(seen[0].ext[HOLD_FIELD]) <= 150
        assert seen[0].ext[HOP_FIELD] == "1"
        mine = group.client.peek(follower.config.address)
        assert mine is not None
        assert seen[0].ext[CLIENT_FIELD] == mine.local


async def test_the_next_leader_gets_the_sends_that_a_killed_one_has_not_answered(
    tmp_path: Path,
) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        leader = await group.leader()
        follower = (await group.followers())[0]
        await group.send("T", app=follower)
        leader.node.service.on(Event.HANDS_OVER)  # it receives the requests and does not answer
        create = request(RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, {}, b'{"groupName":"CG"}')
        asking = [
            asyncio.create_task(group.ask(follower, command))
            for command in (send_request("T", b"not answered"), create)
        ]
        await until(lambda: len(leader.gate._held) == 2)
        await group.crash(leader.config.dleger_self_id)
        sent, created = await asyncio.gather(*asking)
        assert sent.code == 0
        # Only sends can be recognised as repeats.
        assert created.code == 1
        assert "may have been carried out" in (created.remark or "")
        assert not follower.gate.busy
        assert [m.body for m in await pull_all(group, "T")] == [b"x", b"not answered"]


async def test_lone_forwarded_send_follows_a_hand_over(tmp_path: Path) -> None:
    """No later request makes the follower look for the leader again."""
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        leader = await group.leader()
        follower, successor = await group.followers()
        leader.node.service.on(Event.HANDS_OVER)
        sending = asyncio.create_task(group.ask(follower, send_request("T")))
        await until(lambda: leader.gate.holding)

        leader.log.transfer(successor.config.dleger_self_id)

        reply = await sending
        assert reply.code == 0, reply.remark
        assert len(await pull_all(group, "T")) == 1


async def test_send_that_waits_in_vain_names_a_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Brokers(tmp_path) as group:
        await group.create_topic("T")
        leader = await group.leader()
        leader.gate.hold_ms = 50
        with monkeypatch.context() as patch:
            patch.setattr(Node, "takes_appends", False)
            patch.setattr(Node, "disk_refusal", "the disk is full")
            reply = await group.ask(leader, send_request("T"))
    assert reply.remark.startswith("[NOT_LEADER]")
    assert reply.remark.endswith("; the disk is full")


async def test_a_leader_without_its_lease_does_not_tell_the_present_state(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        await group.create_topic("T")
        app = await group.leader()
        app.log.has_lease = lambda: False  # type: ignore[method-assign]
        fields = {"consumerGroup": "CG", "topic": "T", "queueId": "0", HOLD_FIELD: "50"}
        for code in (RequestCode.QUERY_CONSUMER_OFFSET, RequestCode.GET_MAX_OFFSET):
            assert (await group.ask(app, request(code, fields))).code == 14
        # The group may have added n9 meanwhile, so its removal is not complete.
        removal = request(RequestCode.CHANGE_MEMBERS, {"remove": "n9", HOLD_FIELD: "50"})
        assert (await group.ask(app, removal)).code == 14
        # Its layouts and locks may be outdated too.
        for code in (41, 77020, 77021, 77022):
            assert (await group.ask(app, request(code, {HOLD_FIELD: "1"}))).code == 14
        # A send needs none: it is answered after its commit.
        assert await group.send("T") == 0
        asking = asyncio.create_task(
            group.ask(app, request(RequestCode.GET_MAX_OFFSET, {**fields, HOLD_FIELD: "2000"}))
        )
        await until(lambda: app.gate.holding)
        app.log.has_lease = lambda: True  # type: ignore[method-assign]
        assert (await asking).ext["offset"] == "1"


async def test_an_end_that_followers_may_show_already_is_not_denied_by_the_leader(
    tmp_path: Path,
) -> None:
    async with Brokers(tmp_path) as group:
        await group.create_topic("T")
        app = await group.leader()
        with behind_its_commits(app):
            sending = asyncio.create_task(group.send("T"))
            await until(lambda: app.log.core.commit > app.node.dispatcher.applied)
            fields = {"topic": "T", "queueId": "0"}
            asking = asyncio.create_task(
                group.ask(app, request(RequestCode.GET_MAX_OFFSET, fields))
            )
            await until(lambda: app.gate.holding or asking.done())
        assert (await asking).ext["offset"] == "1"
        assert await sending == 0


@pytest.mark.parametrize(
    ("bound", "value", "properties"),
    [
        pytest.param("_MAX_HELD", 3, "", id="count"),
        pytest.param("_MAX_HELD_BYTES", 30_000, "p\x01" + 10_000 * "x", id="bytes, with fields"),
    ],
)
async def test_bounds_of_held_requests(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, bound: str, value: int, properties: str
) -> None:
    monkeypatch.setattr(forward, bound, value)
    command = partial(send_request, "T", properties=properties)
    async with Brokers(tmp_path) as group:
        await group.create_topic("T")
        app = await group.leader()
        app.node.service.on(Event.HANDS_OVER)
        asking = [asyncio.create_task(group.ask(app, command())) for _ in range(8)]
        await until(lambda: sum(t.done() for t in asking) == 5)
        assert {t.result().code for t in asking if t.done()} == {2}
        app.node.service.on(Event.KEEPS)
        assert sorted(t.result().code for t in [*asking] if t.done()) == [2] * 5
        replies = await asyncio.gather(*asking)
        assert sorted(r.code for r in replies) == [0] * 3 + [2] * 5
        assert app.gate._held_bytes == 0


async def test_bounds_of_requests_under_way(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        leader = await group.leader()
        follower = (await group.followers())[0]
        await group.send("T", app=follower)
        leader.node.service.on(Event.HANDS_OVER)
        monkeypatch.setattr(forward, "_MAX_HELD", 3)
        asking = [asyncio.create_task(group.ask(follower, send_request("T"))) for _ in range(8)]
        await until(lambda: sum(t.done() for t in asking) == 5)
        monkeypatch.undo()
        leader.node.service.on(Event.KEEPS)
        leader.gate.release()
        assert sorted(r.code for r in await asyncio.gather(*asking)) == [0] * 3 + [2] * 5
        assert not follower.gate.busy


async def test_an_unreachable_leader_is_not_dialled_in_a_busy_loop(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Brokers(tmp_path) as group:
        app = await group.leader()
        dead = f"127.0.0.1:{reserve_port()}"
        monkeypatch.setattr(Node, "leader_address", property(lambda _: dead))
        app.node.service.on(Event.HANDS_OVER)
        dialled = 0
        connect = app.gate._client.connect

        async def count(address: str, timeout_ms: int = 0) -> Any:
            nonlocal dialled
            dialled += 1
            return await connect(address)

        app.gate._client.connect = count  # type: ignore[method-assign]
        command = send_request("T")
        command.ext[HOLD_FIELD] = "400"
        assert (await group.ask(app, command)).code == 1
        assert 1 <= dialled <= 40  # at most once a sweep
        assert caplog.text.count("cannot forward") == 1


async def test_a_leader_that_cannot_be_dialled_does_not_delay_the_next_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        follower = (await group.followers())[0]
        gate = follower.gate
        connect = gate._client.connect
        hanging = asyncio.Event()

        async def slow(address: str, timeout_ms: int = 0) -> Any:
            if address == "192.0.2.1:1":
                hanging.set()
                await asyncio.Event().wait()
            return await connect(address)

        gate._client.connect = slow  # type: ignore[method-assign]
        real, shown = Node.leader_address, "192.0.2.1:1"
        monkeypatch.setattr(
            Node,
            "leader_address",
            property(lambda n: shown if n is follower.node else real.__get__(n)),
        )
        asking = asyncio.create_task(group.ask(follower, send_request("T")))
        await hanging.wait()
        monkeypatch.undo()
        assert (await asking).code == 0


@pytest.mark.parametrize("flag", [0, ONEWAY_FLAG], ids=["with an answer", "one-way"])
async def test_a_held_request_outlives_its_connection(tmp_path: Path, flag: int) -> None:
    async with Brokers(tmp_path) as group:
        await group.create_topic("T")
        app = await group.leader()
        app.node.service.on(Event.HANDS_OVER)
        client = RemotingClient()
        command = send_request("T", b"taken")
        command.flag = flag
        (await client.connect(app.config.address)).send(command)
        await until(lambda: app.gate.holding)
        await client.close()
        await until(lambda: all(h.connection.closed for h in app.gate._held))
        app.node.service.on(Event.KEEPS)
        app.gate.release()
        assert [m.body for m in await pull_all(group, "T")] == [b"taken"]


@pytest.mark.parametrize(
    ("language", "version", "repeated", "code"),
    [
        ("JAVA", 475, False, None),
        ("JAVA", 476, False, ResponseCode.GO_AWAY),
        ("PYTHON", 409, False, ResponseCode.GO_AWAY),
        pytest.param("PYTHON", 409, True, None, id="an earlier leader may have stored it"),
    ],
)
async def test_stopping_node_makes_clients_send_elsewhere(
    tmp_path: Path, language: str, version: int, repeated: bool, code: int | None
) -> None:
    """After any other refusal, Java clients do not repeat an asynchronous send."""
    async with Brokers(tmp_path) as group:
        await group.create_topic("T")
        app = await group.leader()
        app.node.service.on(Event.HANDS_OVER)
        client = RemotingClient()
        command = send_request("T", b"x")
        command.language, command.version = language, version
        held = asyncio.create_task(client.request(app.config.address, command, 60_000))
        await until(lambda: app.gate.holding)
        app.gate._keep([one._replace(repeated=repeated) for one in app.gate._held])
        await group.stop()
        if code is None:
            with pytest.raises(ConnectionLostError):
                await held
        else:
            assert (await held).code == code
        await client.close()


async def test_stopping_node_refuses_forwarded_sends(tmp_path: Path) -> None:
    """Their node repeats them at the next leader."""
    async with Brokers(tmp_path) as group:
        await group.create_topic("T")
        app = await group.leader()
        app.gate.refuse()
        forwarded = send_request("T")
        forwarded.ext[HOP_FIELD] = "1"
        assert (await group.ask(app, forwarded)).code == 14


def test_client_address_of_forwarded_and_direct_request() -> None:
    class Fake:
        remote = "10.0.0.1:5"

    fake: Any = Fake()
    assert client_address(fake, request(1)) == "10.0.0.1:5"
    assert client_address(fake, request(1, {CLIENT_FIELD: "10.0.0.2:6"})) == "10.0.0.2:6"
    assert ONEWAY_FLAG == 2


def test_invalid_hold_time_falls_back_to_default() -> None:
    gate = Gate(cast(Any, None), 2000)
    for text, wanted in (("-5", 2000), ("x", 2000), ("99999999", 2000), ("7", 7), ("", 2000)):
        assert gate._hold_ms(request(10, {HOLD_FIELD: text})) == wanted


async def test_a_deletion_that_a_full_disk_refuses_forgets_no_offset(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Brokers(tmp_path, offset_flush_interval_ms=60_000) as group:
        leader = await group.leader()
        await group.create_topic("T")
        leader.node.commit_offset("CG", "T", 0, 7)
        ledger = leader.log.ledger

        def full() -> int:
            ledger.drop_staged()
            raise DiskFullError("data: no room")

        with monkeypatch.context() as patch:
            patch.setattr(ledger, "write_staged", full)
            with pytest.raises(PeerError, match="no room"):
                await leader.node.delete_group("CG", clean_offsets=True)
        assert leader.node.query_offset("CG", "T", 0) == 7


async def test_nothing_is_appended_while_leadership_is_handed_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An append after the order to take over would make the target's log too short to win."""
    async with Brokers(tmp_path, nodes=1) as group:
        await group.create_topic("T")
        leader = await group.leader()
        await group.send("T")
        end = leader.log.ledger.end_index
        monkeypatch.setattr(RaftCore, "transferring", True)
        waiting = asyncio.ensure_future(group.send("T"))
        leader.node.commit_offset("CG", "T", 0, 1)
        leader.node.flush_offsets()
        await until(lambda: leader.gate.busy, what="the send to be held")
        assert leader.log.ledger.end_index == end
        with pytest.raises(PeerError, match="NOT_LEADER"):
            await leader.node.delete_group("CG", clean_offsets=True)
        assert leader.node.query_offset("CG", "T", 0) == 1  # a refused deletion forgets nothing
        monkeypatch.undo()
        leader.replica._on_transfer_ended("")
        assert await waiting == 1
        await until(lambda: leader.metadata.offset("CG", "T", 0) == 1, what="the offset")
