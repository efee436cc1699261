"""A master, its slave and a name server in this process, with real stores and sockets."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from ledgermq.broker.ha.replication import Replication
from ledgermq.remoting.bodies.replication import ReplicationInfo
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.message import decode_records
from tests.integration.broker.delivery.test_group_events import java_pull
from tests.support import until
from tests.support.access import ADMIN, signed, write_rules
from tests.support.brokers import HOST, service_of, start_name_server
from tests.support.deploys import heartbeat, of_java
from tests.support.ports import reserve_port
from tests.support.requests import pull_request, send_request, topic_request
from tests.support.standalone import StandaloneBroker

SUCCESS, BUSY, TIMEOUT, NOT_AVAILABLE = 0, 2, 12, 11


class Pair:
    """A master and a slave that are not started yet."""

    def __init__(self, folder: Path, name_server: str) -> None:
        more: dict[str, Any] = {"namesrv_addr": (name_server,)}
        self.master = StandaloneBroker(folder / "master", **more)
        self.slave = StandaloneBroker(folder / "slave", broker_role="SLAVE", broker_id=1, **more)

    async def start(self, **more: Any) -> None:
        await self.master.start(**more)
        await self.slave.start()
        await self.same()

    async def same(self) -> None:
        """Wait until the slave shows all that the master has, and check that files are equal."""
        master = self.master.master
        await until(
            lambda: list(master.copies.held.values()) == [master.dispatched_pos],
            what="a slave with all",
        )
        logs = [
            {f.name: f.read_bytes() for f in (b.folder / "commitlog").glob("*")}
            for b in (self.master, self.slave)
        ]
        assert logs[0] == logs[1]

    async def tables(self) -> None:
        """Copy the tables now."""
        replication = service_of(self.slave.app, Replication)
        assert replication is not None
        assert replication._tables is not None
        await replication._tables.copy(self.master.app.config.address)


async def ha_status(broker: StandaloneBroker) -> ReplicationInfo:
    return ReplicationInfo.decode((await broker.done(907, {})).body)


@pytest.fixture
async def pair(tmp_path: Path) -> AsyncIterator[Pair]:
    server = await start_name_server(tmp_path / "names")
    port = server.port
    both = Pair(tmp_path, f"{HOST}:{port}")
    yield both
    await both.slave.__aexit__()
    await both.master.__aexit__()
    await server.stop()


async def test_a_new_slave_gets_the_whole_log(pair: Pair) -> None:
    await pair.master.start()
    await pair.master.create_topic("T")
    bodies = await pair.master.fill(150)  # three files
    await pair.slave.start()
    await pair.same()
    bodies += await pair.master.fill(3)
    await pair.same()
    await until(lambda: "T" in pair.slave.app.metadata.topics, what="the topic")
    assert await pair.slave.bodies() == bodies


async def test_both_tell_how_far_the_slave_is(pair: Pair) -> None:
    await pair.start()
    await pair.master.create_topic("T")
    await pair.master.fill(3)
    await pair.same()
    end = pair.master.master.dispatched_pos
    found = await ha_status(pair.master)
    (slave,) = found.ha_connection_info
    assert (found.master, found.master_commit_log_max_offset) == (True, end)
    assert (found.in_sync_slave_nums, slave.slave_ack_offset, slave.diff) == (1, end, 0)
    found = await ha_status(pair.slave)
    master = found.ha_client_runtime_info
    assert (found.master, master.max_offset, master.last_read_timestamp > 0) == (False, end, True)


async def test_slave_waits_for_its_master_and_logs_it(
    pair: Pair, caplog: pytest.LogCaptureFixture
) -> None:
    await pair.slave.start()
    await until(lambda: "no name server lists a master" in caplog.text, what="a warning")
    await pair.master.start()
    await pair.same()


async def test_a_slave_begins_where_its_master_does(pair: Pair) -> None:
    await pair.master.start()
    await pair.master.create_topic("T")
    bodies = await pair.master.fill(150)
    master = pair.master.master
    master._log.drop_below(master._log.segments.bases[1])
    master._on_begin_moved(master.begin_pos)
    await pair.slave.start()
    await pair.same()
    await until(lambda: "T" in pair.slave.app.metadata.topics, what="the topic")
    found = await pair.slave.bodies()
    assert 0 < len(found) < len(bodies)
    assert found == bodies[-len(found) :]


@pytest.mark.parametrize("flush", ["ASYNC_FLUSH", "SYNC_FLUSH"])
async def test_a_slave_goes_on_after_each_restart(pair: Pair, flush: str) -> None:
    await pair.start(flush_disk_type=flush)
    await pair.master.create_topic("T")
    bodies = await pair.master.fill(30)
    await pair.slave.crash()
    bodies += await pair.master.fill(60)
    await pair.slave.start(flush_disk_type=flush)
    await pair.same()
    await pair.master.restart(kill=True)
    bodies += await pair.master.fill(30)
    await pair.same()
    await pair.slave.restart()
    await pair.tables()
    assert await pair.slave.bodies() == bodies


async def test_a_slave_stops_when_its_master_has_lost_messages_and_written_others(
    pair: Pair,
) -> None:
    await pair.start()
    await pair.master.create_topic("T")
    await pair.master.fill(5)
    await pair.same()
    await pair.master.stop()
    before = {p: p.read_bytes() for p in pair.master.folder.rglob("*") if p.is_file()}
    await pair.master.start()
    await pair.master.fill(3)
    await pair.same()
    await pair.slave.stop()
    await pair.master.stop()
    for path in pair.master.folder.rglob("*"):
        if path.is_file():
            path.write_bytes(before.get(path, b""))
    await pair.master.start()
    await pair.master.fill(9)
    await pair.slave.start()
    reason = await asyncio.wait_for(pair.slave.app.failed, 10)
    assert "the logs of master and slave differ" in str(reason)


@pytest.mark.thorough
async def test_a_topic_that_is_deleted_and_made_again_is_the_same_at_the_slave(pair: Pair) -> None:
    await pair.start()
    await pair.master.create_topic("T")
    await pair.master.fill(5)
    await pair.master.delete_topic("T")
    await pair.same()
    # The slave may have asked for the tables before, and adopt them only now.
    await until(lambda: "T" not in pair.slave.app.metadata.topics, what="the deletion")
    await pair.master.create_topic("T")
    bodies = await pair.master.fill(2)
    await pair.same()
    await pair.tables()
    assert await pair.slave.bodies() == bodies


async def test_tables_are_copied_while_the_master_deletes_a_topic(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The master has noted the deletion then, and still lists the topic."""
    await pair.start()
    await pair.master.create_topic("T")
    await pair.tables()
    node = pair.master.app.node
    remove = node._remove_topic

    async def copy_and_remove(*topic: Any) -> None:
        await pair.tables()
        await remove(*topic)

    monkeypatch.setattr(node, "_remove_topic", copy_and_remove)
    await pair.master.delete_topic("T")
    await pair.tables()
    assert "T" not in pair.slave.app.metadata.topics


@pytest.mark.parametrize("noted", ["", "deletedTopics"], ids=["running", "killed"])
async def test_a_topic_that_is_made_again_at_once_is_empty_at_the_slave(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, noted: str
) -> None:
    """Between two copies of the tables, so that the topic is there before and after."""
    monkeypatch.setattr("ledgermq.broker.ha.tables.INTERVAL_S", 1000.0)
    await pair.start()
    await pair.master.create_topic("T", queues=2)
    await pair.master.fill(5)
    await pair.master.fill(3, queue_id=1)
    await pair.master.commit(4)
    await pair.same()
    await pair.tables()
    await pair.slave.master._keeper.save()
    await pair.slave.master._tables.save_offsets()
    await pair.master.delete_topic("T")
    await pair.master.create_topic("T", queues=2)
    bodies = await pair.master.fill(2, queue_id=1)
    await pair.same()
    await pair.tables()
    if noted:
        # The queues were saved before the slave knew of the deletion.
        await pair.slave.restart(kill=True)
    assert await pair.slave.bodies() == []
    assert await pair.slave.bodies(queue_id=1) == bodies
    assert pair.slave.app.metadata.offset("CG", "T", 0) is None


async def test_rebuilt_queues_of_a_slave_do_not_go_on_where_a_deleted_topic_ended(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ledgermq.broker.ha.tables.INTERVAL_S", 1000.0)
    await pair.start()
    await pair.master.create_topic("T")
    await pair.master.fill(5)
    await pair.master.delete_topic("T")
    await pair.master.create_topic("T")
    await pair.master.create_topic("U")
    await pair.master.fill(1, "U")
    await pair.same()
    # The slave saves the ends of its queues before it learns of the deletion.
    await pair.slave.master._keeper.save()
    await pair.tables()
    await pair.slave.crash()
    shutil.rmtree(pair.slave.folder / "consumequeue")
    await pair.slave.start()
    assert pair.slave.master.dispatcher.queues.get("T", 0).max_offset == 0


async def test_a_group_that_is_made_again_at_once_has_no_offsets_at_the_slave(pair: Pair) -> None:
    await pair.start()
    await pair.master.create_topic("T")
    await pair.master.fill(5)
    for group in ("CG", "Other"):
        await pair.master.create_group(group)
        await pair.master.commit(4, group)
    await pair.tables()
    metadata = pair.slave.app.metadata
    assert [metadata.offset(group, "T", 0) for group in ("CG", "Other")] == [4, 4]
    fields = {"groupName": "CG", "cleanOffset": "true"}
    await pair.master.done(RequestCode.DELETE_SUBSCRIPTIONGROUP, fields)
    await pair.master.create_group("CG")
    await pair.tables()
    assert [metadata.offset(group, "T", 0) for group in ("CG", "Other")] == [None, 4]
    assert {"CG", "Other"} <= metadata.groups.keys()


async def test_a_slave_goes_on_when_its_full_disk_has_room_again(
    pair: Pair, caplog: pytest.LogCaptureFixture
) -> None:
    disk = pair.slave.disk
    await pair.start()
    await pair.master.create_topic("T")
    disk.room = 0
    bodies = await pair.master.fill(3)
    await until(lambda: "the disk of this slave is full" in caplog.text, what="a warning")
    bodies += await pair.master.fill(3)
    disk.room = None
    await pair.same()
    await pair.tables()
    assert await pair.slave.bodies() == bodies


@pytest.mark.parametrize(
    ("sent", "says"),
    [
        pytest.param(b"GET / HTTP/1.1\r\n", "which ends at", id="text"),
        pytest.param(b"\xff" * 8, "this is no slave", id="negative"),
        pytest.param(b"\0" * 7, "", id="too short"),
    ],
)
async def test_other_programs_at_the_port_of_slaves_are_disconnected(
    pair: Pair, caplog: pytest.LogCaptureFixture, sent: bytes, says: str
) -> None:
    await pair.start()
    reader, writer = await asyncio.open_connection(HOST, pair.master.app.config.ha_port)
    writer.write(sent)
    writer.write_eof()
    assert await reader.read() == b""
    writer.close()
    assert says in caplog.text
    await pair.master.create_topic("T")
    await pair.master.fill(1)
    await pair.same()


async def test_a_master_works_without_the_port_of_slaves(pair: Pair) -> None:
    taken = await asyncio.start_server(lambda _r, w: w.close(), "0.0.0.0", reserve_port())
    port = taken.sockets[0].getsockname()[1]
    await pair.master.start(ha_listen_port=port)
    await pair.master.create_topic("T")
    assert await pair.master.send("T") == 0
    taken.close()


# --- a master that waits --------------------------------------------------------------------------


async def code(broker: StandaloneBroker, **more: Any) -> int:
    return (await broker.ask(send_request("T", **more))).code


async def test_sync_master_reports_whether_a_slave_has_the_message(pair: Pair) -> None:
    await pair.master.start(broker_role="SYNC_MASTER", slave_timeout_ms=1000)
    await pair.master.create_topic("T")
    assert await code(pair.master) == SUCCESS  # there was never a slave
    await pair.slave.start()
    await pair.same()
    assert await code(pair.master) == SUCCESS
    assert pair.slave.master.dispatched_pos == pair.master.master.dispatched_pos
    slave = pair.slave.master
    slave.copy = lambda records: None  # type: ignore[method-assign]
    assert await code(pair.master) == TIMEOUT
    assert await code(pair.master, properties="WAIT\x01false\x02") == SUCCESS
    await pair.slave.crash()
    await until(lambda: not pair.master.master.copies.held, what="a master without slaves")
    assert await code(pair.master) == NOT_AVAILABLE
    await pair.master.restart()
    assert await code(pair.master) == NOT_AVAILABLE
    await pair.slave.start()
    await pair.same()
    assert await code(pair.master) == SUCCESS
    assert len(await pair.master.bodies()) == 7


@pytest.mark.parametrize(
    ("more", "expected"),
    [
        pytest.param({"in_sync_replicas": 1}, SUCCESS, id="the master alone"),
        pytest.param({"in_sync_replicas": 3}, NOT_AVAILABLE, id="two slaves"),
        pytest.param({"ha_slave_fallbehind_max": 10}, NOT_AVAILABLE, id="too far behind"),
    ],
)
async def test_settings_of_a_sync_master(pair: Pair, more: dict[str, Any], expected: int) -> None:
    await pair.master.start(broker_role="SYNC_MASTER", **more)
    await pair.master.create_topic("T")
    await pair.master.send("T")
    await pair.slave.start()
    await pair.same()
    assert await code(pair.master) == expected


async def test_number_of_senders_that_wait_for_slaves_is_limited(pair: Pair) -> None:
    await pair.master.start(broker_role="SYNC_MASTER", send_queue_capacity=1, slave_timeout_ms=1000)
    await pair.master.create_topic("T")
    await pair.slave.start()
    await pair.same()
    pair.slave.master.copy = lambda records: None  # type: ignore[method-assign]
    first = asyncio.create_task(code(pair.master))
    await until(lambda: pair.master.master.copies.waiting_count, what="a sender that waits")
    assert await code(pair.master) == BUSY
    assert await first == TIMEOUT


async def test_a_slave_takes_no_offsets_that_are_ahead_of_its_log(pair: Pair) -> None:
    """After a promotion it would skip the timer, although it lacks the delivered copy."""
    await pair.start()
    await pair.master.create_topic("T")
    await pair.master.commit(0)
    await pair.tables()
    pair.slave.master.copy = lambda records: None  # type: ignore[method-assign]
    await pair.master.send("T", properties="TIMER_DELAY_MS\x0110\x02")
    await until(lambda: pair.master.app.reader.max_offset("T", 0), what="the delivery")
    await pair.master.commit(1)
    for _ in range(2):
        await pair.tables()
        rows = pair.slave.app.node.offset_rows()
        assert [(name, row[0]) for name, row in rows if 0 in row] == [("T@CG", 0)]
    await pair.slave.restart()
    await pair.same()
    await pair.tables()
    assert await offset_of(pair.slave) == 1


# --- consumers at a slave -------------------------------------------------------------------------


async def pulled(broker: StandaloneBroker, offset: int) -> RemotingCommand:
    return await broker.ask(pull_request("T", offset))


async def offset_of(broker: StandaloneBroker, group: str = "CG") -> int:
    fields = {"consumerGroup": group, "topic": "T", "queueId": "0"}
    reply = await broker.done(RequestCode.QUERY_CONSUMER_OFFSET, fields)
    return int(reply.ext["offset"])


@pytest.mark.thorough
async def test_a_slave_serves_consumers_while_its_master_is_away(pair: Pair) -> None:
    await pair.start()
    await pair.master.create_topic("T")
    bodies = await pair.master.fill(8)
    for group, offset in (("CG", 3), ("Ahead", 8)):
        await pair.master.commit(offset, group)
    await pair.same()
    await pair.tables()
    await pair.master.stop()
    slave = pair.slave
    assert await offset_of(slave) == 3
    assert [m.body for m in decode_records((await pulled(slave, 3)).body)] == bodies[3:]
    await slave.commit(8)
    await slave.commit(2, "New")
    await slave.commit(5, "Ahead")
    refusal = await slave.ask(send_request("T"))
    assert refusal.code != SUCCESS
    await slave.restart()
    await pair.master.start()
    groups = ("CG", "New", "Ahead")
    # At once: the master has asked its slave before it serves clients.
    assert [await offset_of(pair.master, group) for group in groups] == [8, 2, 8]
    await until(lambda: not slave.app.node.for_master, what="nothing left for the master")
    await pair.tables()
    assert [await offset_of(slave, group) for group in groups] == [8, 2, 8]
    # From now on the master's offsets count, also when they go back.
    await pair.master.commit(1)
    await pair.tables()
    await pair.master.stop()
    await slave.restart()
    await pair.master.start()
    assert [await offset_of(broker) for broker in (pair.master, slave)] == [1, 1]


async def test_what_an_operator_sets_at_a_slave_outlives_its_kill(pair: Pair) -> None:
    await pair.start()
    await pair.master.create_topic("T")
    await pair.master.fill(5)
    await pair.master.commit(3)
    await pair.same()
    await pair.tables()
    await pair.master.stop()
    fields = {"consumerGroup": "CG", "topic": "T", "queueId": "0"}
    assert (await pair.slave.ask(request(15, fields | {"commitOffset": "4"}))).code == SUCCESS
    # The master would ignore this one when it is back.
    refusal = await pair.slave.ask(request(15, fields | {"commitOffset": "1"}))
    assert "only while the master runs" in (refusal.remark or "")
    await pair.slave.restart(kill=True)
    assert await offset_of(pair.slave) == 4


async def test_a_master_that_no_slave_answers_gets_offsets_later(
    pair: Pair, caplog: pytest.LogCaptureFixture
) -> None:
    """As from a Java master, which does not ask."""
    await pair.start()
    await pair.master.create_topic("T")
    await pair.master.fill(3)
    await pair.same()
    await pair.tables()
    await pair.master.stop()
    await pair.slave.commit(3)
    await pair.master.start(namesrv_addr=())
    await pair.tables()
    assert await offset_of(pair.master) == 3


async def test_a_master_takes_no_offset_beyond_its_end_from_a_slave(pair: Pair) -> None:
    """It is from a deleted topic of that name, and would skip the new one's messages."""
    await pair.start()
    await pair.master.create_topic("T")
    await pair.master.fill(3)
    await pair.master.commit(1)
    await pair.same()
    await pair.tables()
    await pair.master.stop()
    await pair.slave.commit(9)
    await pair.master.start()
    assert await offset_of(pair.master) == 1
    await pair.tables()
    assert await offset_of(pair.master) == 1


async def test_a_topic_is_at_the_slave_with_its_first_message(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ledgermq.broker.ha.tables.INTERVAL_S", 1000.0)
    await pair.start()
    await pair.master.create_topic("T")
    bodies = await pair.master.fill(1)
    await pair.same()
    await until(lambda: "T" in pair.slave.app.metadata.topics, what="the topic")
    assert await pair.slave.bodies() == bodies


async def test_a_slave_that_lags_does_not_move_offsets_back(pair: Pair) -> None:
    await pair.start()
    await pair.master.create_topic("T")
    await pair.master.fill(3)
    await pair.same()
    await pair.tables()
    reply = await pulled(pair.slave, 7)
    assert (reply.code, reply.ext["nextBeginOffset"]) == (20, "7")


async def test_consumers_of_old_messages_are_sent_to_the_slave(pair: Pair) -> None:
    await pair.start()
    await pair.master.create_topic("T")
    await pair.master.fill(3)

    async def next_id(**more: Any) -> str:
        await pair.master.restart(**more)
        return (await pulled(pair.master, 0)).ext["suggestWhichBrokerId"]

    assert await next_id(access_message_in_memory_max_percent=0) == "0"
    assert await next_id(slave_read_enable=True) == "1"
    assert await next_id(access_message_in_memory_max_percent=40) == "0"


async def test_delayed_messages_go_on_at_a_slave_that_becomes_the_master(pair: Pair) -> None:
    await pair.start()
    await pair.master.create_topic("T")
    await pair.master.send("T", properties="DELAY\x011\x02")
    await until(lambda: pair.master.app.reader.max_offset("T", 0) == 1, what="its delivery")
    pair.master.app.node.flush_offsets()
    await until(lambda: pair.master.app.metadata.delay_offsets() == {1: 1}, what="its progress")
    await pair.same()
    await pair.tables()
    assert pair.slave.app.metadata.delay_offsets() == {1: 1}
    reply = await pair.slave.ask(request(RequestCode.GET_ALL_DELAY_OFFSET))
    assert b'"1":1' in reply.body or b"1:1" in reply.body
    await pair.master.crash()
    await pair.slave.restart(broker_role="ASYNC_MASTER", broker_id=0)
    assert len(await pair.slave.bodies()) == 1
    assert await pair.slave.send("T") == 1


async def test_brokers_sign_what_they_ask_of_name_servers_and_masters(tmp_path: Path) -> None:
    conf = write_rules(tmp_path / "names")
    server = await start_name_server(tmp_path / "names", acl=True)
    both = Pair(tmp_path, f"{HOST}:{server.port}")
    try:
        for broker in (both.master, both.slave):
            await broker.start(acl_enable=True, file=conf)
        create = signed(ADMIN, topic_request("T", 1))
        address = both.master.app.config.address
        assert (await both.master.client.request(address, create, 5000)).code == 0
        await until(lambda: "T" in both.slave.app.metadata.topics, what="the topic at the slave")
        await until(lambda: server.server.table.route("T"), what="the route")
    finally:
        await both.slave.__aexit__()
        await both.master.__aexit__()
        await server.stop()


@pytest.mark.thorough
async def test_the_master_learns_of_a_message_that_was_skipped_at_its_slave(pair: Pair) -> None:
    await pair.start()
    await pair.master.create_topic("T")
    await pair.master.create_group("G")
    await pair.master.send("T", properties="TAGS\x01b\x02")
    await pair.same()
    await pair.tables()
    other, pull = RemotingClient(), java_pull(0, "a")
    wanted = heartbeat("a||b", "wide", consume_type="CONSUME_POP", lmq_never_popped=True)
    await other.request(pair.slave.app.config.address, wanted, 20_000)
    await pair.slave.ask(of_java(heartbeat("a")))
    pull.ext["suspendTimeoutMillis"] = "1"
    assert (await pair.slave.ask(pull)).ext["nextBeginOffset"] == "1"
    await other.close()
    await pair.tables()
    assert pair.master.app.requests.groups.skips.since_ms("G", "T")
    assert not pair.slave.app.node.for_master


@pytest.mark.thorough
async def test_a_reset_that_a_slave_ignores_waits_for_the_master(pair: Pair) -> None:
    await pair.start()
    await pair.master.create_topic("T")
    await pair.master.fill(3)
    await pair.same()
    await pair.master.ask(of_java(heartbeat(consume_type="CONSUME_ACTIVELY")))
    reset = {"topic": "T", "group": "G", "timestamp": "0", "isForce": "true"}
    await pair.master.done(RequestCode.INVOKE_BROKER_TO_RESET_OFFSET, reset)
    await pair.tables()
    await pair.master.crash()
    assert (await pair.slave.ask(java_pull(1))).body
    await pair.slave.commit(2, "G")
    await pair.master.start()
    assert (await pair.master.ask(java_pull(2))).ext["nextBeginOffset"] == "0"
