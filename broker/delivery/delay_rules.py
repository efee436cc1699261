"""Decides in which internal queue a delayed message waits, and until when. No I/O.

A delayed message is stored as a message of an internal topic. Its property `HELD_UNTIL` has two
times: when it may leave this queue, and when it is due. The messages of a queue leave it in their
order, so only the first one must be checked.

- `SCHEDULE_TOPIC_XXXX` has one queue for each delay level, as in RocketMQ.
- `WHEEL_TOPIC` is a timer wheel for any other time. Each of its queues has the messages of one span
  of time. The spans are 100 ms long for messages that are due within about 10 s, else 10 s or
  1000 s. When a long span starts, its messages move to the queue of a shorter one.
- `rmq_sys_wheel_timer` has the messages that the timer of a Java broker has left. They move to the
  wheel at once.

No message waits in a queue for more than half of `fileReservedTime`, so retention removes none.
"""

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from ledgermq.base.errors import PeerError, shortened
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.broker.log.stored_message import Stored, copy_to
from ledgermq.broker.state.topics import WHEEL_SPANS
from ledgermq.remoting.bodies.registration import RESTORING, TopicConfig
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.message.properties import PropertyName, decode_properties, whole_number
from ledgermq.remoting.message.types import SysFlag
from ledgermq.remoting.names import (
    INTERNAL_TOPIC,
    RECALL_TOPIC,
    SCHEDULE_TOPIC,
    TIMER_TOPIC,
    WHEEL_TOPIC,
)

from .java_timer import NO_JAVA_TIMER, JavaTimer

HELD_UNTIL: Final = "HELD_UNTIL"
# The properties of a timer, by precedence: two delays with their units, and a delivery time.
_DELAY_UNITS_MS: Final = {"TIMER_DELAY_SEC": 1000, "TIMER_DELAY_MS": 1}
_TIMERS: Final = (*_DELAY_UNITS_MS, "TIMER_DELIVER_MS")
TIMER_OUT: Final = "TIMER_OUT_MS"
# Property of a recall; its value is the `recall_key` of the recalled message.
RECALLS: Final = "TIMER_DEL_UNIQKEY"
# Part of the names of all properties that delay a message, and of all timer properties.
_MARK: Final = b"DEL"
_TIMER_MARK: Final = b"TIMER_"

_SPAN_MS: Final = (100, 10_000, 1_000_000)
# The greatest result of `copies_left`.
MOST_COPIES: Final = len(_SPAN_MS)
# Number of queues, for each length of span, that hold messages of the future. The others are a
# reserve: they keep each queue's messages in order when the clocks of two leaders differ.
_REACH: Final = WHEEL_SPANS - 18
# RocketMQ's timer has a precision of 1 s, and stores the second before the one of the delivery.
_JAVA_TICK_MS: Final = 1000
# Bounds of one wait of a message for a topic that is being restored.
_MIN_DEFERRAL_MS: Final = 1000
MAX_DEFERRAL_MS: Final = 300_000
_DAY_MS: Final = 86_400_000
_HOUR_MS: Final = 3_600_000

# Topic and queue id.
QueueKey = tuple[str, int]
# A source is packed into 62 bits: topic, queue id, queue offset.
_TOPICS: Final = (SCHEDULE_TOPIC, WHEEL_TOPIC, TIMER_TOPIC)
_OFFSET_BITS: Final = 48
_SHOWN_CHARS: Final = 40
_QUEUE_BITS: Final = 12


class WaitingQueue(NamedTuple):
    """The delayed or half messages of a queue, for the survey of retention.

    Attributes:
        first: all messages from this offset on wait.
        copies: so many bring each to its topic.
        earlier: the number of half messages before `first` that wait too.
        earlier_sizes: their bytes, by topic and producer group.
        uncopied: the number of those that have never been stored again.
    """

    key: QueueKey
    first: int
    copies: int
    earlier: int = 0
    earlier_sizes: Mapping[tuple[str, str], int] = {}
    uncopied: int = 0


class DelayRules:
    """The rules with the configuration of one broker.

    Attributes:
        now_ms: returns the time, ms since 1970.
    """

    def __init__(
        self,
        config: BrokerConfig,
        now_ms: Callable[[], int],
        java_timer: Callable[[], JavaTimer] = lambda: NO_JAVA_TIMER,
    ) -> None:
        """`java_timer` returns the progress of a Java broker's timer on this log."""
        self.now_ms = now_ms
        self._levels_ms = config.message_delay_levels_ms or (0,)
        self._timer_enable = config.timer_wheel_enable
        self._config = config
        self._longest_ms = max(config.file_reserved_hours, 1) * _HOUR_MS // 2
        self._java_timer = java_timer

    @property
    def level_count(self) -> int:
        """Number of delay levels."""
        return len(self._levels_ms)

    @property
    def max_delay_ms(self) -> int:
        """Maximum delay of a timer message."""
        return self._config.timer_max_delay_sec * 1000

    @property
    def longest_delay_ms(self) -> int:
        """Maximum delay of any message, with a timer or a level."""
        return max(self.max_delay_ms, *self._levels_ms)

    # --- new messages -------------------------------------------------------------------------

    def hold(self, message: OutgoingRecord) -> OutgoingRecord:
        """Address a new message to the queue where it waits; one without a delay is unchanged.

        Source: HookUtils.handleScheduleMessage of RocketMQ 5.

        Raises:
            PeerError: MESSAGE_ILLEGAL, the delay is not a number or is too long; SYSTEM_ERROR,
                timer messages are disabled.
        """
        if _MARK not in message.properties:
            return message
        properties = decode_properties(message.properties)
        level = _number(properties, PropertyName.DELAY)
        if level > 0:
            return self._hold_level(message, properties, level)
        now_ms = self.now_ms()
        due_ms = self._timer_due_ms(properties, now_ms)
        if due_ms <= now_ms:
            return message
        properties[TIMER_OUT] = str(due_ms)
        _save_address(message, properties)
        if RECALLS in properties:
            return copy_to(message, RECALL_TOPIC, 0, properties)
        return self._hold_until(message, properties, due_ms, now_ms)

    def hold_level(self, message: OutgoingRecord, level: int) -> OutgoingRecord:
        """Address a message to the queue of a delay level, from 1 up to the highest level.

        A higher level counts as the highest. The level replaces any other delay of the message.
        """
        return self._hold_level(message, decode_properties(message.properties), level)

    def _hold_level(
        self, message: OutgoingRecord, properties: dict[str, str], level: int
    ) -> OutgoingRecord:
        if _TIMER_MARK in message.properties:
            for name in (*_TIMERS, TIMER_OUT):
                properties.pop(name, None)
        level = min(level, len(self._levels_ms))
        now_ms = self.now_ms()
        due_ms = now_ms + self._levels_ms[level - 1]
        properties[PropertyName.DELAY] = str(level)
        _save_address(message, properties)
        properties[HELD_UNTIL] = f"{min(due_ms, now_ms + self._longest_ms)},{due_ms}"
        return copy_to(message, SCHEDULE_TOPIC, level - 1, properties)

    def _timer_due_ms(self, properties: Mapping[str, str], now_ms: int) -> int:
        """Return when a timer message is due, ms since 1970; 0 if the message has no timer."""
        for name in _TIMERS:
            if name in properties and TIMER_OUT not in properties:
                break
        else:
            return 0
        if not self._timer_enable:
            raise PeerError(
                ResponseCode.SYSTEM_ERROR,
                f"the message has {name}, and this broker accepts no timer messages"
                " (timerWheelEnable=false)",
            )
        value = _number(properties, name)
        due_ms = now_ms + value * _DELAY_UNITS_MS[name] if name in _DELAY_UNITS_MS else value
        if due_ms - now_ms > self.max_delay_ms:
            raise PeerError(
                ResponseCode.MESSAGE_ILLEGAL,
                f"{name}={value} is {(due_ms - now_ms) // 1000} s ahead, more than"
                f" {self._config.timer_max_delay_sec} (timerMaxDelaySec)",
            )
        return due_ms

    def _hold_until(
        self, message: OutgoingRecord, properties: dict[str, str], due_ms: int, now_ms: int
    ) -> OutgoingRecord:
        """Address a message to the queue of the wheel where it waits next."""
        queue_id, wake_ms = wheel_place(min(due_ms, now_ms + self._longest_ms), now_ms)
        properties[HELD_UNTIL] = f"{wake_ms},{due_ms}"
        return copy_to(message, WHEEL_TOPIC, queue_id, properties)

    # --- waiting messages ---------------------------------------------------------------------

    def move(
        self,
        message: OutgoingRecord,
        offset: int,
        store_ms: int,
        *,
        step_ms: int = 0,
        must_leave: bool = False,
    ) -> OutgoingRecord | int | None:
        """Decide what happens to the first message of a queue.

        Args:
            message: as it was read from its queue.
            offset: its queue offset.
            store_ms: its store time, ms since 1970.
            step_ms: the sum of the clock steps since then.
            must_leave: it cannot stay, because its log file will be removed.

        Returns:
            The message to append: for its own topic, or for the next queue where it waits. Or a
            time, ms since 1970: it stays until then. None: it needs no delivery.
        """
        topic, queue_id, now_ms = message.topic, message.queue_id, self.now_ms()
        properties = decode_properties(message.properties)
        found = self._times(topic, queue_id, offset, properties, store_ms)
        real_topic = properties.get(PropertyName.REAL_TOPIC)
        if found is None or real_topic is None or real_topic == INTERNAL_TOPIC:
            return None
        wake_ms, due_ms = found
        delay_ms = self._delay_ms(properties)
        if delay_ms is not None:
            wake_ms, due_ms = wake_ms + step_ms, due_ms + step_ms
            if due_ms > now_ms + delay_ms:
                # An earlier leader's clock was ahead: the message waits as if it was sent now.
                due_ms, must_leave = now_ms + delay_ms, True
        is_early = now_ms < wake_ms <= now_ms + self._longest_wait_ms(topic, queue_id)
        if is_early and not must_leave:
            return wake_ms
        if RECALLS in properties:
            copy = copy_to(message, RECALL_TOPIC, 0, properties)
        elif due_ms > now_ms:
            copy = self._hold_until(message, properties, due_ms, now_ms)
        else:
            real_id = max(_number(properties, PropertyName.REAL_QID), 0)
            is_changed = properties.pop(HELD_UNTIL, None) is not None
            copy = copy_to(message, real_topic, real_id, properties if is_changed else None)
        # Clients cannot set this field. Its only other use is in committed half messages.
        copy.prepared_transaction_offset = pack_source(topic, queue_id, offset)
        copy.sys_flag &= ~SysFlag.TRANSACTION_MASK
        return copy

    def due_ms(self, stored: Stored) -> int:
        """Return when a waiting message is due, ms since 1970; 0 if it needs no delivery."""
        offset, _, store_ms, message = stored
        properties = decode_properties(message.properties)
        found = self._times(message.topic, message.queue_id, offset, properties, store_ms)
        return found[1] if found else 0

    def _times(
        self, topic: str, queue_id: int, offset: int, properties: Mapping[str, str], store_ms: int
    ) -> tuple[int, int] | None:
        """Return the end of the wait in this queue, and the due time; None: Java delivered it.

        Messages from a Java broker have no `HELD_UNTIL`.
        """
        wake, _, due = properties.get(HELD_UNTIL, "").partition(",")
        if wake.isdecimal() and due.isdecimal():
            return int(wake), int(due)
        if topic != TIMER_TOPIC:
            due_ms = store_ms + self._levels_ms[min(queue_id, len(self._levels_ms) - 1)]
            return due_ms, due_ms
        out_ms = _number(properties, TIMER_OUT)
        java = self._java_timer()
        was_read = offset < java.next_offset and _rolled_ms(out_ms, store_ms) < java.read_ms
        if was_read:
            return None
        return 0, out_ms + _JAVA_TICK_MS

    def _delay_ms(self, properties: Mapping[str, str]) -> int | None:
        """Return the delay of a message; None: it has a delivery time instead."""
        level = _number(properties, PropertyName.DELAY)
        if level > 0:
            return self._levels_ms[min(level, len(self._levels_ms)) - 1]
        for name, unit_ms in _DELAY_UNITS_MS.items():
            if name in properties:
                return _number(properties, name) * unit_ms
        return None

    def _longest_wait_ms(self, topic: str, queue_id: int) -> int:
        """Return the maximum time that a message can wait in a queue."""
        if topic == SCHEDULE_TOPIC:
            return self._levels_ms[min(queue_id, len(self._levels_ms) - 1)]
        return _SPAN_MS[min(queue_id // WHEEL_SPANS, len(_SPAN_MS) - 1)] * (_REACH + 1)


def deferred(
    message: OutgoingRecord, topics: Mapping[str, TopicConfig], clock: Callable[[], int]
) -> OutgoingRecord:
    """Address a message to the wheel if its topic is being restored; else it is unchanged.

    Every message that the broker itself delivers passes here. It waits for half of the restore's
    age, so that a long or an interrupted restore causes few copies, and then passes here again.
    """
    topic = topics.get(message.topic)
    if topic is None or not topic.is_restoring:
        return message
    now_ms = clock()
    age_ms = now_ms - whole_number(topic.attributes[RESTORING])
    wait_ms = min(max(age_ms // 2, _MIN_DEFERRAL_MS), MAX_DEFERRAL_MS)
    queue_id, wake_ms = wheel_place(now_ms + wait_ms, now_ms)
    properties = decode_properties(message.properties)
    _save_address(message, properties)
    properties[HELD_UNTIL] = f"{wake_ms},{now_ms}"
    return copy_to(message, WHEEL_TOPIC, queue_id, properties)


def wheel_place(until_ms: int, now_ms: int) -> tuple[int, int]:
    """Return the wheel queue for a message that waits until a time, and the end of its wait there.

    Beyond the reach of the wheel, about 30 hours, the message waits in the last queue first.
    """
    first_queue = 0
    for span_ms in _SPAN_MS:
        span, last = until_ms // span_ms, now_ms // span_ms + _REACH
        if span <= last:
            return first_queue + span % WHEEL_SPANS, span * span_ms if first_queue else until_ms
        first_queue += WHEEL_SPANS
    return first_queue - WHEEL_SPANS + last % WHEEL_SPANS, last * span_ms


def for_java_timer(message: OutgoingRecord) -> OutgoingRecord:
    """Convert a message of the wheel for the timer of a Java 5 broker."""
    properties = decode_properties(message.properties)
    due_ms = int(properties.pop(HELD_UNTIL).partition(",")[2])
    properties.pop(PropertyName.DELAY, None)
    properties[TIMER_OUT] = str((due_ms - 1) // _JAVA_TICK_MS * _JAVA_TICK_MS)
    copy = copy_to(message, TIMER_TOPIC, 0, properties)
    copy.prepared_transaction_offset = 0
    return copy


def recall_key(properties: Mapping[str, str]) -> str:
    """Return the key of a message in its recall. Source: TimerMessageStore.buildDeleteKey."""
    topic, unique = properties.get(PropertyName.REAL_TOPIC), properties.get(PropertyName.UNIQ_KEY)
    return f"{topic}+{unique}"


def pack_source(topic: str, queue_id: int, offset: int) -> int:
    """Encode the queue and the offset at which a delivered message has waited; never 0."""
    queue = (_TOPICS.index(topic) + 1) << _QUEUE_BITS | queue_id
    return queue << _OFFSET_BITS | offset


def unpack_source(number: int, sys_flag: int) -> tuple[str, int, int] | None:
    """Decode the queue and the offset at which a message has waited; None: it was not delayed."""
    if not number or sys_flag & SysFlag.TRANSACTION_MASK:
        return None
    queue, offset = number >> _OFFSET_BITS, number & (1 << _OFFSET_BITS) - 1
    topic = (queue >> _QUEUE_BITS) - 1
    if not 0 <= topic < len(_TOPICS):
        return None
    return _TOPICS[topic], queue & (1 << _QUEUE_BITS) - 1, offset


def _rolled_ms(out_ms: int, store_ms: int) -> int:
    """Return when Java's timer processed a message that is due at `out_ms`.

    With a delay of 2 days or more, the timer copies the message earlier. Source:
    TimerMessageStore.doEnqueue.
    """
    rest_ms = out_ms - store_ms - 2 * _DAY_MS
    if rest_ms < 0:
        return out_ms
    return store_ms + (_DAY_MS if rest_ms < 2 * _DAY_MS // 3 else 2 * _DAY_MS)


def _save_address(message: OutgoingRecord, properties: dict[str, str]) -> None:
    """Store the topic and the queue of a message in `properties`."""
    properties[PropertyName.REAL_TOPIC] = message.topic
    properties[PropertyName.REAL_QID] = str(message.queue_id)


def _number(properties: Mapping[str, str], name: str) -> int:
    """Return the number in a property; 0 without the property."""
    text = properties.get(name)
    if text is None:
        return 0
    try:
        return int(text)
    except ValueError:
        shown = shortened(repr(text), _SHOWN_CHARS)
        raise PeerError(ResponseCode.MESSAGE_ILLEGAL, f"{name}={shown} is no number") from None


def copies_left(queue: QueueKey) -> int:
    """Return how many copies bring a message from a queue to its topic, without any removal."""
    topic, queue_id = queue
    return queue_id // WHEEL_SPANS + 1 if topic == WHEEL_TOPIC else 1
