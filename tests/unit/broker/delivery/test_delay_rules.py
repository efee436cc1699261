"""Where messages wait, with a clock that the tests set."""

from typing import Any

import pytest

from ledgermq.base.errors import PeerError
from ledgermq.broker.config.load import BrokerConfig
from ledgermq.broker.delivery.delay_rules import (
    DelayRules,
    pack_source,
    unpack_source,
)
from ledgermq.broker.delivery.java_timer import NO_JAVA_TIMER, JavaTimer
from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.remoting.message import SysFlag, decode_properties, join_properties

START = 1_800_000_000_037
SECOND, HOUR, DAY = 1000, 3_600_000, 86_400_000
WHEEL = "RMQ_SYS_LEDGERMQ_WHEEL"


def message(topic: str = "T", queue_id: int = 3, **properties: object) -> OutgoingRecord:
    texts = {name: str(value) for name, value in properties.items()}
    data = join_properties({"TAGS": "a"} | texts).encode()
    return OutgoingRecord(topic, queue_id, b"body", data, 7, 1, START, b"\x0a\0\0\x01\0\0\0\x01")


class Bench(DelayRules):
    """The rules, with a clock that stands until `deliver`.

    Attributes:
        time_ms: the present time, ms since 1970.
        waits_ms: how long the message has waited in each queue.
    """

    def __init__(self, java_timer: JavaTimer = NO_JAVA_TIMER, **config: Any) -> None:
        super().__init__(BrokerConfig(**config), lambda: self.time_ms, lambda: java_timer)
        self.time_ms = START
        self.waits_ms: list[int] = []

    def deliver(self, held: OutgoingRecord) -> OutgoingRecord:
        """Let time pass until the message is delivered."""
        while held.topic != "T":
            moved = self.move(held, 5, START)
            if isinstance(moved, int):
                assert moved > self.time_ms
                self.waits_ms.append(moved - self.time_ms)
                self.time_ms = moved
                moved = self.move(held, 5, START)
            assert isinstance(moved, OutgoingRecord)
            held = moved
        return held


@pytest.mark.parametrize(
    ("properties", "delay_ms", "queues"),
    [
        pytest.param({"DELAY": 1}, SECOND, 1, id="first level"),
        pytest.param({"DELAY": 18}, 2 * HOUR, 1, id="last level"),
        pytest.param({"DELAY": 99}, 2 * HOUR, 1, id="level above the last"),
        pytest.param({"DELAY": 2, "TIMER_DELAY_SEC": 9}, 5 * SECOND, 1, id="level before timer"),
        pytest.param({"TIMER_DELAY_MS": 5}, 5, 1, id="milliseconds"),
        pytest.param({"TIMER_DELAY_SEC": 10}, 10 * SECOND, 1, id="seconds"),
        pytest.param({"TIMER_DELAY_SEC": 2, "TIMER_DELAY_MS": 9}, 2 * SECOND, 1, id="two timers"),
        pytest.param({"TIMER_DELAY_SEC": 77}, 77 * SECOND, 2, id="a minute"),
        pytest.param({"TIMER_DELIVER_MS": START + HOUR + 7}, HOUR + 7, 3, id="time of delivery"),
        pytest.param({"TIMER_DELAY_SEC": 259_200}, 3 * DAY, 5, id="three days"),
    ],
)
def test_message_is_delivered_when_it_is_due(
    properties: dict[str, Any], delay_ms: int, queues: int
) -> None:
    bench, sent = Bench(), message(**properties)
    held = bench.hold(sent)
    assert held.topic != "T"
    found = bench.deliver(held)
    assert bench.time_ms - START == delay_ms
    assert len(bench.waits_ms) <= queues
    assert (found.topic, found.queue_id, found.body, found.flag) == ("T", 3, b"body", 7)
    names = decode_properties(found.properties).keys()
    assert names - decode_properties(sent.properties).keys() <= {
        "REAL_TOPIC",
        "REAL_QID",
        "TIMER_OUT_MS",
    }


@pytest.mark.parametrize(
    "properties",
    [
        pytest.param({}, id="plain"),
        pytest.param({"MODEL": "x"}, id="similar name"),
        pytest.param({"DELAY": 0}, id="level 0"),
        pytest.param({"TIMER_DELIVER_MS": START - 1}, id="time has passed"),
        pytest.param({"TIMER_DELAY_SEC": 5, "TIMER_OUT_MS": START}, id="delivered and sent on"),
    ],
)
def test_message_that_does_not_wait(properties: dict[str, Any]) -> None:
    sent = message(**properties)
    assert Bench().hold(sent) is sent


@pytest.mark.parametrize(
    ("properties", "more", "code"),
    [
        pytest.param({"DELAY": "soon"}, {}, 13, id="no number"),
        pytest.param({"TIMER_DELAY_SEC": 259_201}, {}, 13, id="over 3 days"),
        pytest.param({"TIMER_DELAY_SEC": 61}, {"timer_max_delay_sec": 60}, 13, id="over the limit"),
        pytest.param({"TIMER_DELAY_SEC": 5}, {"timer_wheel_enable": False}, 1, id="disabled"),
    ],
)
def test_refused_delays(properties: dict[str, Any], more: dict[str, Any], code: int) -> None:
    with pytest.raises(PeerError) as e:
        Bench(**more).hold(message(**properties))
    assert e.value.code == code


def test_no_wait_outlives_half_of_the_retention() -> None:
    """A level of 7 days, and messages that are kept for 4 hours."""
    bench = Bench(message_delay_levels_ms=(7 * DAY,), file_reserved_hours=4)
    bench.deliver(bench.hold(message(DELAY=1)))
    assert bench.time_ms == START + 7 * DAY
    assert max(bench.waits_ms) <= 2 * HOUR


@pytest.mark.parametrize(
    ("properties", "left_ms"),
    [
        pytest.param({"DELAY": 3}, 10 * SECOND, id="level"),
        pytest.param({"TIMER_DELAY_SEC": 10}, 10 * SECOND, id="timer"),
        pytest.param({"TIMER_DELIVER_MS": START + 9}, HOUR + 9, id="time of delivery"),
    ],
)
def test_clock_that_is_set_back_while_a_message_waits(
    properties: dict[str, Any], left_ms: int
) -> None:
    """It blocks no other message: it moves to a queue for its time."""
    bench = Bench()
    held = bench.hold(message(**properties))
    bench.time_ms = START - HOUR
    assert isinstance(bench.move(held, 5, START), OutgoingRecord)
    bench.deliver(held)
    assert bench.time_ms == START - HOUR + left_ms


@pytest.mark.parametrize(
    ("more", "offset", "due_ms"),
    [
        pytest.param({}, 9, START + 5000, id="not read by Java"),
        pytest.param({}, 1, START + 5000, id="in Java's wheel"),
        pytest.param({"TIMER_OUT_MS": START - 9000}, 1, None, id="delivered by Java"),
        pytest.param({"TIMER_OUT_MS": START - 9000}, 9, START, id="due, and not read by Java"),
        pytest.param({"REAL_TOPIC": "RMQ_SYS_LEDGERMQ_META"}, 9, None, id="metadata"),
    ],
)
def test_timer_messages_of_a_java_broker(
    more: dict[str, Any], offset: int, due_ms: int | None
) -> None:
    properties = {"REAL_TOPIC": "T", "REAL_QID": 3, "TIMER_OUT_MS": START + 4000} | more
    held = message("rmq_sys_wheel_timer", 0, **properties)
    bench = Bench(JavaTimer(read_ms=START - 1000, next_offset=5))
    moved = bench.move(held, offset, START - 20_000)
    assert (moved is None) == (due_ms is None)
    if isinstance(moved, OutgoingRecord):
        bench.deliver(moved)
        assert bench.time_ms == due_ms


@pytest.mark.parametrize("offset", [1, 9])
def test_recall_of_a_java_broker_is_kept(offset: int) -> None:
    """Its message has moved to a queue of our own."""
    properties = {"REAL_TOPIC": "T", "TIMER_OUT_MS": START + 4000, "TIMER_DEL_UNIQKEY": "T+1"}
    moved = Bench(JavaTimer(read_ms=START - 1000, next_offset=5)).move(
        message("rmq_sys_wheel_timer", 0, **properties), offset, START - 20_000
    )
    assert isinstance(moved, OutgoingRecord)
    assert moved.topic == "RMQ_SYS_LEDGERMQ_RECALL"


def test_delayed_message_of_a_java_broker() -> None:
    """It has no times: its store time and level count."""
    held = message("SCHEDULE_TOPIC_XXXX", 2, REAL_TOPIC="T", REAL_QID=3, DELAY=3)
    bench = Bench()
    assert bench.move(held, 5, START) == START + 10_000
    delivered = bench.deliver(held)
    assert delivered.queue_id == 3


@pytest.mark.parametrize(
    "source",
    [("SCHEDULE_TOPIC_XXXX", 0, 0), (WHEEL, 383, (1 << 48) - 1), ("rmq_sys_wheel_timer", 0, 7)],
)
def test_delivered_copy_names_its_source(source: tuple[str, int, int]) -> None:
    number = pack_source(*source)
    assert 0 < number < 1 << 63
    assert unpack_source(number, SysFlag.COMPRESSED) == source
    assert unpack_source(number, SysFlag.TRANSACTION_COMMIT) is None
    assert unpack_source(0, 0) is None
