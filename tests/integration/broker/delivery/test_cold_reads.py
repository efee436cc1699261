"""Pops, pulls and searches on a log that is not in the page cache."""

from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from ledgermq.base.clock import mono_ms, wall_ms
from ledgermq.broker.consumers import filter_conflicts
from ledgermq.broker.consumers.health.queues import Queues
from ledgermq.broker.log import reader, scanned_records
from ledgermq.broker.queues import pulls as queue_pulls
from ledgermq.broker.queues.consume_queue import Unit
from ledgermq.broker.requests.pop import by_key, search
from ledgermq.broker.requests.pull import pulls
from ledgermq.remoting.message import decode_records
from tests.support import until
from tests.support.pops import BY_KEY, HOLD_MS, LATER_MS, Keys, bodies, pop_request, started
from tests.support.requests import group_request, pull_request, topic_request


class ColdDisk:
    """Each record needs a read of its own, which takes `read_ms` on the readers' clocks."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, read_ms: int) -> None:
        self.reads, self._read_ms, self._patch = 0, read_ms, monkeypatch

    async def insert(self, keys: Keys) -> None:
        app = await keys.group.leader()
        source, popped = app.reader._source, app.requests.popped
        read_at, now_ms, start_ms = source.read_at, popped.now_ms, mono_ms()

        async def read(pos: int, size: int) -> bytes:
            self.reads += 1
            return await read_at(pos, size)

        # The survey of the consumer groups reads at its own times, which must not count.
        self._patch.setattr(Queues, "_add_times", AsyncMock())
        self._patch.setattr(source, "gather_nowait", lambda _: None)
        self._patch.setattr(source, "read_at", read)
        self._patch.setattr(queue_pulls, "_MAX_GAP_BYTES", -1)
        self._patch.setattr(popped, "now_ms", lambda: now_ms() + self.reads * self._read_ms)
        for module in (reader, search, pulls, filter_conflicts):
            self._patch.setattr(module, "mono_ms", lambda: start_ms + self.reads * self._read_ms)


def numbered(keys: str, count: int) -> str:
    return " ".join(f"{key}{number}" for number in range(count) for key in keys)


async def test_an_ordered_worker_needs_about_one_read_for_each_message(tmp_path, monkeypatch):
    async with started(tmp_path) as keys:
        await keys.send(numbered("ab", 40))
        await keys.send(numbered("c", 40), 1)
        await (disk := ColdDisk(monkeypatch, 4)).insert(keys)
        for number in range(40):
            reply = await keys.ask(pop_request(lmqPerKey=1))
            assert sorted(bodies(reply).split()) == [f"{key}{number}" for key in "abc"]
            assert disk.reads <= 3 * (number + 1) + 2 * by_key._SCAN_MS // 4
            await keys.ack(reply, bodies(reply))
        assert disk.reads == 120


async def test_an_ordered_worker_reads_no_message_with_another_tag(tmp_path, monkeypatch):
    async with started(tmp_path) as keys:
        for number in range(4):
            await keys.send(numbered("ab", 10), TAGS="other")
            await keys.send(f"a{number}!", TAGS="own")
        await (disk := ColdDisk(monkeypatch, 4)).insert(keys)
        for number in range(4):
            reply = await keys.pop(f"a{number}!", lmqPerKey=1, exp="own", expType="TAG")
            await keys.ack(reply, bodies(reply))
        assert disk.reads == 4
        await keys.pop("", exp="own", expType="TAG")
        assert await keys.stored() == 84


async def test_skipped_tags_hide_no_message_from_another_group(tmp_path: Path) -> None:
    async with started(tmp_path) as keys:
        await keys.ask(group_request("Other", BY_KEY))
        for number, tag in enumerate(["own", "other"] * 3):
            await keys.send(f"a{number}", TAGS=tag)
        first = await keys.pop("a0", lmqPerKey=1, maxMsgNums=1, consumerGroup="Other")
        await keys.pop("a0 a2 a4", exp="own", expType="TAG")
        await keys.ack(first, "a0", consumerGroup="Other")
        await keys.pop("a1 a2 a3 a4 a5", consumerGroup="Other")


@pytest.mark.parametrize("is_leased", [True, False], ids=["leased", "always ready"])
async def test_a_stuck_key_hides_no_key_behind_it(tmp_path: Path, monkeypatch, is_leased) -> None:
    async with started(tmp_path) as keys:
        await keys.send(numbered("a", 30) + " b0")
        await ColdDisk(monkeypatch, 100).insert(keys)
        reply = await keys.pop("a0", lmqPerKey=1)
        for _ in range(0 if is_leased else 29):
            await keys.ack(reply, "a0", invisibleTime=0, suspend="true")
            reply = await keys.pop("a0", lmqPerKey=1)
        await keys.pop("b0", lmqPerKey=1)


@pytest.mark.parametrize(
    ("attributes", "order"), [("", "false"), ("", "true"), (BY_KEY, "true")], ids=str
)
async def test_a_lease_counts_from_its_grant(tmp_path, monkeypatch, attributes, order) -> None:
    async with started(tmp_path, attributes) as keys:
        await keys.send("a1 b1")
        await ColdDisk(monkeypatch, 2 * LATER_MS).insert(keys)
        reply = await keys.pop("a1", order=order)
        popped = (await keys.group.leader()).requests.popped
        assert 0 <= popped.now_ms() - int(reply.ext["popTime"]) < HOLD_MS
        table = next(iter(popped.keys._kept.values())).table if attributes else None
        ends_ms = table.next_ms if table else popped.invisible()[0].note.visible_ms(popped.now_ms())
        assert ends_ms == int(reply.ext["popTime"]) + LATER_MS


async def test_pops_and_pulls_return_what_they_have_read_in_time(tmp_path, monkeypatch) -> None:
    async with started(tmp_path, "") as keys:
        await keys.send(numbered("a", 5))
        await keys.send(numbered("b", 5), 1)
        await ColdDisk(monkeypatch, 100).insert(keys)
        popped = [bodies(await keys.ask(pop_request())).split()]
        while sum(map(len, popped)) < 10:
            popped.append(bodies(await keys.ask(pop_request())).split())
        assert max(map(len, popped)) == 3
        assert sorted(body for some in popped for body in some) == sorted(numbered("ab", 5).split())
        pulled = await keys.ask(pull_request("T", 0))
        assert [m.queue_offset for m in decode_records(pulled.body)] == [0, 1, 2]
        assert pulled.ext["nextBeginOffset"] == "3"


async def test_a_pop_with_a_filter_stores_its_progress(tmp_path: Path, monkeypatch) -> None:
    async with started(tmp_path, "", enable_property_filter=True) as keys:
        await keys.send(numbered("a", 20))
        await keys.send("b1", wanted="1")
        await (disk := ColdDisk(monkeypatch, 100)).insert(keys)
        await keys.pop("", expType="SQL92", exp="wanted = 1")
        assert (disk.reads, await keys.stored()) == (3, 3)
        await keys.pop("b1", expType="SQL92", exp="wanted = 1")
        assert disk.reads == 21


async def test_the_searches_of_many_queues_by_time_share_their_reads(tmp_path, monkeypatch):
    async with started(tmp_path, "") as keys:
        await keys.ask(topic_request("T", 16))
        for number in range(8):
            if number == 5:
                since_ms = wall_ms() + 1
                await until(lambda since_ms=since_ms: wall_ms() >= since_ms)
            for queue_id in range(16):
                await keys.send("a", queue_id)
        await (disk := ColdDisk(monkeypatch, 4)).insert(keys)
        search_in = (await keys.group.leader()).reader.offset_by_time
        assert [await search_in("T", n, since_ms, False) for n in range(16)] == [5] * 16
        assert disk.reads < 20
        assert [await search_in("T", n, since_ms - 1, True) for n in range(16)] == [4] * 16


def test_scanned_records_are_bounded() -> None:
    kept, record = scanned_records.ScannedRecords(), bytes(scanned_records.MAX_BYTES // 3)
    places = [("T", 0, n, Unit(n, 1, 0)) for n in range(3)]
    kept.add(places, [record] * 3)
    assert kept.take(places[:2]) is None
    assert kept.take(places[2:]) == [record]
    assert kept._bytes == 0
