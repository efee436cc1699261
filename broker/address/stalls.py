"""Decides whether a consumer waits for a pull that it sent to a dead node. No I/O.

A consumer reports when it last tried to pull each of its queues (request 307). That time also
advances while the consumer is paused, throttled or retrying. So a pull is lost if the time does not
advance and no node holds a pull of that queue.
"""

from collections.abc import Container
from enum import Enum, auto

from ledgermq.broker.state.clients import ConsumerGroup
from ledgermq.broker.state.members import Member
from ledgermq.remoting.bodies.consumer import ConsumerRunningInfo
from ledgermq.remoting.bodies.stats import MessageQueue

# Paused and retrying consumers try again after 1 s. Two reports must be further apart than that.
REPORT_INTERVAL_S = 1.1


class Verdict(Enum):
    """What the leader does with a consumer."""

    HEALTHY = auto()
    # A pull is lost, but dropping the queues now would interrupt work: check again later.
    BUSY = auto()
    STALLED = auto()


def may_wake(group: ConsumerGroup[str], member: Member) -> bool:
    """Whether this kind of consumer can drop its queues and take them again without harm.

    The C++ client waits for its lost pull before it takes a queue again. A lite pull consumer
    would forget which queues it has paused. Broadcast and pop consumers do not ask for members.
    """
    shares_queues = group.message_model == "CLUSTERING"
    is_push = group.consume_type == "CONSUME_PASSIVELY"
    return shares_queues and is_push and member.language in {"GO", "JAVA"}


def queues_of(report: ConsumerRunningInfo, broker_name: str) -> set[MessageQueue]:
    """Return a consumer's queues at a broker group, without its retry queue."""
    return {
        queue
        for queue, state in report.mq_table.items()
        if queue.broker_name == broker_name and not queue.topic.startswith("%") and not state.droped
    }


def judge(
    before: ConsumerRunningInfo,
    after: ConsumerRunningInfo,
    broker_name: str,
    held: Container[tuple[str, int]],
) -> tuple[Verdict, set[MessageQueue]]:
    """Return the verdict on a consumer, and the queues whose pulls are lost.

    Args:
        before: its report.
        after: its next report, at least `REPORT_INTERVAL_S` later.
        broker_name: the name of this broker group.
        held: topics and queue ids for which a node held a pull of its group between the reports.
    """
    lost = {
        queue
        for queue in queues_of(after, broker_name) & before.mq_table.keys()
        if after.mq_table[queue].last_pull_timestamp == before.mq_table[queue].last_pull_timestamp
        and (queue.topic, queue.queue_id) not in held
    }
    if not lost:
        return Verdict.HEALTHY, lost
    has_work = any(s.cached_msg_count or s.transaction_msg_count for s in after.mq_table.values())
    # A queue that still works may get a message at any moment. An orderly consumer that drops a
    # queue with a message releases its lock late (Java 4), or locks it again late (Go).
    is_orderly = after.properties.get("PROP_CONSUMEORDERLY") == "true"
    may_get_work = any(q not in lost and not q.topic.startswith("%") for q in after.mq_table)
    return Verdict.BUSY if has_work or (is_orderly and may_get_work) else Verdict.STALLED, lost
