"""Reads of a standalone commitlog: a damaged record is reported by file and byte, and passed."""

import shutil
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from ledgermq.base.clock import wall_ms
from ledgermq.broker.standalone.source import StandaloneSource
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.message import decode_record
from ledgermq.remoting.message.ids import host_offset_msg_id, pack_host
from tests.support import until
from tests.support.requests import pull_request
from tests.support.standalone import StandaloneBroker

SEGMENT_BYTES = 64 << 10


async def with_messages(broker: StandaloneBroker, count: int = 60) -> list[int]:
    """Write messages to two files; return their positions."""
    await broker.create_topic("T")
    await broker.fill(count)
    return [m.physical_offset for m in await broker.pull_all()]


def overwrite(broker: StandaloneBroker, pos: int, data: bytes) -> None:
    path = broker.folder / "commitlog" / f"{pos - pos % SEGMENT_BYTES:020d}"
    with path.open("r+b") as file:
        file.seek(pos % SEGMENT_BYTES)
        file.write(data)


def source_of(broker: StandaloneBroker) -> StandaloneSource:
    source = broker.app.reader._source
    assert isinstance(source, StandaloneSource)
    return source


async def pull_one(broker: StandaloneBroker, offset: int) -> Any:
    return await broker.ask(pull_request("T", offset, max_msg_nums=1))


@pytest.mark.parametrize("at", [4, 30, 90, 500])
@pytest.mark.parametrize("victim", [0, 7, 58])
async def test_a_broken_record_is_reported_by_file_and_byte(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, victim: int, at: int
) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        places = await with_messages(broker)
        overwrite(broker, places[victim] + at, b"\xa5\x5a")
        reply = await pull_one(broker, victim)
        assert (reply.code, reply.ext["nextBeginOffset"]) == (20, str(victim + 1))
        base = places[victim] - places[victim] % SEGMENT_BYTES
        where = f"commitlog/{base:020d} has a damaged record at byte {places[victim] - base}."
        assert where in caplog.text
        for offset in set(range(60)) - {victim}:
            reply = await pull_one(broker, offset)
            assert (reply.code, reply.ext["nextBeginOffset"]) == (0, str(offset + 1))
        assert not broker.app.failed.done()
        assert await broker.send("T", b"more") == 60


async def test_the_file_is_searched_once_for_the_records_of_a_damaged_sector(
    tmp_path: Path,
) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        places = await with_messages(broker)
        overwrite(broker, places[30] + 100, bytes(4096))
        source = source_of(broker)
        with patch.object(source, "_damage_around", wraps=source._damage_around) as search:
            codes = [(await pull_one(broker, offset)).code for offset in range(29, 35)]
        assert (codes, search.call_count) == ([0, 20, 20, 20, 20, 0], 1)


@pytest.mark.parametrize("damaged_at", [None, 2, 100])
async def test_wrong_queue_unit_stops_the_broker_and_causes_a_rebuild(
    tmp_path: Path, damaged_at: int | None
) -> None:
    """Also behind a damaged record, the unit is no reason to give its intact message up."""
    async with StandaloneBroker(tmp_path) as broker:
        places = await with_messages(broker)
        bodies = await broker.bodies()
        await broker.stop()
        path = broker.folder / "consumequeue" / "T" / "0" / f"{600:020d}"
        with path.open("r+b") as file:
            file.seek(60)
            file.write((places[33] + 1).to_bytes(8))
        await broker.start()
        assert (await pull_one(broker, 32)).code == 0
        intact = broker.master._log.read(places[20], 200)
        if damaged_at:
            overwrite(broker, places[20] + damaged_at, b"\x7f")
        reply = await pull_one(broker, 33)
        overwrite(broker, places[20], intact)
        assert reply.code == 1
        assert "unit 33 leads to byte" in str(await broker.app.failed)
        assert not broker.app.node.ready
        await broker.stop()
        assert broker.app.config.abort_path.exists()
        await broker.start()
        assert await broker.bodies() == bodies
        assert not broker.master._state.given_up
        await broker.restart()
        assert broker.master.dispatcher.units == 0, "once is enough"


async def test_given_up_queues_are_rebuilt_after_kill(
    tmp_path: Path,
) -> None:
    """The first of the two starts ends while it makes them."""
    async with StandaloneBroker(tmp_path) as broker:
        await with_messages(broker)
        bodies = await broker.bodies()
        broker.master.dispatcher.give_up_queues("a unit is wrong")
        await broker.app.failed
        await broker.stop()
        await broker.start()
        copy = broker.folder.parent / "again"
        shutil.copytree(broker.folder, copy / "store")
        assert await broker.bodies() == bodies


async def test_keys_are_found_behind_a_record_whose_head_is_broken(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        await broker.fill(9)
        (unit,) = broker.master.dispatcher.queues.get("T", 0).read(5, 1)
        await broker.stop()
        overwrite(broker, unit.physical_offset + 4, b"\1")
        await broker.start()  # its index is made from the log
        await broker.send("T", b"x", properties="KEYS\x01K\x02")
        assert broker.master.index is not None
        assert (await broker.master.index.query("T", "K", 1, 0, 1 << 60)).offsets
        await broker.stop()
        assert broker.master.is_clean


async def test_a_record_is_read_by_its_place(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        places = await with_messages(broker)
        reader = broker.app.reader
        for offset in (0, 44, 45, 59):
            record = await reader.read_record(places[offset])
            assert record is not None
            assert decode_record(record).queue_offset == offset
            message_id = host_offset_msg_id(pack_host(broker.app.config.address), places[offset])
            reply = await broker.ask(
                request(RequestCode.VIEW_MESSAGE_BY_ID, {"offset": str(places[offset])})
            )
            assert reply.body == record, message_id
        end = broker.master.end_pos
        for pos in (1, places[0] + 1, places[9] - 1, end, end + 1, SEGMENT_BYTES - 8, -1, 1 << 62):
            assert await reader.read_record(pos) is None
        await broker.delete_topic("T")
        assert await reader.read_record(places[0]) is None


async def test_bytes_of_a_body_are_no_message(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        places = await with_messages(broker, 3)
        inner = await broker.app.reader.read_record(places[0])
        assert inner is not None
        await broker.send("T", inner)
        outer = (await broker.pull_all())[-1].physical_offset
        assert await broker.app.reader.read_record(outer + 88) is None


async def test_message_removed_during_pull_is_not_damage(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await with_messages(broker)
        log = broker.master._log
        (broker.folder / "commitlog" / f"{0:020d}").unlink()
        log.drop_below(SEGMENT_BYTES)
        assert (await pull_one(broker, 3)).code == 21
        assert not broker.app.failed.done()
        assert not source_of(broker)._damage


async def test_a_search_by_time_goes_on_after_a_removal(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        places = await with_messages(broker)
        reader, last = broker.app.reader, len(places) - 1
        sent_ms = wall_ms()
        await until(lambda: wall_ms() > sent_ms, what="the next millisecond")
        await broker.send("T", b"later")
        broker.master._log.drop_below(places[last] // SEGMENT_BYTES * SEGMENT_BYTES)
        assert await reader.offset_by_time("T", 0, sent_ms + 1, False) == last + 1
        assert last // 2 < reader.min_offset("T", 0) < last
        assert not broker.app.failed.done()
