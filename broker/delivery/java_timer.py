"""The progress of a Java 5 broker's timer on this log.

A standalone broker reads it from Java's file. A broker group has it in its metadata, as offsets.
"""

import struct
from pathlib import Path
from typing import Final, NamedTuple

from ledgermq.broker.state.hidden_rows import JAVA_TIMER_IDS
from ledgermq.broker.state.metadata import Metadata
from ledgermq.broker.state.offset_keys import FlatOffsets
from ledgermq.remoting.names import SCHEDULE_GROUP, TIMER_TOPIC

# Source: TimerCheckpoint of 5.3; docs/internals/upstream/message-format.md §7.
_CHECKPOINT: Final = struct.Struct(">q8xq")


class JavaTimer(NamedTuple):
    """The progress of a Java 5 broker's timer.

    Attributes:
        read_ms: it has delivered what was due before this time, ms since 1970.
        next_offset: queue offset of the first message that it has not read from its topic.
    """

    read_ms: int = 0
    next_offset: int = 0


NO_JAVA_TIMER: Final = JavaTimer()


def read_java_timer(store: Path) -> JavaTimer:
    """Read `config/timercheck`; all zeros without a readable file."""
    try:
        return JavaTimer(*_CHECKPOINT.unpack_from((store / "config/timercheck").read_bytes()))
    except OSError, struct.error:
        return NO_JAVA_TIMER


def timer_offsets(timer: JavaTimer) -> FlatOffsets:
    """Return the progress as offsets, for `find_java_timer`."""
    ids = zip(JAVA_TIMER_IDS, timer, strict=True)
    return {(SCHEDULE_GROUP, TIMER_TOPIC, its_id): value for its_id, value in ids}


def find_java_timer(metadata: Metadata) -> JavaTimer:
    """Return the progress from a broker group's metadata; all zeros without a Java log."""
    found = (metadata.offset(SCHEDULE_GROUP, TIMER_TOPIC, its_id) for its_id in JAVA_TIMER_IDS)
    return JavaTimer(*(value or 0 for value in found))
