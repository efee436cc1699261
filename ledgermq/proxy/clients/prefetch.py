"""What a push consumer may prefetch, so that order holds and a stuck key takes one slot. No I/O.

A client divides its prefetch into equal *shares*, one for each assignment. It keeps one receive
open for each share that has room, and asks for that room or for a full batch, whichever is less.
So in a group by key an assignment names no queue: a full share must not strand any key.
"""

from collections.abc import Sequence
from statistics import median_low
from typing import Final

from ledgermq.proxy.client_settings import BACKLOG_BATCH, FULL_BATCH
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.headers.pop import PopMessageRequest

from .traits import Traits

_PACE_MS: Final = 100
# The concurrent receives, for each broker group, of a client that gets single messages.
_CONCURRENT_RECEIVES: Final = 4
# The assumed time for a prefetched message: 1 s on one of the default 20 threads.
_MESSAGE_MS: Final = 50
_MAX_DRAIN_MS: Final = 300_000


class Pace:
    """Counts a consumer's recent acks. A response beyond a full batch has no more messages.

    So they take it at most `_PACE_MS`, and a slow consumer keeps none from an idle one.
    """

    def __init__(self) -> None:
        self._period = self._count = self._last_count = 0

    def add(self, count: int, now_ms: int) -> int:
        """Count acks; return those of this period or of the last one, whichever has more."""
        if (period := now_ms // _PACE_MS) != self._period:
            self._last_count = self._count if period == self._period + 1 else 0
            self._period, self._count = period, 0
        self._count += count
        return max(self._count, self._last_count)


def _runs_keys_in_parallel(traits: Traits, group: SubscriptionGroupConfig) -> bool:
    # Only lite consumers are FIFO consumers; see `consumer_settings`.
    return traits.splits_fifo_responses if group.lite_topic else traits.prefetches


def size_response(
    header: PopMessageRequest, traits: Traits, group: SubscriptionGroupConfig, room: int
) -> None:
    """Fit a pop to what a push consumer handles correctly together, and has `room` and time for."""
    if group.is_ordered_by_key:
        header.lmq_keys = header.max_msg_nums if _runs_keys_in_parallel(traits, group) else 1
        header.lmq_per_key = header.max_msg_nums = 1
    elif header.order:
        if not traits.waits_for_retries:
            header.max_msg_nums = 1
    elif traits.prefetches and room > header.max_msg_nums == FULL_BATCH:
        header.lmq_free, header.lmq_ahead = FULL_BATCH, min(room, BACKLOG_BATCH) - FULL_BATCH


def assignment_count(traits: Traits, group: SubscriptionGroupConfig, largest_batch: int) -> int:
    """Return the assignments for each broker group, in a group by key.

    A client rounds its shares down, so a small prefetch is not divided further.
    """
    is_small = traits.prefetches and largest_batch < FULL_BATCH
    return 1 if is_small or _runs_keys_in_parallel(traits, group) else _CONCURRENT_RECEIVES


def may_have_full_share(batch_size: int, held: int) -> bool:
    """Whether a client that holds so many messages may stop polling a broker group."""
    return batch_size < FULL_BATCH or held >= FULL_BATCH


def drain_ms(ages_ms: Sequence[int]) -> int:
    """Estimate how long a client needs for the messages that it has held for these times.

    At a steady rate, the median message has waited for half of that time.
    """
    return min(max(2 * median_low(ages_ms), len(ages_ms) * _MESSAGE_MS), _MAX_DRAIN_MS)
