"""Producers keep running while a tool changes a lite topic's queues, one request per group."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace

from ledgermq import Admin, BrokerRefused, NoLeader, Producer, TopicNotFound
from ledgermq.base.clock import wall_ms
from ledgermq.base.errors import PeerError
from ledgermq.broker.layout import store, topic_keeper
from ledgermq.broker.requests.admin import lite_queues
from ledgermq.broker.state import layouts
from ledgermq.client.admin.topics import put_topic
from ledgermq.client.errors import AdminError
from ledgermq.client.result import MessageQueue
from ledgermq.remoting.bodies.layout import LayoutChange, Phase
from ledgermq.remoting.bodies.registration import RESTORING, TopicConfig, retired_topic
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.integration.admin.conftest import Result, mqadmin
from tests.integration.proxy import test_lite as grpc
from tests.support import free_ports, until
from tests.support.brokers import CLUSTER, GROUP, Brokers
from tests.support.pops import Keys
from tests.support.requests import group_request, send_request, topic_request

from .test_lite_topics import Chat, opened, takes
from .test_names_converge import EXCLUSIVE, routed, second_group

pytestmark = pytest.mark.thorough
LITE = "+message.type=LITE"


@asynccontextmanager
async def running(folder: Path, **more) -> AsyncIterator[tuple[Chat, Keys, Producer]]:
    """Yield two groups whose messages are finished, and a producer that has the route."""
    async with (
        opened(folder, EXCLUSIVE) as chat,
        second_group(chat, "Z", **more) as other,
        Producer("old", chat.where) as old,
    ):
        await queues_of(old)
        await finish(chat)
        yield chat, other, old


async def queues_of(producer: Producer) -> list[MessageQueue]:
    return [(await producer.send("T", "x", key=f"session-{n}")).queue for n in range(40)]


async def finish(chat: Chat, group: str = "CG") -> None:
    skipped = await mqadmin("skipAccumulatedMessage", "-n", chat.where, "-t", "T", "-g", group)
    assert skipped.code == 0, skipped.err


def address_of(chat: Chat, name: str) -> str:
    groups = chat.group.name_servers[0].server.table.route(CLUSTER).broker_datas
    return next(one.leader for one in groups if one.broker_name == name)


async def close_second(chat: Chat) -> Result:
    options = ("-n", chat.where, "-b", address_of(chat, "Z"), "-t", "T", "-p", "4")
    return await mqadmin("updateTopicPerm", *options)


async def uses_the_route(producer: Producer, count: int) -> None:
    """The producer places each name as it does with a fresh route, which has so many queues."""
    used = await queues_of(producer)
    await producer._instance._refresh_routes({"T": False})
    assert used == await queues_of(producer)
    assert len(set(used)) == count


@pytest.mark.parametrize(("queues", "perm", "total"), [(3, 6, 5), (1, 6, 3), (2, 4, 2)])
async def test_a_change_at_one_group_ends_the_old_route_at_all(tmp_path, queues, perm, total):
    async with running(tmp_path) as (chat, other, old):
        await other.ask(topic_request("T", queues, perm))
        await uses_the_route(old, total)
        assert "would overtake" in (await chat.ask(topic_request("T", 3), 29)).remark
        await finish(chat)
        for group in (chat, other):
            await group.ask(topic_request("T", 3))
        await uses_the_route(old, 6)


async def test_mqproxy_cannot_use_its_old_route(tmp_path):
    async with grpc.opened(tmp_path) as endpoint:
        chat = Chat(endpoint.group)
        async with second_group(chat, "Z") as other:
            await other.ask(group_request("GT", "+lite.bind.topic=T"))
            await chat.ask(group_request("CG", "+lite.bind.topic=T"))
            await grpc.send(endpoint, names := "a b c d e f g h")
            await finish(chat, "GT")
            await finish(chat)
            reader = (await other.group.leader()).requests.reader
            before = [reader.max_offset("T", i) for i in range(2)]
            await other.ask(topic_request("T", 2, perm=4))
            await grpc.send(endpoint, names)
            assert [reader.max_offset("T", i) for i in range(2)] == before != [0, 0]


async def test_a_new_group_ends_the_old_route_also_after_a_deletion(tmp_path, monkeypatch):
    monkeypatch.setattr(store, "SETTLE_MS", 500)
    async with running(tmp_path, has_topic=False) as (chat, other, old):
        await other.ask(topic_request("T", 2, attributes=LITE))
        await uses_the_route(old, 4)
        await other.ask(request(RequestCode.DELETE_TOPIC_IN_BROKER, {"topic": "T"}))
        chat.group.name_servers[0].server.table.delete_topic("T")
        await (await chat.group.leader()).requests.registrar.announce("T")
        await routed(chat, old, count=1)
        await uses_the_route(old, 2)
        await finish(chat)
        await other.ask(topic_request("T", 2, attributes=LITE))
        await uses_the_route(old, 4)


async def test_a_send_after_the_first_check_prevents_the_change(tmp_path, monkeypatch):
    check = lite_queues.unfinished_in

    async def check_then_send(*args) -> str:
        found = await check(*args)
        await other.send("a1")
        return found

    async with running(tmp_path) as (chat, other, old):
        monkeypatch.setattr(lite_queues, "unfinished_in", check_then_send)
        assert "would overtake" in (await chat.ask(topic_request("T", 3), 29)).remark
        await uses_the_route(old, 4)


async def test_concurrent_changes_end_in_the_layout_of_the_route(tmp_path, monkeypatch):
    """Of two different changes at the same time, one waits or is refused."""
    monkeypatch.setattr(store, "SETTLE_MS", 1000)
    async with running(tmp_path) as (chat, other, old), Admin(chat.where) as admin:
        await asyncio.gather(*(group.ask(topic_request("T", 3)) for group in (chat, other)))
        await uses_the_route(old, 6)
        await finish(chat)
        await asyncio.gather(*(admin.create_topic("T", queues=2) for _ in range(4)))
        await uses_the_route(old, 4)


async def test_a_change_starts_again_if_another_has_overtaken_it(tmp_path, monkeypatch):
    switch = lite_queues._pause_and_resume

    async def overtaken(*args) -> None:
        monkeypatch.setattr(lite_queues, "_pause_and_resume", switch)
        await other.ask(topic_request("T", 1))
        await switch(*args)

    async with running(tmp_path) as (chat, other, old):
        monkeypatch.setattr(lite_queues, "_pause_and_resume", overtaken)
        await chat.ask(topic_request("T", 3))
        await uses_the_route(old, 4)


async def test_a_change_is_refused_until_another_has_stored_its_settings(tmp_path, monkeypatch):
    switch = lite_queues._pause_and_resume
    undo: list[asyncio.Task] = []

    async def followed(*args) -> None:
        monkeypatch.setattr(lite_queues, "_pause_and_resume", switch)
        await switch(*args)
        undo.append(asyncio.create_task(chat.ask(topic_request("T", 2))))
        assert "another command" in (await other.ask(topic_request("T", 1), 2)).remark

    async with running(tmp_path) as (chat, other, old):
        monkeypatch.setattr(lite_queues, "_BUSY_RETRIES", 2)
        monkeypatch.setattr(lite_queues, "_pause_and_resume", followed)
        await chat.ask(topic_request("T", 3))
        await undo[0]  # at the same leader, it waits instead
        await uses_the_route(old, 4)


async def test_a_pause_ends_although_its_response_and_a_resume_are_lost(tmp_path, monkeypatch):
    step_at, lost = lite_queues._step_at, [Phase.PUBLISHED, Phase.FENCED]

    async def with_failover(broker, name, step) -> str:
        if name != "Z" or not lost:
            return await step_at(broker, name, step)
        if lost.pop() is Phase.FENCED:
            await step_at(broker, name, step)
        raise PeerError(14, "connection lost")

    async with running(tmp_path) as (chat, _, old):
        monkeypatch.setattr(lite_queues, "_step_at", with_failover)
        await chat.ask(topic_request("T", 3), 14)
        await uses_the_route(old, 4)


@pytest.mark.parametrize("phase", [Phase.FENCED, Phase.PUBLISHED])
async def test_a_leader_that_stalls_beyond_the_pause_checks_again(tmp_path, monkeypatch, phase):
    monkeypatch.setattr(store, "SETTLE_MS", 1000)
    monkeypatch.setattr(lite_queues, "_STALLED_MS", 500)
    step_at, last = lite_queues._step_at, "Z" if phase is Phase.FENCED else GROUP

    async def stalling(broker, name, step) -> str:
        found = await step_at(broker, name, step)
        if (name, step.phase) == (last, phase):
            monkeypatch.setattr(lite_queues, "_step_at", step_at)
            await queues_of(old)
        return found

    async with running(tmp_path) as (chat, _, old):
        monkeypatch.setattr(lite_queues, "_step_at", stalling)
        assert "would overtake" in (await chat.ask(topic_request("T", 3), 29)).remark
        await uses_the_route(old, 4)


async def test_a_retired_group_is_no_part_of_the_layout(tmp_path):
    async with running(tmp_path, has_topic=False) as (chat, other, old), Admin(chat.where) as admin:
        await other.ask(topic_request(retired_topic("Z"), 1))
        await until(lambda: chat.group.name_servers[0].server.table.route(retired_topic("Z")))
        for queues in (2, 3):
            await admin.create_topic("T", queues=queues)
            await uses_the_route(old, queues)
            await finish(chat)


async def test_an_abandoned_pause_survives_a_restart_and_then_ends(tmp_path, monkeypatch):
    """Sends and further changes can fail for up to 35 s after an abandoned change.

    That happens if the topic's creation is interrupted, if a broker group cannot store a change, or
    if the topic is deleted at only some groups within 35 s after its creation or a change.
    """
    async with running(tmp_path) as (chat, other, old):
        send = send_request("T", b"x", 0, layout=old._instance.routes.cached("T").mark)
        pause = LayoutChange(topic="T", phase=Phase.FENCED, queues={GROUP: 2, "Z": 2})
        await other.ask(request(RequestCode.CHANGE_LAYOUT, body=pause.encode()))
        await other.group.stop()
        await other.group.start()
        await other.ask(send, 2)
        await routed(chat, old)
        monkeypatch.setattr(store, "SETTLE_MS", 0)
        stored = (await other.group.leader()).requests.layouts.stored
        await until(lambda: stored.get("T").phase is Phase.SETTLED)
        await uses_the_route(old, 4)


async def test_a_new_group_needs_the_type(tmp_path):
    async with opened(tmp_path) as chat, second_group(chat, "Z", has_topic=False) as other:
        assert LITE in (await other.ask(topic_request("T", 2), 29)).remark


async def test_only_a_lite_topic_needs_a_name_server(tmp_path):
    async with Brokers(tmp_path, namesrv_addr=(f"127.0.0.1:{free_ports(1)[0]}",)) as group:
        refused = await Keys(group).ask(topic_request("T", 2, attributes=LITE), 29)
        assert "no name server responds" in refused.remark
        await Keys(group).ask(topic_request("U", 2))


async def test_a_change_rejects_sends_without_a_mark_until_it_is_settled(tmp_path, monkeypatch):
    async with running(tmp_path) as (chat, other, old):
        classic = send_request("T", b"x", 0)
        await other.ask(topic_request("T", 3))
        for group in (chat, other):
            await group.ask(classic, 2)
        await old.send("T", "without a name")
        monkeypatch.setattr(store, "SETTLE_MS", 0)
        stored = (await chat.group.leader()).requests.layouts.stored
        await until(lambda: stored.get("T").phase is Phase.SETTLED)
        await chat.ask(classic)


@pytest.mark.parametrize(("command", "perm", "total"), [("wipe", 6, 4), ("add", 4, 2)])
async def test_the_write_permission_of_a_group_moves_no_name(tmp_path, command, perm, total):
    async with running(tmp_path) as (chat, other, old):
        await other.ask(topic_request("T", 2, perm))
        done = await mqadmin(f"{command}WritePerm", "-n", chat.where, "-b", "Z")
        assert (done.code, "keeps its permission for the lite topic T" in done.err) == (0, True)
        await uses_the_route(old, total)


async def test_a_route_that_a_java_name_server_has_wiped_is_rejected(tmp_path, monkeypatch):
    monkeypatch.setattr(store, "SETTLE_MS", 0)
    async with running(tmp_path) as (chat, _, old):
        table = chat.group.name_servers[0].server.table
        route = table.route

        def wiped(topic: str):
            table.wipe_write_perm("Z")
            return route(topic)

        with monkeypatch.context() as java:
            java.setattr(table, "spread_lite_topics", lambda _: set())
            java.setattr(table, "route", wiped)
            await routed(chat, old)
            with pytest.raises(NoLeader, match="undo wipeWritePerm"):
                await queues_of(old)
            table.add_write_perm("Z")
        await uses_the_route(old, 4)


async def test_a_closed_group_keeps_its_names_and_rejects_them(tmp_path):
    async with running(tmp_path) as (chat, other, old):
        before, table = await queues_of(old), chat.group.name_servers[0].server.table
        await other.ask(request(RequestCode.UPDATE_BROKER_CONFIG, body=b"brokerPermission=4"))
        await until(lambda: not table.route("Z").queue_datas[0].perm & 2)
        await routed(chat, old)
        for n, queue in enumerate(before[:12]):
            if queue.broker_name == GROUP:
                assert (await old.send("T", "x", key=f"session-{n}")).queue == queue
            else:
                with pytest.raises(BrokerRefused, match="brokerPermission is 4"):
                    await old.send("T", "x", key=f"session-{n}")


async def stop_first(chat: Chat) -> None:
    await chat.group.stop()
    await until(lambda: not chat.group.name_servers[0].server.table.route("T"))


async def test_no_group_gets_the_topic_while_all_its_groups_are_down(tmp_path):
    async with running(tmp_path, has_topic=False) as (chat, other, _):
        await stop_first(chat)
        for attributes in (LITE, ""):
            refused = await other.ask(topic_request("T", 2, attributes=attributes), 29)
            assert f"are down: {GROUP}" in refused.remark
        async with Producer("new", chat.where) as new, Admin(chat.where) as admin:
            with pytest.raises(TopicNotFound, match="are down"):
                await queues_of(new)
            await admin.delete_topic("T")
        await other.ask(topic_request("T", 2, attributes=LITE))


@pytest.mark.parametrize(("attributes", "total"), [(LITE, 4), (LITE, 2), ("", 2)])
async def test_a_topic_that_was_created_twice_joins_only_when_finished(tmp_path, attributes, total):
    """Two broker groups have created the topic without finding each other.

    They reject the sends of producers whose route lists both, until all messages are finished, or
    until `updateTopicPerm` closes the newer topic. For that, only the newer topic's messages must
    be finished.
    """
    async with running(tmp_path, has_topic=False) as (chat, other, old):
        await queues_of(old)
        await stop_first(chat)
        chat.group.name_servers[0].server.table.delete_topic("T")  # as after its restart
        await other.ask(topic_request("T", 2, attributes=attributes))
        await chat.group.start()
        await routed(chat, old)
        route = old._instance.routes.cached("T")
        names = {route.queue_of(name).broker_name: name for name in "abcdefgh"}
        for group in (GROUP, "Z") if attributes else (GROUP,):
            with pytest.raises(NoLeader, match="was also created at"):
                await old.send("T", "x", key=names[group])
        if not attributes:
            await other.ask(send_request("T", b"from a classic producer", 0))
        if total == 4:
            await finish(chat)
        else:
            closed = await close_second(chat)
            assert closed.code == 0, closed.err
        await uses_the_route(old, total)


async def test_mqadmin_cannot_close_a_joined_group_with_unfinished_messages(tmp_path):
    async with running(tmp_path) as (chat, _, old):
        await queues_of(old)
        assert "would overtake" in (await close_second(chat)).err
        await uses_the_route(old, 4)


async def test_a_restored_topic_accepts_only_the_route_of_all_its_groups(tmp_path, monkeypatch):
    """The requests are those of a `restoreTopic` that is interrupted before its last one."""
    monkeypatch.setattr(store, "SETTLE_MS", 0)
    async with running(tmp_path) as (chat, other, old), Admin(chat.where) as admin:

        async def open_at(name: str) -> None:
            settings = TopicConfig(topic_name="T", read_queue_nums=2, write_queue_nums=2, perm=6)
            changes, layout = [f"-{RESTORING}", LITE], f"{GROUP}:2;Z:2"
            await put_topic(admin._session, address_of(chat, name), settings, changes, layout)

        await admin.delete_topic("T")
        for group in (chat, other):
            await group.ask(topic_request("T", 2, 0, f"+{RESTORING}={wall_ms()}"))
        await open_at(GROUP)
        await chat.send("a1")
        await routed(chat, old)
        with pytest.raises(NoLeader, match="restoreTopic"):
            await queues_of(old)
        await open_at("Z")
        await uses_the_route(old, 4)


async def test_a_name_with_another_queue_cannot_start_before_the_change(tmp_path):
    """A replay is refused if two queues have the name's messages, or a group cannot tell.

    `lite.sub.reset.offset.*` then repeats only the messages in the present queue.
    """
    async with running(tmp_path) as (chat, other, old), chat.consumer() as consumer:
        before = await queues_of(old)
        await finish(chat)
        await other.ask(topic_request("T", 5))
        since_ms = wall_ms()
        after = await queues_of(old)
        stayed, moved = (
            next(f"session-{n}" for n in range(40) if (before[n] == after[n]) is is_same)
            for is_same in (True, False)
        )
        for start in ({"start": "earliest"}, {"offset": 1}, {"last": 2}, {"start": 1}):
            with pytest.raises(BrokerRefused, match="has got another queue"):
                await consumer.subscribe(moved, **start)
        await consumer.subscribe(moved, start=since_ms)
        await takes(consumer, "x")
        await consumer.subscribe(moved, start="latest")
        await consumer.subscribe(stayed, start="earliest")
        await takes(consumer, "x x x")


async def test_an_ordered_group_cannot_be_moved_to_before_the_change(tmp_path):
    async with running(tmp_path) as (chat, other, old), Admin(chat.where) as admin:
        assert not any((await admin.reset("CG", "T", "earliest")).values())
        await finish(chat)
        await other.ask(topic_request("T", 5))
        since_ms = wall_ms()
        await queues_of(old)
        await finish(chat)
        with pytest.raises(AdminError, match="out of order"):
            await admin.reset("CG", "T", "earliest")
        await admin.create_group("audit")
        assert not any((await admin.reset("audit", "T", "earliest")).values())
        options = ("-n", chat.where, "-t", "T", "-s", "audit", "-d", "CG")
        assert "out of order" in (await mqadmin("cloneGroupOffset", *options)).err
        async with chat.consumer("session-1") as consumer:
            await takes(consumer, "")
            await admin.reset("CG", "T", since_ms)
            await takes(consumer, "x")


async def test_a_change_finds_a_leader_that_has_moved_since_the_last_change(tmp_path):
    async with running(tmp_path) as (chat, _, old):
        others = (await chat.group.leader()).requests.layouts.others
        with socket.create_server(("127.0.0.1", 0)) as frozen:
            others._leaders["Z"] = f"127.0.0.1:{frozen.getsockname()[1]}"
            await chat.ask(topic_request("T", 3))
        await uses_the_route(old, 5)
        others._leaders["Z"] = f"127.0.0.1:{free_ports(1)[0]}"
        assert (await others.ask("Z", request(RequestCode.GET_TOPIC_CONFIG, {"topic": "T"}))).body


async def permit(chat: Chat, perm: str) -> None:
    done = await mqadmin("updateTopicPerm", "-n", chat.where, "-c", CLUSTER, "-t", "T", "-p", perm)
    assert done.code == 0, done.err


@pytest.mark.parametrize("settle_ms", [0, store.SETTLE_MS])
async def test_all_groups_close_and_open_with_unfinished_messages(tmp_path, monkeypatch, settle_ms):
    monkeypatch.setattr(store, "SETTLE_MS", settle_ms)
    async with running(tmp_path) as (chat, other, old), Admin(chat.where) as admin:
        before = await queues_of(old)
        await permit(chat, "4")
        assert "would overtake" in (await other.ask(topic_request("T", 2), 29)).remark
        with pytest.raises(AdminError, match="would overtake"):
            await admin.create_topic("T", queues=3, writable=True)
        await admin.create_topic("T", writable=True)
        await admin.create_topic("T", writable=False)
        await permit(chat, "6")
        await routed(chat, old)
        assert await queues_of(old) == before
        await chat.ask(send_request("T", b"from a classic producer", 0))


async def test_a_tool_that_dies_while_it_closes_all_groups_moves_no_name(tmp_path, monkeypatch):
    monkeypatch.setattr(store, "SETTLE_MS", 0)
    async with running(tmp_path) as (chat, other, old):
        before, close = await queues_of(old), topic_request("T", 2, 4)
        close.ext["layout"] = f"{GROUP}:0;Z:0"
        await other.ask(close)
        await routed(chat, old)
        with pytest.raises(NoLeader, match="Open it at all"):
            await queues_of(old)
        await permit(chat, "6")
        assert await queues_of(old) == before


async def test_names_without_later_messages_are_replayed_after_a_change(tmp_path):
    async with running(tmp_path) as (chat, _, old), chat.consumer() as consumer:
        done = await mqadmin("updateTopic", "-n", chat.where, "-c", CLUSTER, "-t", "T", "-w", "5")
        assert "create a new topic" in done.err
        for n in range(8):
            await consumer.subscribe(f"session-{n}", offset=0)
            await takes(consumer, "x")
        async with Admin(chat.where) as admin:
            assert not any((await admin.reset("CG", "T", "earliest")).values())
        await uses_the_route(old, 10)


async def test_a_replay_depends_on_the_messages_at_other_groups(tmp_path):
    async with running(tmp_path) as (chat, other, old), chat.consumer() as consumer:
        moved = (f"session-{n}" for n, q in enumerate(await queues_of(old)) if q.broker_name == "Z")
        quiet, active, *_ = list(moved)
        await finish(chat)
        await other.ask(topic_request("T", 2, perm=4))
        await old.send("T", "y", key=active)
        await consumer.subscribe(quiet, offset=0)
        await takes(consumer, "x x")
        with pytest.raises(BrokerRefused, match="messages in both"):
            await consumer.subscribe(active, offset=0)


@pytest.mark.parametrize("steps", [1, 2, 3, 4])
async def test_sends_continue_after_the_leader_of_a_change_has_died(tmp_path, monkeypatch, steps):
    """It dies after so many of its two pauses and two resumes."""
    monkeypatch.setattr(store, "SETTLE_MS", 600_000)
    monkeypatch.setattr(topic_keeper, "TOOL_MS", 0)
    pause = LayoutChange(topic="T", phase=Phase.FENCED, queues={GROUP: 2, "Z": 2}, owner="Z:dead")
    resume = LayoutChange(topic="T", phase=Phase.PUBLISHED, queues={GROUP: 2, "Z": 3})
    resume.owner = pause.owner
    async with running(tmp_path) as (chat, other, old):
        order = [(chat, pause), (other, pause), (other, resume), (chat, resume)]
        (await other.group.leader()).requests.layouts.switching.append("T")
        for group, step in order[:steps]:
            await group.ask(request(RequestCode.CHANGE_LAYOUT, body=step.encode()))
        first = (await chat.group.leader()).requests
        with pytest.raises(PeerError, match="another command"):
            await lite_queues.end_abandoned(first, "T", first.layouts.stored.get("T"))
        await other.group.stop()
        await other.group.start()
        await until(lambda: first.layouts.stored.get("T").owner == "")
        await chat.ask(request(RequestCode.CHANGE_LAYOUT, body=resume.encode()))  # it comes late
        await routed(chat, old)
        await uses_the_route(old, 4)


async def test_sends_continue_after_a_tool_has_changed_only_one_group(tmp_path, monkeypatch):
    monkeypatch.setattr(topic_keeper, "TOOL_MS", 0)
    async with running(tmp_path) as (chat, _, old):
        change = topic_request("T", 3)
        change.ext["layout"] = f"{GROUP}:3;Z:3"
        await chat.ask(change)
        await uses_the_route(old, 5)


async def test_a_pause_that_its_leader_has_just_ended_is_not_abandoned(tmp_path, monkeypatch):
    monkeypatch.setattr(topic_keeper, "TOOL_MS", 600_000)
    async with running(tmp_path) as (chat, _, _):
        change, broker = topic_request("T", 3), (await chat.group.leader()).requests
        change.ext["layout"] = f"{GROUP}:3;Z:3"
        await chat.ask(change)
        resumed = broker.layouts.stored.get("T")
        await lite_queues.end_abandoned(broker, "T", replace(resumed, mark=layouts._PAUSED))
        assert broker.layouts.stored.get("T") == resumed
