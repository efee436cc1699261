"""A master that carries unread messages, and its slaves."""

import asyncio
import shutil
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from ledgermq.broker.ha import tables
from ledgermq.broker.ha.protocol import READS_PARCELS, encode_position
from ledgermq.broker.ha.replication import Replication
from ledgermq.broker.standalone import known_slaves, lost_records
from ledgermq.broker.store_tools.backup import back_up, restore
from ledgermq.broker.store_tools.export_store import write_java_store
from ledgermq.dledger.errors import CallerError
from ledgermq.remoting.bodies.route import MISSING_COPIES, DiskState
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.names import PARCEL_TOPIC
from tests.integration.admin.conftest import mqadmin
from tests.integration.broker.ha.test_replication import Pair, pair  # noqa: F401
from tests.integration.broker.retention.test_carried import pull
from tests.support import until
from tests.support.brokers import HOST, service_of
from tests.support.parcels import (
    CARRYING,
    DISK_BYTES,
    FILE_BYTES,
    fill_until,
    read_from,
    send_filler,
    small_disks,
    turn_over,
)
from tests.support.requests import send_request
from tests.support.standalone import StandaloneBroker, standalone_config

# So many messages fill four log files.
DENSE = 220


@pytest.fixture(autouse=True)
def disks() -> Iterator[dict[str, int]]:
    with small_disks() as sizes:
        sizes["/slave/"] = 100 * DISK_BYTES
        yield sizes


@pytest.fixture
def both(pair: Pair) -> Pair:  # noqa: F811
    return pair


async def with_backlog(master: StandaloneBroker, count: int = 20, **more: Any) -> list[bytes]:
    await master.start(**CARRYING | more)
    await master.create_topic("T")
    await master.create_group("CG")
    bodies = await master.fill(count)
    await master.app.node.put_offsets({("CG", "T", 0): 0})
    return bodies


async def served(broker: StandaloneBroker, offset: int = 0) -> list[bytes]:
    return [message.body for message in await read_from(broker.ask, "T", offset)]


async def carried(master: StandaloneBroker) -> None:
    await turn_over(master.ask, master.app)
    await master.trimmed()


async def copied(both: Pair) -> None:
    master, slave = both.master.master, both.slave.master
    await until(lambda: slave.dispatched_pos == master.end_pos, what="a slave with all")
    await both.tables()


@asynccontextmanager
async def silent_slave(
    master: StandaloneBroker, greeting: bytes = b""
) -> AsyncIterator[asyncio.StreamReader]:
    """Connect as a slave that has the whole log, and then acknowledges nothing."""
    reader, writer = await asyncio.open_connection(HOST, master.app.config.ha_port)
    writer.write(greeting + encode_position(master.master.dispatched_pos))
    try:
        yield reader
    finally:
        writer.close()
        await until(lambda: not master.master.copies.held, what="a disconnection")


async def old_slave_visits(master: StandaloneBroker) -> None:
    async with silent_slave(master):
        await until(lambda: master.master.copies.held, what="a slave")


@pytest.mark.thorough
async def test_a_slave_serves_carried_messages_also_after_restart_and_promotion(
    both: Pair, disks: dict[str, int]
) -> None:
    master, slave = both.master, both.slave
    disks["/slave/"] = DISK_BYTES
    bodies = await with_backlog(master)
    await slave.start(**CARRYING)
    await copied(both)
    while slave.app.reader.min_offset("T", 0) < len(bodies):
        await send_filler(master.ask, master.app)
        await copied(both)
    assert await served(master) == await served(slave) == bodies
    await slave.restart(kill=True)
    assert await served(slave) == bodies
    await master.crash()
    await slave.restart(broker_role="ASYNC_MASTER", broker_id=0)
    assert await slave.send("T", b"new") == len(bodies)
    await carried(slave)
    assert await served(slave) == [*bodies, b"new"]


async def test_a_new_slave_continues_a_queue_behind_its_carried_messages(both: Pair) -> None:
    master, slave = both.master, both.slave
    bodies = await with_backlog(master)
    await master.commit(5)
    await carried(master)
    await slave.start(**CARRYING)
    await copied(both)
    assert await served(slave, 5) == bodies[5:]
    await slave.restart(kill=True)
    await copied(both)
    await master.crash()
    await slave.restart(broker_role="ASYNC_MASTER", broker_id=0)
    assert slave.app.node.query_offset("CG", "T", 0) == 5
    assert await slave.send("T", b"new") == len(bodies)
    assert await served(slave, 5) == [*bodies[5:], b"new"]


@pytest.mark.thorough
async def test_a_slave_keeps_a_file_until_it_has_its_parcels(both: Pair) -> None:
    master, slave = both.master, both.slave
    await with_backlog(master)
    await slave.start(**CARRYING)
    await copied(both)
    follower = service_of(slave.app, Replication).follower
    assert follower is not None
    await follower.close()
    await carried(master)
    await both.tables()
    await both.tables()
    assert slave.app.node.masters_begin_pos == 0


async def follows(both: Pair, bodies: list[bytes]) -> None:
    """Send until the master's log is replaced twice; the slave must always have the backlog."""
    master, slave = both.master, both.slave
    for _ in range(2):
        end_pos = master.master.end_pos
        while master.master.begin_pos < end_pos:
            if (
                await send_filler(master.ask, master.app)
            ).code == ResponseCode.SERVICE_NOT_AVAILABLE:
                await until(master.app.node.room, what="room for sends")
            await until(lambda: slave.master.dispatched_pos == master.master.end_pos)
            assert slave.master.gauge.use.free > 0
            await slave.master.parcels.catalog.scan()
            assert slave.master.parcels.first_offset(("T", 0)) == 0
    assert await served(slave) == bodies


@pytest.mark.parametrize("role", ["SYNC_MASTER", "ASYNC_MASTER"])
@pytest.mark.parametrize("has_group", [True, False])
@pytest.mark.thorough
async def test_a_slave_with_an_equal_disk_follows_a_carrying_master(
    both: Pair, disks: dict[str, int], monkeypatch: pytest.MonkeyPatch, role: str, has_group: bool
) -> None:
    master, slave = both.master, both.slave
    disks["/slave/"] = DISK_BYTES
    monkeypatch.setattr(tables, "INTERVAL_S", 600)
    bodies = await with_backlog(master, DENSE, broker_role=role)
    if not has_group:
        await master.done(
            RequestCode.DELETE_SUBSCRIPTIONGROUP, {"groupName": "CG", "cleanOffset": "true"}
        )
    await slave.start(**CARRYING)
    await copied(both)
    await follows(both, bodies)


@pytest.mark.thorough
async def test_a_returning_slave_removes_no_file_before_it_has_its_parcels(
    both: Pair, disks: dict[str, int]
) -> None:
    master, slave = both.master, both.slave
    # On these disks, a master can count a file that it has just removed as free twice.
    disks["/slave/"] = DISK_BYTES + FILE_BYTES
    bodies = await with_backlog(master, DENSE)
    await slave.start(**CARRYING)
    await fill_until(master.ask, master.app, lambda: master.master.end_pos > 12 * FILE_BYTES)
    await copied(both)
    await slave.stop()
    await fill_until(master.ask, master.app, lambda: master.master.begin_pos >= 9 * FILE_BYTES)
    await slave.start()

    async def has_all() -> bool:
        await slave.master.parcels.catalog.scan()
        assert slave.master.parcels.first_offset(("T", 0)) == 0
        return slave.master.dispatched_pos == master.master.end_pos

    await until(has_all, what="a slave with all")
    assert await served(slave) == bodies


@pytest.mark.thorough
async def test_a_full_slave_stays_away_until_the_masters_log_fits(
    both: Pair, disks: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    master, slave = both.master, both.slave
    disks["/slave/"] = DISK_BYTES // 2
    monkeypatch.setattr("ledgermq.broker.ha.slave.HEARTBEAT_S", 0.2)
    bodies = await with_backlog(master, DENSE)
    await slave.start(**CARRYING)
    await copied(both)
    await fill_until(master.ask, master.app, lambda: master.master.end_pos > 10 * FILE_BYTES)
    await until(lambda: not master.master.copies.held, what="a disconnection")
    assert slave.master.gauge.state is DiskState.FULL
    assert await served(slave) == bodies
    await master.commit(len(bodies))
    await copied(both)


@pytest.mark.thorough
async def test_a_smaller_slave_is_not_stopped_by_a_topic_that_nobody_reads(
    both: Pair, disks: dict[str, int]
) -> None:
    master, slave = both.master, both.slave
    disks |= {"/master/": 100 * DISK_BYTES, "/slave/": DISK_BYTES}
    await master.start(**CARRYING)
    await master.create_topic("T")
    await master.fill(20)
    await slave.start(**CARRYING)
    await copied(both)
    await fill_until(master.ask, master.app, lambda: master.master.end_pos > 2 * DISK_BYTES)
    await copied(both)


@pytest.mark.thorough
async def test_a_silent_slave_does_not_stop_an_asynchronous_master(both: Pair) -> None:
    master = both.master
    bodies = await with_backlog(master, DENSE, slave_timeout_ms=600_000)
    async with silent_slave(master, READS_PARCELS + encode_position(1)):
        await carried(master)
    assert await served(master) == bodies


@pytest.mark.parametrize("lost", [("consumequeue",), ("consumequeue", "snapshot", "checkpoint")])
@pytest.mark.thorough
async def test_rebuilt_queues_continue_behind_their_carried_messages(
    both: Pair, lost: tuple[str, ...]
) -> None:
    master = both.master
    bodies = await with_backlog(master)
    await master.commit(5)
    await carried(master)
    await master.stop()
    for path in (master.folder / name for name in (*lost, "config/users.secret")):
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    await master.start()
    assert master.app.metadata.topics[PARCEL_TOPIC].perm == 0
    assert (master.folder / "config/users.secret").read_bytes()[0] == 3
    assert master.app.node.query_offset("CG", "T", 0) == 5
    assert await master.send("T", b"new") == len(bodies)
    assert await served(master, 5) == [*bodies[5:], b"new"]


@pytest.mark.parametrize("is_new", [False, True])
@pytest.mark.thorough
async def test_carried_messages_of_a_deleted_topic_stay_deleted(both: Pair, is_new: bool) -> None:
    master, slave = both.master, both.slave
    await with_backlog(master)
    await carried(master)
    if not is_new:
        await slave.start(**CARRYING)
        await copied(both)
    await master.delete_topic("T")
    await master.create_topic("T")
    if is_new:
        await slave.start(**CARRYING)
    await copied(both)
    for broker in (master, slave):
        await broker.restart(kill=True)
        assert broker.app.reader.max_offset("T", 0) == 0
    bodies = [b"new %d" % n for n in range(30)]
    for body in bodies:
        await master.send("T", body)
    await copied(both)
    await carried(master)
    await copied(both)
    assert await served(master) == await served(slave) == bodies


@pytest.mark.thorough
async def test_a_file_waits_for_the_slaves_and_a_kill_there_loses_nothing(both: Pair) -> None:
    master = both.master
    bodies = await with_backlog(master, slave_timeout_ms=60_000)
    async with silent_slave(master, READS_PARCELS + encode_position(1)):
        await fill_until(master.ask, master.app, lambda: master.master.parcels.catalog.is_used)
        await until(lambda: master.master.copies._changed._waiters, what="a wait for the slave")
        assert master.master.begin_pos == 0
        parcels = master.master.reader.max_offset(PARCEL_TOPIC, 0)
        await master.crash()
    await master.start(slave_timeout_ms=1)
    async with silent_slave(master, READS_PARCELS + encode_position(1)):
        await fill_until(master.ask, master.app, lambda: master.master.begin_pos)
        await master.trimmed()
        assert master.master.reader.max_offset(PARCEL_TOPIC, 0) == parcels
        await carried(master)
    assert await served(master) == bodies


@pytest.mark.parametrize("remedy", ["upgrade", "delete"])
@pytest.mark.thorough
async def test_an_absent_old_slave_prevents_parcels(both: Pair, remedy: str) -> None:
    master = both.master
    bodies = await with_backlog(master)
    await old_slave_visits(master)
    await master.restart(kill=True)
    await fill_until(master.ask, master.app, lambda: master.master.gauge.action.blocking)
    assert not master.app.metadata.has_parcels
    assert not (master.folder / "config/users.secret").exists()
    if remedy == "upgrade":
        await both.slave.start(**CARRYING)
    else:
        (master.folder / "has-slaves").unlink()
    await carried(master)
    assert await served(master) == bodies


@pytest.mark.thorough
async def test_an_old_slave_is_forgotten_with_its_position(both: Pair) -> None:
    master = both.master
    await master.start(**CARRYING)
    await send_filler(master.ask, master.app)
    await old_slave_visits(master)
    assert not master.master.slaves.all_read_parcels(master.master.begin_pos)
    await carried(master)
    assert master.master.slaves.all_read_parcels(master.master.begin_pos)


@pytest.mark.thorough
async def test_a_known_slave_does_not_stand_for_an_old_one_on_its_host(both: Pair) -> None:
    master, slaves = both.master, (await both.master.start(**CARRYING)).master.slaves
    await both.slave.start(**CARRYING)
    await until(lambda: master.master.copies.held, what="a slave")
    slaves.connected(old := known_slaves.Slave(HOST, 1, None))
    slaves.lost(old, 0)
    await both.slave.stop()
    await until(lambda: not master.master.copies.held, what="a disconnection")
    await both.slave.start()
    await until(lambda: master.master.copies.held, what="a slave")
    assert not slaves.all_read_parcels(0)


@pytest.mark.thorough
async def test_an_upgraded_master_waits_for_its_unknown_slaves(
    both: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    both.master.folder.mkdir(parents=True)
    (both.master.folder / "has-slaves").touch()
    monkeypatch.setattr(known_slaves, "_CONNECTS_MS", 0)
    slaves = (await both.master.start(**CARRYING)).master.slaves
    assert not slaves.all_read_parcels(0)
    await both.slave.start(**CARRYING)
    await until(lambda: slaves.all_read_parcels(0), what="a known slave")


@pytest.mark.thorough
async def test_an_old_slave_is_refused_after_the_first_parcel(both: Pair) -> None:
    master = both.master
    await with_backlog(master)
    await carried(master)
    await master.restart()
    async with silent_slave(master) as reader:
        assert await reader.read() == b""
    reason = service_of(master.app, Replication).status()[MISSING_COPIES]
    assert "Install the master's release" in reason


@pytest.mark.thorough
async def test_a_slave_that_has_got_no_record_starts_again(both: Pair) -> None:
    master, slave = both.master, both.slave
    bodies = await with_backlog(master)
    await carried(master)
    server = service_of(master.app, Replication).server
    assert server is not None
    await server.close()
    await slave.start(**CARRYING)
    await until(lambda: slave.master.begin_pos, what="the master's begin")
    await slave.stop()
    await master.restart()
    await slave.start()
    await copied(both)
    assert await served(slave) == bodies


def damage(master: StandaloneBroker, pos: int) -> None:
    with (master.folder / "commitlog" / f"{pos - pos % FILE_BYTES:020d}").open("r+b") as file:
        file.seek(pos % FILE_BYTES)
        file.write(b"\xff" * 4)


async def around_holes(broker: StandaloneBroker) -> list[bytes]:
    return [message.body for message in await pull(broker)]


@pytest.mark.parametrize("is_new", [False, True])
@pytest.mark.thorough
async def test_a_promoted_slave_has_the_messages_before_a_lost_one(
    both: Pair, disks: dict[str, int], caplog: pytest.LogCaptureFixture, is_new: bool
) -> None:
    master, slave = both.master, both.slave
    disks["/slave/"] = DISK_BYTES
    bodies = await with_backlog(master)
    if not is_new:
        await slave.start(**CARRYING)
        await copied(both)
    damage(master, (await read_from(master.ask, "T"))[7].physical_offset + 500)
    assert await around_holes(master) == bodies[:7] + bodies[8:]
    if not is_new:
        assert f"The slave at {HOST} with brokerId 1 may have an intact copy" in caplog.text
        assert await served(slave) == bodies
    for _ in range(3):
        end_pos = master.master.end_pos
        while master.master.begin_pos < end_pos:
            await fill_until(
                master.ask, master.app, lambda at=master.master.end_pos: master.master.end_pos > at
            )
            if not is_new:
                await copied(both)
    if is_new:
        await slave.start(**CARRYING)
    await copied(both)
    await master.crash()
    await slave.restart(broker_role="ASYNC_MASTER", broker_id=0)
    await carried(slave)
    assert await around_holes(slave) == bodies[:7] + bodies[8:]
    assert caplog.text.count("is lost") == 1


async def test_doctor_shows_a_lost_message_at_the_slave(
    both: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    master, names = both.master, both.master._more["namesrv_addr"][0]
    await with_backlog(master, 3)
    await both.slave.start(**CARRYING)
    await copied(both)
    damage(master, (await read_from(master.ask, "T"))[1].physical_offset + 500)
    await around_holes(master)
    said = " ".join((await mqadmin("doctor", "-n", names)).out.split())
    assert said.count("the message at offset 1 of topic T, queue 0 is lost") == 1
    assert f"The slave {both.slave.app.config.address} may have them" in said
    words = said[said.index("queryMsgById") :].split()[:5]
    assert "T-0-1-" in (await mqadmin(*words)).out
    monkeypatch.setattr(lost_records, "_REPORTED_MS", 0)
    assert "is lost" not in (await mqadmin("doctor", "-n", names)).out


@pytest.mark.parametrize("is_carried", [False, True])
@pytest.mark.thorough
async def test_a_slave_refuses_a_damaged_message_that_its_master_has(
    both: Pair, is_carried: bool
) -> None:
    master, slave = both.master, both.slave
    bodies = await with_backlog(master)
    pos = (await read_from(master.ask, "T"))[0].physical_offset + 500
    if is_carried:
        await carried(master)
        pos = master.master.parcels.catalog.pieces(("T", 0))[0].pos + 500
    await slave.start(**CARRYING)
    await copied(both)
    damage(slave, pos)
    for _ in range(2):
        reply = await slave.pull("T")
        assert (reply.code, "damaged at byte" in reply.remark) == (1, True)
    assert await served(master) == bodies


@pytest.mark.thorough
async def test_a_backup_has_the_carried_messages_and_java_gets_no_store(
    both: Pair, tmp_path: Path
) -> None:
    master = both.master
    bodies = await with_backlog(master)
    await carried(master)
    await master.stop()
    back_up(master.app.config, tmp_path / "backup", print)
    with pytest.raises(CallerError, match="would open this store, and skip"):
        write_java_store([master.app.config], tmp_path / "java", print)
    other = StandaloneBroker(tmp_path / "other", **CARRYING)
    restore(standalone_config(other.folder, **CARRYING), tmp_path / "backup", print)
    assert (other.folder / "config/users.secret").read_bytes()[0] == 3
    async with other:
        assert await served(other) == bodies
        assert (await other.ask(send_request("T"))).ext["queueOffset"] == str(len(bodies))


@pytest.mark.thorough
async def test_a_backup_that_retention_overtakes_is_refused(both: Pair, tmp_path: Path) -> None:
    master, loop = both.master, asyncio.get_running_loop()
    await with_backlog(master)

    def slow_copy(_step: str) -> None:
        asyncio.run_coroutine_threadsafe(carried(master), loop).result()

    with pytest.raises(CallerError, match="before the backup had it"):
        await asyncio.to_thread(back_up, master.app.config, tmp_path / "backup", slow_copy)
