"""Each encoder stores the same records and sends the same responses as the handlers."""

import re
from collections import Counter
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from hypothesis import strategies as st

from ledgermq.remoting import frame
from ledgermq.remoting.bodies.layout import Phase, TopicLayout
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.message import MAX_PROPERTIES_BYTES
from ledgermq.remoting.message.batch import BatchItem
from ledgermq.remoting.message.record import decode_record
from ledgermq.remoting.names import INTERNAL_TOPIC
from tests.golden.captured import frames as golden_frames
from tests.support.fuzz import attacked, mutated
from tests.unit.broker.fakes import topic

from .clients import Client, Served, running
from .frames import BATCHES, MAX_BODY, SENDS, TOPICS, batch, forwarded, plain, v2, whole

KINDS = pytest.mark.parametrize("kind", ["group", "master", "sync master"])
KEY = "UNIQ_KEY\x01FD01\x02"
HALF = KEY + "TRAN_MSG\x01true\x02PGROUP\x01PG\x02"
PRIORITY = KEY + "_SYS_MSG_PRIORITY_\x01"
# Bytes of properties that are left after the broker has added its own.
ROOM = MAX_PROPERTIES_BYTES - len("CLUSTER\x01C\x02")

TAKEN = {
    "plain": plain(),
    "no body": plain(b""),
    "no properties": plain(i=None),
    "no last separator": plain(i="TAGS\x01标签"),
    "compressed": plain(f="1"),
    "reconsumed": plain(j="3"),
    "largest body": plain(bytes(MAX_BODY)),
    "last write queue": plain(b="Wide", e="1"),
    "no write permission": plain(b="ReadOnly"),
    "longest topic": plain(b="L" * 127),
    "our own client": frame.encode(RemotingCommand(310, v2(), b"x", opaque=3))[4:],
    "forwarded": forwarded(plain()),
    "forwarded from IPv6": forwarded(plain(), "[::1]:5"),
    "forwarded timer": forwarded(plain(i=KEY + "TIMER_DELAY_SEC\x0150")),
    "delay level": plain(i=KEY + "DELAY\x019\x02"),
    "delay level 0": plain(i="DELAY\x010\x02"),
    "timer": plain(i=KEY + "TIMER_DELAY_MS\x015000\x02", f="1"),
    "timer without a key": plain(i="TIMER_DELAY_SEC\x013000\x02"),
    "timer in the past": plain(i=KEY + "TIMER_DELIVER_MS\x015\x02"),
    "first attempt": plain(once="true", i="UNIQ_KEY\x01own\x02"),
    "resembles a delay": plain(i="MODEL\x01x\x02"),
    "half": plain(i=HALF, f="4"),
    "half without its flag": plain(i=HALF),
    "delayed half": plain(i=HALF + "DELAY\x013\x02", f="5"),
    "priority": plain(b="Levels", i=PRIORITY + "1\x02"),
    "priority above the last level": plain(b="Levels", e="-1", i=PRIORITY + "99"),
    "no priority": plain(b="Levels"),
    "priority with a key": plain(b="Levels", i=PRIORITY + "3\x02__SHARDINGKEY\x01k"),
    "delayed priority": plain(b="Levels", i=PRIORITY + "3\x02TIMER_DELAY_MS\x015000"),
    "half with a priority": plain(b="Levels", i=HALF + "_SYS_MSG_PRIORITY_\x013", f="4"),
}
LEFT = {
    "delay level above the last": plain(i="DELAY\x0199\x02"),
    "priority is no number": plain(b="Levels", i=PRIORITY + "high"),
    "batch with priorities": batch(BatchItem(0, b"", f"{PRIORITY}1".encode()), b="Levels"),
    "body too large": plain(bytes(MAX_BODY + 1)),
    "properties too long": plain(i="k\x01".ljust(ROOM, "v")),
    "properties too long once delayed": plain(i="DELAY\x013\x02k\x01".ljust(ROOM - 9, "v")),
    "read-only queue": plain(b="Wide", e="2"),
    "random queue": plain(e="-1"),
    "unknown topic": plain(b="Missing"),
    "retry topic": plain(b="%RETRY%G", e="0"),
    "internal topic": plain(b=INTERNAL_TOPIC, e="0"),
    "topic of delayed messages": plain(b="SCHEDULE_TOPIC_XXXX"),
    "names the internal topic": plain(i=f"X\x01{INTERNAL_TOPIC}\x02"),
    "transaction flag without the property": plain(f="4"),
    "unknown flag": plain(f="16"),
    "delay is no number": plain(i="DELAY\x01soon\x02"),
    "timer too far ahead": plain(i="TIMER_DELAY_SEC\x0199999999\x02"),
    "retry": plain(once="true", again="true"),
    "forwarded again": forwarded(plain(), more='"lmqRepeat":"1",'),
    "forwarded without an address": forwarded(plain(), "nobody"),
    "escaped lmqClient": whole(plain(y="10.9.9.9:1")[4:-1].replace(b'"y"', b'"\\u006cmqClient"')),
    "object as a field": plain(n="xlmqClient", z={}),
    "number as remark": plain(top={"remark": 5}),
    "empty batch": plain(b"", m="true"),
    "batch with a half message": batch(BatchItem(0, b"", HALF.encode())),
    "one-way": plain(top={"flag": 2}),
    "response": plain(top={"flag": 1}),
    "code 10": plain(top={"code": 10}),
    "huge header": plain(top={"more": "x" * (64 << 10)}),
    "truncated header": plain()[:30],
    "shorter than a length": b"\0\0\0",
}


async def prepare(served: Served) -> Served:
    """Create all topics, and stop the clock that delayed messages are stored with."""
    for config in TOPICS.values():
        await served.app.node.put_topic(config)
    rules = served.app.delivery.rules
    now_ms = rules.now_ms()
    rules.now_ms = lambda: now_ms
    return served


async def outcome(served: Served, client: Client) -> tuple[Any, ...]:
    """Return the response and the stored messages, without offsets and store times."""
    [response] = await client.responses()
    assert response.code == 0, response.remark
    ids, offset = response.ext["msgId"], response.ext["queueOffset"]
    stored = []
    for n, name in enumerate(ids.split(",")):
        record = await served.app.engine.reader.read_record(int(name[16:], 16))
        assert record is not None
        m = decode_record(record)
        assert m.queue_offset == int(offset) + n
        # From the physical offset to the store time, and what follows it.
        time_at = 68 if m.sys_flag & 0x10 else 56
        # A master's checksum names the place.
        rest = re.sub(rb"(__LMCRC#\x01)[0-9a-f]{24}\x02$", rb"\1", record[time_at + 8 :])
        stored.append((record[:20], record[36:time_at], rest))
    text = b"".join(client.received)[8:].replace(ids.encode(), b"")
    return text.replace(f'"queueOffset":"{offset}"'.encode(), b""), stored


async def is_taken(served: Served, data: bytes) -> bool:
    """Offer a frame to the batched path. If it is taken, compare with the handlers."""
    batched, handled = served.client(), served.client(is_batched=False)
    served.app.requests.recent.take_over([])
    before = served.app.stats.put.total
    if not batched.offer(data):
        served.app.node.pending.log.flush_now()
        assert (served.app.stats.put.total, batched.received) == (before, [])
        return False
    found = await outcome(served, batched)
    handled.write(data)
    assert found == await outcome(served, handled)
    return True


@KINDS
async def test_takes_valid_sends_and_leaves_the_others(
    tmp_path: Path, kind: str, encoder: str
) -> None:
    more = {"max_message_size": MAX_BODY, "mapped_file_size_commit_log": 1 << 20}
    async with running(kind, tmp_path, broker_cluster_name="C", **more) as served:
        await prepare(served)
        taken = [name for name, data in (TAKEN | LEFT).items() if await is_taken(served, data)]
        assert taken == list(TAKEN)
        assert await is_taken(served, plain(i="k\x01".ljust(ROOM - 1, "v")))
        assert await is_taken(served, plain(i="WAIT\x01true"))
        assert await is_taken(served, plain(i="WAIT\x01false")) == (kind != "sync master")
        assert await is_taken(served, plain(i="\0")) == (kind == "group")
        two = batch(BatchItem(0, b"a", KEY.encode()), BatchItem(1, b"b", b""))
        assert await is_taken(served, forwarded(two)) == (encoder == "compiled")


@pytest.mark.usefixtures("encoder")
@pytest.mark.parametrize(
    ("setting", "data"),
    [
        ({"reject_transaction_message": True}, TAKEN["half"]),
        ({"timer_wheel_enable": False}, TAKEN["timer"]),
        ({"broker_permission": 4}, plain(b="Ordered")),
        ({"mapped_file_size_commit_log": 8192}, plain(bytes(7000))),
    ],
    ids=["transactions", "timers", "permission", "file size"],
)
async def test_leaves_what_the_configuration_forbids(
    tmp_path: Path, setting: dict[str, Any], data: bytes
) -> None:
    async with running("master", tmp_path, **setting) as served:
        await served.app.node.put_topic(TOPICS["Ordered"])
        assert not await is_taken(served, data)
        assert await is_taken(served, plain())
        client = served.client()
        client.write(data)
        assert (await client.responses())[0].code != 0


@pytest.mark.usefixtures("encoder")
async def test_takes_the_sends_of_java_clients(tmp_path: Path) -> None:
    notes = ("producer sync", "producer sync no tag", "producer delayed", "transaction unknown")
    sends = [f for f in golden_frames() if f.command.code == 310 and f.note.endswith(notes)]
    assert len({(f.name.split(":")[0], f.note) for f in sends}) >= 2 * len(notes)
    async with running("master", tmp_path) as served:
        await prepare(served)
        for send in sends:
            await served.app.node.put_topic(topic(send.command.ext["b"], 8))
            assert await is_taken(served, send.raw[4:]), send.name


@pytest.mark.thorough
@pytest.mark.usefixtures("encoder")
async def test_any_changed_byte(tmp_path: Path) -> None:
    good, taken = forwarded(TAKEN["timer"]), 0
    async with running("master", tmp_path) as served:
        await prepare(served)
        for at, byte in enumerate(good):
            for value in (byte ^ 1, byte ^ 0x80, 0x22, 0x30, 0x7D):
                taken += await is_taken(served, good[:at] + bytes([value]) + good[at + 1 :])
    assert taken > 100


@pytest.mark.thorough
@KINDS
def test_any_frame(tmp_path: Path, kind: str, encoder: str) -> None:
    frames = st.one_of(SENDS, SENDS, SENDS, mutated(st.sampled_from(list(TAKEN.values()))))
    if encoder == "compiled":
        frames = st.one_of(frames, BATCHES, mutated(BATCHES))
    counts: Counter[bool] = Counter()
    opened = AsyncExitStack()

    async def start() -> Served:
        broker = running(kind, tmp_path, max_message_size=250)
        return await prepare(await opened.enter_async_context(broker))

    with attacked(start, lambda _: opened.aclose()) as target:

        @target.given(400, frames)
        async def each(served: Served, data: bytes) -> None:
            counts[await is_taken(served, data)] += 1

    assert min(counts[True], counts[False]) > 20, counts


@pytest.mark.parametrize("is_strict", [False, True])
async def test_takes_the_sends_of_the_present_layout(
    tmp_path: Path, encoder: str, is_strict: bool
) -> None:
    async with running("master", tmp_path, broker_cluster_name="C") as served:
        config = topic("T")
        config.stored_layout = TopicLayout(
            number=1, mark=7, is_strict=is_strict, phase=Phase.PUBLISHED, settles_ms=1 << 62
        )
        await served.app.node.put_topic(config)
        marks = ("7", "8", "-7", "-1", "0", None)
        taken = [mark for mark in marks if await is_taken(served, plain(layout=mark))]
        assert taken == (["7", "-1"] if is_strict else ["7", "-1", "0", None])
