"""The retention times of single topics, and how far messages have expired. No I/O.

This is a part of `Metadata`. The leader decides by its clock what expires, and appends the result,
so all replicas hide the same messages. No bound ever falls: a longer retention time does not bring
expired messages back.

A topic's attribute `reserve.time` counts only after `TimedTopicPut` has set it. Java brokers and
the first release stored the attribute without removing messages by it, and an upgrade or an import
must not start to do so.
"""

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from ledgermq.remoting.bodies.registration import TopicConfig

# Stands for the retention time of all topics without one of their own.
DEFAULT_HOURS: Final = 0


class TopicExpiry(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A topic that has or had a retention time of its own, or has expired messages in the archive.

    Attributes:
        hours: its `reserve.time`, or `DEFAULT_HOURS`.
        settings_index: see `State.settings_index`.
        first_offsets: queue id -> first offset that has not expired. Never modified.
    """

    hours: int
    settings_index: int
    first_offsets: dict[int, int]


class Expiry(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """What has expired. Only `Metadata` may change it.

    Attributes:
        topics: by name.
        begin_pos: log position before which all of the archive has expired; the end of a piece.
    """

    topics: dict[str, TopicExpiry] = {}
    begin_pos: int = 0

    def copy(self) -> Expiry:
        """Return a copy that later changes do not affect."""
        return Expiry(dict(self.topics), self.begin_pos)

    def hours(self, topic: str) -> int:
        """Return the topic's retention time; `DEFAULT_HOURS` if it has none, or does not exist."""
        found = self.topics.get(topic)
        return found.hours if found else DEFAULT_HOURS

    def ignores(self, config: TopicConfig) -> bool:
        """Whether a topic has a `reserve.time` that does not count."""
        return config.reserve_hours != self.hours(config.topic_name)

    def first_offset(self, topic: str, queue_id: int) -> int:
        """Return the queue offset below which messages have expired, in the log and the archive."""
        found = self.topics.get(topic)
        return found.first_offsets.get(queue_id, 0) if found else 0

    def put_topic(self, config: TopicConfig, index: int, *, is_timed: bool) -> None:
        """Apply the settings in record `index`; `is_timed`: the record is a `TimedTopicPut`."""
        known = self.topics.get(config.topic_name)
        if known or is_timed:
            hours = config.reserve_hours if is_timed or not self.ignores(config) else DEFAULT_HOURS
            offsets = known.first_offsets if known else {}
            self.topics[config.topic_name] = TopicExpiry(hours, index, offsets)

    def expire(self, topic: str, settings_index: int, first_offsets: Mapping[int, int]) -> None:
        """Raise first offsets of a topic's queues."""
        known = self.topics.get(topic) or TopicExpiry(DEFAULT_HOURS, settings_index, {})
        before = known.first_offsets
        raised = {q: offset for q, offset in first_offsets.items() if offset > before.get(q, 0)}
        self.topics[topic] = replace(known, first_offsets=before | raised)
