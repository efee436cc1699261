# ruff: noqa: RUF012 (msgspec gives every instance an empty list or dict of its own)
"""Statistics: offsets per queue, consumption, rates."""

from collections.abc import Mapping
from typing import ClassVar

import msgspec

from .base import Body


class MessageQueue(msgspec.Struct, kw_only=True, rename="camel", frozen=True, order=True, gc=False):
    """Identifies a queue; also the key of many maps."""

    broker_name: str = ""
    queue_id: int = 0
    topic: str = ""


_QUEUE_TABLE: Mapping[str, type[msgspec.Struct]] = {"offsetTable": MessageQueue}


class TopicOffset(Body):
    """Offsets of one queue; `last_update_timestamp` in ms since 1970, 0 when empty."""

    min_offset: int = 0
    max_offset: int = 0
    last_update_timestamp: int = 0


class TopicStatsTable(Body):
    """Reply of 202; `lmq_has_delayed`: ledgermq; delayed messages of any topic wait there."""

    struct_keys: ClassVar[Mapping[str, type[msgspec.Struct]]] = _QUEUE_TABLE

    offset_table: dict[MessageQueue, TopicOffset] = {}
    topic_put_tps: float = 0.0
    lmq_has_delayed: bool | None = None


class QueueTimeSpan(Body):
    """Store times of a queue in ms since 1970; -1 where it has no such message.

    Attributes:
        consume_time_stamp: of the last message that a consumer group has consumed; else the oldest.
        delay_time: the age in ms of its next message; 0 if it has consumed all.
    """

    message_queue: MessageQueue = MessageQueue()
    min_time_stamp: int = -1
    max_time_stamp: int = -1
    consume_time_stamp: int = -1
    delay_time: int = 0


class ConsumeTimeSpans(Body):
    """Reply of 303."""

    consume_time_span_set: list[QueueTimeSpan] = []


class OffsetWrapper(Body):
    """Offsets of one queue and of a group in it.

    Attributes:
        consumer_offset: no message before it is unfinished.
        pull_offset: of the first message that no consumer has pulled or popped.
        last_timestamp: store time of the last consumed message, ms since 1970.
        lmq_lag, lmq_in_flight: ledgermq; `lag` and `in_flight`, if the offsets give other numbers.
        lmq_kept, lmq_mixed: ledgermq; see `kept` and `mixed`.
    """

    broker_offset: int = 0
    consumer_offset: int = 0
    pull_offset: int = 0
    last_timestamp: int = 0
    lmq_lag: int | None = None
    lmq_in_flight: int | None = None
    lmq_kept: int | None = None
    lmq_mixed: tuple[int, int] | None = None

    @property
    def lag(self) -> int:
        """Number of messages that the group has not finished.

        A group can be ahead: its offset was set by hand, or the topic was created again.
        """
        by_offsets = max(self.broker_offset - self.consumer_offset, 0)
        return by_offsets if self.lmq_lag is None else self.lmq_lag

    @property
    def in_flight(self) -> int:
        """Number of messages that the group has pulled or popped, and not finished."""
        by_offsets = max(self.pull_offset - self.consumer_offset, 0)
        return by_offsets if self.lmq_in_flight is None else self.lmq_in_flight

    @property
    def kept(self) -> int:
        """The part of `lag` that a reset keeps: unordered leases, and retries in their delay."""
        return self.lmq_kept or 0

    @property
    def mixed(self) -> tuple[int, int]:
        """The offset at which a reset changes nothing, and that of the first undelivered message.

        Some of the messages between them may be finished.
        """
        first = min(self.consumer_offset, self.broker_offset)
        return self.lmq_mixed or (first, max(first, min(self.pull_offset, self.broker_offset)))


class ConsumeStats(Body):
    """Reply of 208."""

    struct_keys: ClassVar[Mapping[str, type[msgspec.Struct]]] = _QUEUE_TABLE

    offset_table: dict[MessageQueue, OffsetWrapper] = {}
    consume_tps: float = 0.0


class BrokerConsumeStats(Body):
    """Reply of 317: the progress of each group in each topic, and the sums of all."""

    struct_keys: ClassVar[Mapping[str, type[msgspec.Struct]]] = _QUEUE_TABLE

    consume_stats_list: list[dict[str, list[ConsumeStats]]] = []
    broker_addr: str = ""
    total_diff: int = 0
    total_inflight_diff: int = 0


class BrokerStatsItem(Body):
    """Sum, rate per second and average per call within one period."""

    sum: int = 0
    tps: float = 0.0
    avgpt: float = 0.0


class BrokerStatsData(Body):
    """Reply of 315."""

    stats_minute: BrokerStatsItem = msgspec.field(default_factory=BrokerStatsItem)
    stats_hour: BrokerStatsItem = msgspec.field(default_factory=BrokerStatsItem)
    stats_day: BrokerStatsItem = msgspec.field(default_factory=BrokerStatsItem)
