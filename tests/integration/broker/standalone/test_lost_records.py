"""A damaged record costs a master only that message: it is reported once, and then passed."""

import errno
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from unittest.mock import patch

import pytest

from ledgermq.base.clock import wall_ms
from ledgermq.broker.retention.cleaning import carrier
from ledgermq.remoting.bodies.store_reports import StoreKind, StoreReports
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.command import request
from ledgermq.remoting.message import decode_records, join_properties
from tests.integration.broker.retention.removals import (
    FILE_BYTES,
    SETTINGS,
    ask,
    remove_files,
)
from tests.integration.broker.retention.test_carried import ALL_TIMES, numbers, offset_of, pull
from tests.support import until
from tests.support.pops import ack_request, pop_request
from tests.support.requests import group_request, pull_request, send_request, topic_request
from tests.support.standalone import StandaloneBroker

COUNT = 12
# Bytes of a record; the negative ones are in its topic and its properties.
PLACES = {"size": 2, "magic": 5, "offset": 27, "body size": 87, "body": 90, "properties": -45}
THOROUGH = pytest.mark.thorough
EACH_PLACE = pytest.mark.parametrize(
    "place", [pytest.param(name, marks=() if name == "body size" else THOROUGH) for name in PLACES]
)
BOTH = pytest.mark.parametrize("is_carried", [False, True], ids=["local", "carried"])


@pytest.fixture
async def master(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[StandaloneBroker]:
    monkeypatch.setattr(carrier, "parcel_bytes", lambda _: FILE_BYTES // 2)
    async with StandaloneBroker(tmp_path, **SETTINGS) as broker:
        await ask(broker, topic_request("T", 1))
        await ask(broker, group_request("CG"))
        for n in range(COUNT):
            await send(broker, n)
        yield broker


async def send(master: StandaloneBroker, n: int, topic: str = "T", **more: str) -> None:
    properties = {"TAGS": f"t{n % 2}", "KEYS": "all"} | more
    await ask(master, send_request(topic, b"%-9d" % n, properties=join_properties(properties)))


def flip(master: StandaloneBroker, pos: int, size: int = 1) -> None:
    with master.master._log.segments.path_of(pos).open("r+b") as file:
        file.seek(pos % FILE_BYTES)
        data = file.read(size)
        file.seek(pos % FILE_BYTES)
        file.write(bytes(byte ^ 0x55 for byte in data))


async def damage(master: StandaloneBroker, offset: int, at: int = 90, topic: str = "T") -> None:
    """Change a byte in the newest copy of a message."""
    # A queue loses its first units a moment after the log.
    units = master.app.reader.queue(topic, 0).read(offset, 1)
    if units and units[0].physical_offset >= master.app.engine.begin_pos:
        pos, size, _ = units[0]
    else:
        await until(lambda: master.app.reader.queue(topic, 0).min_offset > offset)
        piece = next(master.master.parcels.carried((topic, 0), offset))
        table, n = await master.master.parcels.catalog.table(piece), offset - piece.run.first
        pos, size = piece.pos + table.starts[n], table.units[n].size
    flip(master, pos + at % size)


async def report(master: StandaloneBroker) -> str:
    reply = await ask(master, request(Code.GET_STORE_REPORTS, {}))
    return StoreReports.decode(reply.body).reports.get(StoreKind.LOST_RECORDS, "")


def without(*lost: int) -> list[int]:
    return [n for n in range(COUNT) if n not in lost]


async def popped(master: StandaloneBroker, count: int, **more: object) -> list[int]:
    found: list[int] = []
    while len(found) < count:
        reply = await ask(master, pop_request(pollTime=10_000, **more))
        found += numbers(reply)
        for message in decode_records(reply.body):
            await ask(master, ack_request(reply, message))
    await ask(master, pop_request(**more), 210)
    return found


@BOTH
@EACH_PLACE
async def test_pulls_and_carries_pass_it_and_it_is_reported_once(
    master: StandaloneBroker, caplog: pytest.LogCaptureFixture, place: str, is_carried: bool
) -> None:
    """The log names the topic, queue, offset and file once, and `doctor` does for an hour."""
    await master.commit(0)
    if is_carried:
        await remove_files(master)
    await damage(master, 5, PLACES[place])
    assert numbers(await pull(master)) == without(5)
    await master.restart()
    assert numbers(await pull(master, subscription="t1")) == without(5, *range(0, COUNT, 2))
    await remove_files(master)
    await master.restart(kill=True)
    assert numbers(await pull(master)) == without(5)
    assert (await report(master)).count("the message at offset 5 of topic T, queue 0 is lost") == 1
    assert (caplog.text.count("is lost"), "retention removes" in caplog.text) == (1, False)


@BOTH
@pytest.mark.parametrize(
    "lost",
    [(0, 4, 5), *(pytest.param(lost, marks=THOROUGH) for lost in [(COUNT - 1,), range(COUNT)])],
    ids=str,
)
async def test_a_carry_finds_it_and_keeps_all_others(
    master: StandaloneBroker,
    caplog: pytest.LogCaptureFixture,
    lost: Sequence[int],
    is_carried: bool,
) -> None:
    if is_carried:
        await remove_files(master)
    for offset in lost:
        await damage(master, offset)
    await remove_files(master)
    await send(master, COUNT)
    await master.restart(kill=True)
    await remove_files(master)
    assert await offset_of(master, Code.QUERY_CONSUMER_OFFSET, consumerGroup="CG") == 0
    assert await popped(master, COUNT + 1 - len(lost)) == [*without(*lost), COUNT]
    assert "retention removes" not in caplog.text
    assert "an old log file stays" not in caplog.text


@BOTH
@pytest.mark.parametrize("order", ["false", "true"])
async def test_pops_pass_it(master: StandaloneBroker, order: str, is_carried: bool) -> None:
    if is_carried:
        await remove_files(master)
    for offset in 4, COUNT - 1:
        await damage(master, offset)
    assert await popped(master, COUNT - 2, order=order) == without(4, COUNT - 1)
    await until(lambda: master.app.node.query_offset("CG", "T", 0) == COUNT, what="no lag")


@BOTH
@pytest.mark.parametrize("order", ["false", "true"])
async def test_the_others_of_a_pop_are_redelivered(
    master: StandaloneBroker, caplog: pytest.LogCaptureFixture, order: str, is_carried: bool
) -> None:
    if is_carried:
        await remove_files(master)
    reply = await ask(master, pop_request(order=order))
    for offset in 0, 4:
        await damage(master, offset)
    for message in decode_records(reply.body):
        await ask(master, ack_request(reply, message, invisibleTime=0))
    assert sorted(await popped(master, COUNT - 2, order=order)) == without(0, 4)
    assert "cannot redeliver" not in caplog.text


@BOTH
async def test_queries_pass_it(master: StandaloneBroker, is_carried: bool) -> None:
    sent_ms = wall_ms()
    await until(lambda: wall_ms() > sent_ms, what="the next millisecond")
    await send(master, COUNT)
    before = await pull(master)
    if is_carried:
        await remove_files(master)
    for offset in 2, 3, 6:
        await damage(master, offset)
    await ask(
        master, request(Code.VIEW_MESSAGE_BY_ID, {"offset": str(before[2].physical_offset)}), 1
    )
    by_key = request(Code.QUERY_MESSAGE, {"topic": "T", "key": "all", **ALL_TIMES})
    assert sorted(numbers(await ask(master, by_key))) == [*without(2, 3, 6), COUNT]
    at = str(sent_ms + 1)
    assert await offset_of(master, Code.SEARCH_OFFSET_BY_TIMESTAMP, timestamp=at) == COUNT
    assert await master.app.reader.store_time_at("T", 0, 2) == before[4].store_timestamp_ms


async def test_delayed_messages_pass_it(master: StandaloneBroker) -> None:
    await master.restart(message_delay_levels_ms=(3_600_000,))
    await ask(master, topic_request("D", 1))
    for n in range(4):
        await send(master, n, "D", DELAY="1")
    for offset in 1, 3:
        await damage(master, offset, topic="SCHEDULE_TOPIC_XXXX")
    await master.restart(message_delay_levels_ms=(1,))
    await until(lambda: master.app.reader.max_offset("D", 0) == 2, what="the deliveries")
    await remove_files(master)
    assert numbers(await pull(master, topic="D")) == [0, 2]


@EACH_PLACE
@THOROUGH
async def test_timers_start_behind_it(master: StandaloneBroker, place: str) -> None:
    """Their start scans the log's end for the copies that they have made."""
    await master.restart(message_delay_levels_ms=(1,))
    await send(master, COUNT, DELAY="1")
    await until(lambda: master.app.reader.max_offset("T", 0) > COUNT, what="the delivery")
    await send(master, COUNT + 1)
    await damage(master, COUNT + 1, PLACES[place])
    await master.restart()
    await send(master, COUNT + 2, DELAY="1")
    await until(lambda: master.app.reader.max_offset("T", 0) > COUNT + 2, what="the delivery")
    await remove_files(master)
    assert numbers(await pull(master)) == [*without(), COUNT, COUNT + 2]


@pytest.mark.parametrize(
    ("start", "size", "lost"),
    [(-10, 1, ()), (30, 1, ()), (30, 24 * COUNT, (0,)), (-10, 24 * COUNT + 30, (0,))],
    ids=["directory", "table", "table and record", "all three"],
)
@THOROUGH
async def test_the_records_of_a_parcel_outlast_its_directory_and_table(
    master: StandaloneBroker, start: int, size: int, lost: tuple[int, ...]
) -> None:
    await remove_files(master)
    (piece,) = master.master.parcels.carried(("T", 0))
    await master.stop()
    flip(master, piece.pos + start, size)
    for _ in range(2):
        await master.start()
        assert numbers(await pull(master, 1, subscription="t1")) == [*range(1, COUNT, 2)]
        await remove_files(master)
        assert numbers(await pull(master, len(lost))) == without(*lost)
        assert (await report(master)).count("damaged record") == bool(lost or start < 0)
        await master.stop()


@BOTH
@pytest.mark.parametrize("fault", ["error", "short read", "one wrong read"])
@pytest.mark.traceback("Input/output error")
async def test_a_failing_disk_loses_nothing(
    master: StandaloneBroker, fault: str, is_carried: bool
) -> None:
    """After an I/O error or a short read, the request fails, and the message stays."""
    if is_carried:
        await remove_files(master)
    real, wrong_reads, body = master.disk.pread, [], b"%-9d" % 5

    def pread(fd: int, size: int, offset: int) -> bytes:
        data = real(fd, size, offset)
        if body not in data or (fault == "one wrong read" and wrong_reads):
            return data
        wrong_reads.append(offset)
        if fault == "error":
            raise OSError(errno.EIO, "Input/output error")
        return data[: data.index(body)] if fault == "short read" else data.replace(body, bytes(9))

    with (
        patch.object(master.disk, "pread", pread),
        patch.object(master.disk, "pread_cached", return_value=None),
        patch.object(master.disk, "gather_cached", return_value=None),
    ):
        await ask(master, pull_request("T", 0), 1)
        if fault != "one wrong read":
            await ask(master, pull_request("T", 0), 1)
    assert (numbers(await pull(master)), await report(master)) == (without(), "")


async def test_a_start_after_a_kill_accepts_reported_damage(master: StandaloneBroker) -> None:
    await master.restart(flush_consume_queue_thorough_interval_ms=3_600_000)
    for n in COUNT, COUNT + 1:
        await send(master, n)
    await damage(master, COUNT)
    await pull(master)
    await until(lambda: master.master._keeper.saved_pos == master.master.end_pos, timeout_s=2)
    await master.restart(kill=True)
    assert numbers(await pull(master)) == [*without(), COUNT + 1]


@THOROUGH
async def test_a_repaired_file_and_a_new_topic_lose_nothing(master: StandaloneBroker) -> None:
    await damage(master, 1)
    assert numbers(await pull(master)) == without(1)
    await damage(master, 1)  # the second change undoes the first one
    await master.restart()
    assert numbers(await pull(master)) == without()
    await damage(master, 1)
    await pull(master)
    await master.delete_topic("T")
    await ask(master, topic_request("T", 1))
    for n in range(3):
        await send(master, n)
    await remove_files(master)
    await master.restart()
    assert numbers(await pull(master)) == [0, 1, 2]
