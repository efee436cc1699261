"""Delayed messages at real brokers: delivered once, and never early."""

import asyncio
import time
from base64 import urlsafe_b64encode
from collections import Counter
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ledgermq import InvalidArgument, Message, Producer
from ledgermq.broker.delivery import delayed
from ledgermq.broker.delivery.clock_steps import ClockSteps
from ledgermq.broker.delivery.recalls import Recalls
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.message import MessageExt, encode_properties
from tests.support import until
from tests.support.brokers import Brokers, behind_its_commits, pull_all
from tests.support.requests import send_request
from tests.support.standalone import StandaloneBroker

# The first two levels.
LEVELS_MS = (300, 600)


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def delays(**properties: object) -> str:
    return encode_properties({name: str(value) for name, value in properties.items()})


def check_never_early(messages: list[MessageExt]) -> None:
    for m in messages:
        due = int(m.body.split()[0])
        assert m.store_timestamp_ms >= due, f"{due - m.store_timestamp_ms} ms early"


@pytest.mark.parametrize("flush", ["ASYNC_FLUSH", "SYNC_FLUSH"])
async def test_master_delivers_once_through_a_kill(tmp_path: Path, flush: str) -> None:
    """Offsets are saved only at a stop, so delivered messages are found by their copies."""
    broker = StandaloneBroker(
        tmp_path,
        message_delay_levels_ms=LEVELS_MS,
        flush_disk_type=flush,
        flush_consumer_offset_interval_ms=3_600_000,
    )
    async with broker:
        await broker.create_topic("T")
        for n in range(40):
            delay = {"DELAY": 1 + n % 2} if n % 4 else {"TIMER_DELAY_MS": 20 * n + 5}
            wait_ms = LEVELS_MS[n % 2] if n % 4 else 20 * n + 5
            await broker.send("T", b"%d" % (now_ms() + wait_ms), properties=delays(**delay))
        await until(lambda: broker.app.reader.max_offset("T", 0) >= 15, what="the first ones")
        await broker.restart(kill=True)
        await until(lambda: broker.app.reader.max_offset("T", 0) >= 40, what="all of them")
        await broker.restart()
        await broker.send("T", b"%d" % now_ms(), properties=delays(TIMER_DELAY_MS=1))
        await until(lambda: broker.app.reader.max_offset("T", 0) >= 41, what="the last one")
        found = await broker.pull_all("T")
        assert len(found) == 41
        check_never_early(found)


async def test_group_delivers_once_through_a_change_of_leader(tmp_path: Path) -> None:
    """The killed leader has logged no progress, so the next one counts the copies in the log."""
    more = {"message_delay_levels_ms": LEVELS_MS, "offset_flush_interval_ms": 60_000}
    async with Brokers(tmp_path, nodes=3, **more) as group:
        await group.create_topic("T")
        leader = await group.leader()
        for n in range(60):
            delay_ms = 300 + 60 * n
            properties = delays(TIMER_DELAY_MS=delay_ms) if n % 2 else delays(DELAY=2)
            body = b"%d %d" % (now_ms() + (delay_ms if n % 2 else LEVELS_MS[1]), n)
            reply = await group.ask(leader, send_request("T", body, properties=properties))
            assert reply.code == 0, reply.remark
        await until(lambda: leader.reader.max_offset("T", 0) >= 20, what="the first ones")
        (name,) = (n for n, app in group.apps.items() if app is leader)
        await group.crash(name)
        other = await group.leader(other_than=leader)
        await until(lambda: other.reader.max_offset("T", 0) >= 60, what="all of them")
        found = await pull_all(group, "T")
        assert max(Counter(m.body for m in found).values()) == 1
        assert len(found) == 60
        check_never_early(found)


def test_old_recalls_are_forgotten_in_one_pass() -> None:
    """A search for the oldest after each removal takes 11 s for 100,000; nothing else would run."""

    class Watched(dict[tuple[str, int], tuple[int, int]]):
        passes = 0

        def items(self) -> Any:
            self.passes += 1
            return super().items()

    stored: list[int] = []
    queues = SimpleNamespace(offset=lambda _: 0, store=lambda _queue, offset: stored.append(offset))
    recalls = Recalls(queues, None)  # type: ignore[arg-type]
    found = recalls._found = Watched({(f"T+{n}", 0): (n, n) for n in range(100)})
    recalls.forget(60_000 + 79, 0)
    assert ([*found], stored) == ([(f"T+{n}", 0) for n in range(80, 100)], [80])
    assert found.passes == 1


async def test_old_recalls_are_forgotten_while_some_queue_is_always_due(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        service = broker.app.delivery.delayed
        await service.ready()
        deliver_from, timer = service._deliver_from, {"properties": delays(TIMER_DELAY_MS=1)}

        async def deliver_and_refill(queue: tuple[str, int]) -> int:
            position = await deliver_from(queue)
            await broker.send("T", **timer)
            service._wake_ms[queue] = 0
            return position

        service._deliver_from = deliver_and_refill
        await broker.send("T", **timer)
        await until(lambda: broker.app.engine.reader.max_offset("T", 0))
        service._recalls._found["T+old", 0] = 0, 0
        await until(lambda: not service._recalls._found)


async def recall(broker: StandaloneBroker, handle: str, topic: str = "T") -> RemotingCommand:
    fields = {"topic": topic, "recallHandle": handle, "producerGroup": "PG"}
    return await broker.ask(request(RequestCode.RECALL_MESSAGE, fields))


@pytest.mark.parametrize("delay_ms", [700, pytest.param(12_000, marks=pytest.mark.thorough)])
async def test_recalled_messages_are_not_delivered(tmp_path: Path, delay_ms: int) -> None:
    """Also after a kill, and when the message has moved to another queue before."""
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        handles = []
        for n in range(3):
            properties = delays(TIMER_DELAY_MS=delay_ms, UNIQ_KEY=f"id{n}")
            reply = await broker.ask(send_request("T", b"%d" % n, properties=properties))
            handles.append(reply.ext["recallHandle"])
        plain = await broker.ask(send_request("T", b"now", properties=delays(UNIQ_KEY="id")))
        assert "recallHandle" not in plain.ext
        reply = await recall(broker, handles[1])
        assert (reply.code, reply.ext["msgId"]) == (0, "id1")
        await broker.restart(kill=True)
        await until(lambda: broker.app.reader.max_offset("T", 0) >= 3, 20, "the others")
        await until(lambda: broker.app.delivery.delayed.is_idle, what="the end of all waits")
        assert await broker.bodies("T") == [b"now", b"0", b"2"]
        late = await recall(broker, handles[0])
        assert (late.code, late.remark) == (
            604,
            "recall handle is invalid: the message was due already",
        )
        # Without it Java clients do not trace the recall.
        assert {answer.ext["MSG_REGION"] for answer in (reply, late)} == {"DefaultRegion"}


@pytest.mark.parametrize("is_step", [True, False], ids=["clock set forward", "long stall"])
async def test_recall_outlives_its_message(tmp_path: Path, is_step: bool) -> None:
    """The message waits behind several batches, and the time in its recall is long past."""
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        service = broker.app.delivery.delayed
        steps, wall_ms = service._steps, now_ms()
        steady_ms = steps._steady_ms()
        steps._wall_ms, steps._steady_ms = lambda: wall_ms, lambda: steady_ms
        for n in range(300):
            timer = delays(TIMER_DELAY_SEC=120, UNIQ_KEY=f"id{n}")
            sent = await broker.ask(send_request("T", properties=timer))
        assert (await recall(broker, sent.ext["recallHandle"])).code == 0
        if is_step:
            wall_ms += 3_600_000
            service._changed.set()
            await until(lambda: min(service._wake_ms.values()) > wall_ms + 1000)
        wall_ms, steady_ms = wall_ms + 600_000, steady_ms + 600_000
        service._changed.set()
        await until(lambda: service.is_idle, what="the end of all waits")
        assert broker.app.reader.max_offset("T", 0) == 299


@pytest.mark.parametrize("restarts", [True, False], ids=["next leader", "step of a month"])
async def test_recall_outlives_a_postponed_message(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, restarts: bool
) -> None:
    """A step of the clock postpones two messages, and the second one is recalled."""
    clock = {"wall": now_ms(), "steady": 0}

    def steps(_wall_ms, end_pos, *_):
        return ClockSteps(lambda: clock["wall"], end_pos, lambda: clock["steady"])

    monkeypatch.setattr("ledgermq.broker.delivery.services.ClockSteps", steps)
    clock["wall"] += 1_000_000 - clock["wall"] % 1_000_000  # the start of a span of the wheel

    async def advance(wall_s, steady_s):
        clock["wall"] += wall_s * 1000
        clock["steady"] += steady_s * 1000
        for _ in range(2):  # the second round expires recalls
            service._changed.set()
            await until(lambda: not service._changed.is_set())
            await until(lambda: all(ms > clock["wall"] + 100 for ms in service._wake_ms.values()))

    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        service = broker.app.delivery.delayed
        for key in ("kept", "recalled"):
            timer = delays(TIMER_DELAY_SEC=2900, UNIQ_KEY=key)
            sent = await broker.ask(send_request("T", properties=timer))
        if restarts:
            await advance(300, 0)
            await advance(2001, 2001)  # they move to another queue, with their new due time
        assert (await recall(broker, sent.ext["recallHandle"])).code == 0
        if restarts:
            await broker.restart()
            service = broker.app.delivery.delayed
            await service.ready()
            await advance(700, 700)
        else:
            await advance(30 * 86_400, 0)
        assert broker.app.reader.max_offset("T", 0) == 0
        await advance(4000, 4000)
        await until(lambda: service.is_idle, what="the end of all waits")
        assert broker.app.reader.max_offset("T", 0) == 1
        await advance(40 * 86_400, 40 * 86_400)
        await until(lambda: not service._recalls._found, what="the expiry of the recall")


async def test_recalled_message_that_is_sent_again_for_another_time(tmp_path: Path) -> None:
    """Clients keep the unique key of a message object."""

    async def send(delay_ms: int) -> str:
        properties = delays(TIMER_DELAY_MS=delay_ms, UNIQ_KEY="id")
        reply = await broker.ask(send_request("T", b"%d" % delay_ms, properties=properties))
        return reply.ext["recallHandle"]

    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        for delay_ms in (60_000, 50_000):
            assert (await recall(broker, await send(delay_ms))).code == 0
        await send(300)
        await until(lambda: broker.app.reader.max_offset("T", 0) == 1, what="the message")
        assert await broker.bodies("T") == [b"300"]


def slow(*values: object, id: str) -> object:  # noqa: A002 - as in pytest.param
    return pytest.param(*values, id=id, marks=pytest.mark.thorough)


@pytest.mark.parametrize(
    ("language", "again", "later_ms", "code", "recalls"),
    [
        pytest.param("PYTHON", {"born_timestamp": 20_000}, 20_000, 0, 2, id="a repeat"),
        slow("JAVA", {"born_timestamp": 2000}, 2000, 0, 2, id="a repeat by Java"),
        slow("JAVA", {"born_timestamp": 20_000}, 20_000, 0, 1, id="an object that is sent again"),
        slow("JAVA", {"body": b"y"}, 2000, 0, 1, id="an object with another body"),
        slow("PYTHON", {}, 700_000, 604, 1, id="the first copy is due"),
    ],
)
async def test_recall_covers_all_copies_of_a_send(
    tmp_path: Path, *, language: str, again: dict[str, Any], later_ms: int, code: int, recalls: int
) -> None:
    timer = {"properties": delays(TIMER_DELAY_SEC=600, UNIQ_KEY="id"), "born_timestamp": 0}
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        await broker.send("T", **timer)
        delayed = broker.app.delivery.delayed
        delayed._rules.now_ms = lambda: now_ms() + later_ms
        sent = await broker.ask(send_request("T", **{"body": b"x"} | timer | again))
        fields = {"topic": "T", "recallHandle": sent.ext["recallHandle"]}
        command = request(RequestCode.RECALL_MESSAGE, fields)
        command.language = language
        assert ((await broker.ask(command)).code, len(delayed._recalls._found)) == (code, recalls)


@pytest.mark.parametrize(
    ("handle", "code"),
    [
        pytest.param("?", 604, id="no base64"),
        pytest.param("v2 T broker-a 9999999999999 id", 604, id="version"),
        pytest.param("v1 T", 604, id="too short"),
        pytest.param("v1 T broker-a soon id", 604, id="time"),
        pytest.param("v1 T other 9999999999999 id", 604, id="other broker"),
        pytest.param("v1 U broker-a 9999999999999 id", 604, id="other topic"),
        pytest.param("v1 T broker-a 9999999999999 id", 13, id="time too far ahead"),
    ],
)
async def test_bad_recall_handles(tmp_path: Path, handle: str, code: int) -> None:
    async with StandaloneBroker(tmp_path, broker_name="broker-a") as broker:
        await broker.create_topic("T")
        encoded = handle if handle == "?" else urlsafe_b64encode(handle.encode()).decode()
        assert (await recall(broker, encoded)).code == code
        assert (await recall(broker, encoded, "Unknown")).code == 17


@pytest.mark.parametrize(
    ("config", "code"),
    [
        pytest.param({"recall_message_enable": False}, 16, id="switched off"),
        pytest.param(
            {"broker_permission": 4, "allow_recall_when_broker_not_writeable": False},
            14,
            id="not writable",
        ),
    ],
)
async def test_recalls_that_the_configuration_forbids(
    tmp_path: Path, config: dict[str, Any], code: int
) -> None:
    async with StandaloneBroker(tmp_path, **config) as broker:
        assert (await recall(broker, "?", "Unknown")).code == code


async def test_message_that_falls_due_waits_for_its_pending_recall(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        await group.create_topic("T")
        app = await group.leader()
        # Else the recall and the delivery would both wait for this commit first.
        await app.delivery.delayed._queues.keep_position()
        due_ms = now_ms() + 700
        properties = delays(TIMER_DELIVER_MS=due_ms, UNIQ_KEY="id")
        sent = await group.ask(app, send_request("T", b"x", properties=properties))
        fields = {"topic": "T", "recallHandle": sent.ext["recallHandle"]}
        with behind_its_commits(app):
            recalling = asyncio.create_task(
                group.ask(app, request(RequestCode.RECALL_MESSAGE, fields))
            )
            await until(lambda: now_ms() > due_ms + 200, what="the time of the delivery")
        code = (await recalling).code
        await until(lambda: app.delivery.delayed.is_idle, what="the end of the wait")
        # On a slow machine the recall may arrive too late.
        assert (code, app.reader.max_offset("T", 0)) in {(0, 0), (604, 1)}


@pytest.mark.parametrize(("delay_ms", "code"), [(50_000, 604), (600_000, 0)])
async def test_recall_after_a_clock_that_was_ahead(
    tmp_path: Path, delay_ms: int, code: int
) -> None:
    """By that clock the message was due, and may be delivered; distant ones can be recalled."""
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        properties = delays(TIMER_DELAY_MS=delay_ms, UNIQ_KEY="id")
        sent = await broker.ask(send_request("T", properties=properties))
        broker.app.node.records.last_store_ms += 3_600_000
        assert (await recall(broker, sent.ext["recallHandle"])).code == code


async def test_levels_that_are_added_to_the_configuration(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        await broker.restart(message_delay_levels_ms=(10,) * 30)
        await broker.send("T", b"%d" % (now_ms() + 10), properties=delays(DELAY=30))
        await until(lambda: broker.app.reader.max_offset("T", 0) == 1, what="the message")


async def test_waiting_messages_outlive_their_log_file(tmp_path: Path) -> None:
    """Before the file is removed, they are stored again; so their queues hold none of them."""
    levels_ms = (3000, 3100)
    async with StandaloneBroker(tmp_path, message_delay_levels_ms=levels_ms) as broker:
        await broker.create_topic("T")
        for n in range(150):
            due = b"%d" % (now_ms() + levels_ms[n % 2])
            await broker.send("T", due, properties=delays(DELAY=1 + n % 2))
        app = broker.app
        await app.delivery.store_again(app.engine.end_pos)
        for queue_id in range(2):
            place = ("SCHEDULE_CONSUMER", "SCHEDULE_TOPIC_XXXX", queue_id)
            assert app.node.query_offset(*place) == 75
        await until(lambda: app.reader.max_offset("T", 0) >= 150, what="all messages")
        found = await broker.pull_all("T")
        assert len(found) == 150
        check_never_early(found)


async def test_due_messages_are_delivered_while_others_are_copied(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(delayed, "_MAX_BATCH", 1)
    async with StandaloneBroker(tmp_path, message_delay_levels_ms=(3_600_000, 0)) as broker:
        await broker.create_topic("T")
        for _ in range(10):
            await broker.send("T", b"waits", properties=delays(DELAY=1))
        app = broker.app
        queues, topics = app.delivery.delayed._queues, []
        append = queues.append

        async def append_and_send(batch: Any, **options: Any) -> None:
            topics.append(batch[0].topic)
            await append(batch, **options)
            if len(topics) == 1:
                await broker.send("T", b"due", properties=delays(DELAY=2))

        monkeypatch.setattr(queues, "append", append_and_send)
        assert await app.delivery.store_again(app.engine.end_pos)
        assert len(topics) == 11
        assert topics.index("T") < 5


async def test_python_client_delays_messages(tmp_path: Path) -> None:
    async with Brokers(tmp_path, name_servers=1, message_delay_levels_ms=LEVELS_MS) as group:
        await group.create_topic("T")
        names = await group.name_server()
        async with Producer("pg", names) as producer:
            await producer.send("T", str(now_ms() + 400), delay=0.4)
            await producer.send(Message("T", str(now_ms() + LEVELS_MS[0]), delay_level=1))
            at_ms = now_ms() + 200
            await producer.send("T", str(at_ms), deliver_at=at_ms)
            recalled = await producer.send("T", "recalled", delay=0.5)
            await producer.recall(recalled)
            plain = await producer.send("T", str(now_ms()))
            with pytest.raises(InvalidArgument, match="no recall handle"):
                await producer.recall(plain)
        app = await group.leader()
        await until(lambda: app.reader.max_offset("T", 0) == 4, what="all messages")
        await until(lambda: app.delivery.delayed.is_idle, what="the end of all waits")
        found = await pull_all(group, "T")
        check_never_early(found)
