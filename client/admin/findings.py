"""The health of a consumer group as programs and operators read it. No I/O."""

from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from ledgermq.base.errors import short_name
from ledgermq.base.shell import shell_word
from ledgermq.client.result import MessageQueue
from ledgermq.remoting.bodies.health import Cause, GroupReport, Kind, State

_SHOWN_QUEUES: Final = 8

# By kind: the problem after "the group G", its cause, and its repair.
_TEXTS: Final[dict[str, tuple[str, str, str]]] = {
    Kind.MISSING_RIGHTS: (
        "may not consume",
        "A permission is missing, so the broker rejects its consumers",
        "Correct the keys, the rule or the setting that the evidence names: mqadmin help updateAcl,"
        " updateSubGroup or updateTopicPerm",
    ),
    Kind.REJECTED_PULLS: (
        "has a member whose pulls are rejected",
        "A group that is ordered by key serves only ordered pulls, and a lite group none",
        "Replace that consumer as the evidence says, or give it another group",
    ),
    Kind.FULL_DISK: (
        "does not advance in {topic}, and the broker's disk is full",
        "The broker stores no retries, and without any room no acks or offsets. So it is not known"
        " whether the consumers work",
        "Remove other files from the disk, or enlarge it",
    ),
    Kind.HOLDS_DISK: (
        "holds unread messages of {topic} on a filling disk",
        "A broker refuses sends instead of removing them, first those to this topic",
        "Start or speed up its consumers, or enlarge the disk. To give the messages up: mqadmin"
        " skipAccumulatedMessage -g {group} -t {topic}. If the group is obsolete: mqadmin"
        " deleteSubGroup -c CLUSTER -g {group}",
    ),
    Kind.SKIPPED_MESSAGES: (
        "has skipped messages of {topic} that one of its members wanted",
        "Its members had different filters within the last hour, as in a deploy",
        "Finish each deploy within ten minutes, and give different programs different groups. To"
        " get the messages, run this once all members have the new filter; it also repeats all"
        " later messages of {topic}: mqadmin resetOffsetByTime -g {group} -t {topic} -f false -s"
        " {since_ms}",
    ),
    Kind.FILTER_WAIT: (
        "waits in {topic} for a member with another filter",
        "A member stops at a message that only members with a newer filter want, for up to ten"
        " minutes. With filter.conflict=wait, it waits for any filter without a limit",
        "Finish the deploy, so that all members have the same filter. Give different programs"
        " different groups",
    ),
    Kind.DIFFERENT_SUBSCRIPTIONS: (
        "subscribe differently",
        "All members share the queues, so each loses the messages that another one gets. These"
        " wait in the first ten minutes of a newer filter, or with filter.conflict=wait",
        "Give each kind of consumer a group of its own",
    ),
    Kind.UNREADABLE_QUEUE: (
        "cannot read all queues of {topic}",
        "The topic has more write queues than read queues, or its queues were reduced, so no"
        " consumer gets these messages",
        "Raise the number of its read queues (-r) until it includes these queues: mqadmin help"
        " updateTopic. To give the messages up, run mqadmin skipAccumulatedMessage",
    ),
    Kind.PAUSED_HANDLER: (
        "has a worker whose pause does not end",
        "Its handler keeps raising Pause, so the worker only tries one message after each delay",
        "Repair the service that the handler needs; the consumer's log has the error. If only"
        " this message is affected, raise Retry or Reject for it",
    ),
    Kind.REQUEUED_TASK: (
        "has a task that keeps returning to {topic}",
        "The task raises Reject(requeue=True), or kills its process with"
        " task_reject_on_worker_lost. A requeue never makes a dead letter",
        "Find the task in the worker's log, and fix the cause, such as a lack of memory. To drop"
        " it: celery control revoke TASK_ID",
    ),
    Kind.FAILING_HANDLER: (
        "fails for most messages",
        "Its handlers fail, reject the messages, or do not acknowledge them in time",
        "Find the error in the consumer's log. After the fix, replay the dead letters: mqadmin"
        " replayDeadLetters -g {group}",
    ),
    Kind.VANISHED_LOCK: (
        "is stuck on {topic}: a vanished member has locked queues",
        "The client does not respond. Its process is frozen, its machine is cut off, or a handler"
        " blocks its event loop",
        "Kill that process. Otherwise the others get its queues when its heartbeat expires"
        " (channelExpiredTimeout)",
    ),
    Kind.SILENT_MEMBER: (
        "is stuck on {topic}: a member does not respond",
        "It still has its share of the queues. Its process is frozen, or its machine is cut off",
        "Kill that process. Otherwise the others get its queues when its heartbeat expires"
        " (channelExpiredTimeout)",
    ),
    Kind.BLOCKING_MESSAGE: (
        "is stuck on {topic}: a message blocks its queue",
        "A consumer has the message, and does not finish it",
        "If a call hangs, give it a timeout (Python: handler_timeout=), and restart the client. If"
        " the handler fails, its log says why. If it needs this long, set the group's"
        " health.max.wait. The client's stacks: mqadmin consumerStatus -g {group} -i {client} -s",
    ),
    Kind.RETRIED_MESSAGE: (
        "retries a message of {topic} again and again",
        "Its handler fails each time. Messages that must follow it in order wait until it succeeds"
        " or is dead-lettered",
        "Find the message id in the consumer's log, and fix the handler, or let it dead-letter such"
        " a message (Python: raise Reject)",
    ),
    Kind.CRASH_LOOP: (
        "is stuck on {topic}: its members end again and again",
        "They end before they commit an offset. Usually this message or a later one crashes them",
        "Find the reason in the log of the consumer or its supervisor, such as a lack of memory",
    ),
    Kind.CUT: (
        "is stuck on {topic}: it waits at a cut",
        "An ordered group must finish all messages from before a change of the topic's queues",
        "Consume that queue, or start its broker group: mqadmin cutStatus -t {topic}",
    ),
    Kind.KEY_LIMIT: (
        "is stuck on {topic}: too many keys have unfinished messages",
        "A group that is ordered by key takes no further key at its limit; nothing is dropped",
        "Fix the handlers of the waiting keys. In a lite topic, subscribe to the unread names, or"
        " let them expire: mqadmin updateTopic -t {topic} -c CLUSTER -a +lite.topic.expiration=60",
    ),
    Kind.UNREAD_QUEUE: (
        "does not read all queues of {topic}",
        "Members disagree about their shares, for example because they subscribe other topics, use"
        " other allocation strategies, or a name server lacks a broker",
        "Give all members the same settings, then see which one has which queue: mqadmin"
        " consumerProgress -g {group} -s true",
    ),
    Kind.SHARED_QUEUE: (
        "reads queues of {topic} twice",
        "Two members have the same client id, or other allocation strategies, so both get"
        " each message",
        "Give each member an id of its own (Java: setInstanceName), and all the same strategy",
    ),
    Kind.NOT_COMMITTING: (
        "reads {topic}, but does not commit",
        "Its program has taken the messages, and does not store its offsets. After a restart it"
        " gets them again, or skips them",
        "Call commit after each batch. If the program keeps its offsets elsewhere, set the group's"
        " health.muted=true and hold.unread=false: mqadmin help updateSubGroup",
    ),
    Kind.NOT_FETCHING: (
        "is stuck on {topic}: its members fetch no messages",
        "They are connected, but the program has paused them or does not call receive, or the"
        " broker rejects their requests",
        "Look for errors in the consumer's log, and resume or restart it",
    ),
    Kind.NO_MEMBERS: (
        "has no members, and messages of {topic} wait",
        "No consumer of the group runs, or none reaches this broker",
        "Start a consumer. If it runs only now and then, set the group's health.max.wait. If the"
        " group is obsolete, delete it: mqadmin help deleteSubGroup",
    ),
    Kind.TOO_SLOW: (
        "falls behind",
        "Its handlers are slower than the producers",
        "Start more consumers, up to the number of queues, or raise their concurrency",
    ),
    Kind.OVERDUE: (
        "lets messages of {topic} wait too long",
        "They are older than its attribute health.max.wait allows",
        "Start or speed up its consumers, or raise the limit: mqadmin help updateSubGroup",
    ),
    Kind.RETENTION: (
        "is about to lose unread messages of {topic}",
        "Their retention time ends",
        "Consume them, or keep them longer: raise the topic's reserve.time, or the brokers'"
        " unreadReservedDays (with an archive: tieredStoreFileReservedTime)",
    ),
    Kind.FILLING_DISK: (
        "is about to lose unread messages of {topic} to a filling disk",
        "They are among the oldest messages, and the group does not hold them: they are older than"
        " fileReservedTime, they had been read before its start or a reset, or unreadReservedDays"
        " is 0",
        "Consume them, or enlarge the disk",
    ),
    Kind.REMOVED_MESSAGES: (
        "has lost unread messages of {topic}",
        "Within the last hour, their retention time has ended, or a broker's disk has needed room",
        "Send them again. To prevent this, enlarge the disk, or keep messages longer. This finding"
        " ends after an hour, or when you reset the group's offsets. If the group does not need"
        " this topic: mqadmin leaveTopic -g {group} -t {topic}",
    ),
    Kind.REMOVED_WHILE_IDLE: (
        "keeps losing messages of {topic}, which it does not read",
        "It has read nothing since its last loss was reported",
        "Start a consumer, or delete the group if it is obsolete. If it does not need this topic:"
        " mqadmin leaveTopic -g {group} -t {topic}",
    ),
    Kind.DROPPED_TOPIC: (
        "holds messages of {topic}, to which its members do not subscribe",
        "A group holds each topic that it has used, because it may read that topic again",
        "If it does not need this topic: mqadmin leaveTopic -g {group} -t {topic}",
    ),
    Kind.UNREAD_NAMES: (
        "lags because names of {topic} have no subscriber",
        "Their messages wait for a subscription, and delay no other name",
        "Subscribe to these names, or let them expire: mqadmin updateTopic -t {topic} -c CLUSTER -a"
        " +lite.topic.expiration=60",
    ),
    Kind.MISSING_LIBRARY: (
        "has a member that lacks a compression library",
        "Each message that needs the library fails there, and finally becomes a dead letter",
        "Install the library as the evidence says. Then replay the dead letters: mqadmin"
        " replayDeadLetters -g {group}",
    ),
    Kind.OUTDATED_CLIENT: (
        "has a gRPC client that can reorder messages when it shuts down",
        "It reports its end before it handles its prefetched messages, so mqproxy can only estimate"
        " when another member may get them",
        "Upgrade the client library as the evidence says",
    ),
    Kind.IDLE_MEMBERS: (
        "has more members than queues",
        "One member reads each queue, so the others only stand by",
        "To use them, add queues (mqadmin help spreadTopic), or let the group pop",
    ),
}
# They replace the texts above if the message is one of a batch.
_OF_BATCHES: Final[dict[str, tuple[str, str, str]]] = {
    Kind.BLOCKING_MESSAGE: (
        "is stuck on {topic}: a batch does not end",
        "Any of its messages may be the cause. An ordered batch holds all its keys until it ends,"
        " and handler_timeout cannot end a blocking one",
        "Give the call that hangs a timeout of its own, and restart the client. If the batch needs"
        " this long, set the group's health.max.wait. The client's stacks: mqadmin consumerStatus"
        " -g {group} -i {client} -s",
    ),
    Kind.RETRIED_MESSAGE: (
        "is stuck on {topic}: its batch handler keeps failing",
        "While no call succeeds, the worker backs off and keeps its batches",
        "Find the error in the consumer's log, such as a database that is down. For invalid"
        " messages, raise Reject; during an outage, Pause",
    ),
}
_SKIP_KEY: Final = (
    "Only these keys wait. Fix their handler, or give it a timeout. To dead-letter the oldest"
    " message: mqadmin skipKey -g {group} -t {topic} -k {key}"
)
_NOTES: Final = (
    Kind.UNREAD_NAMES,
    Kind.MISSING_LIBRARY,
    Kind.OUTDATED_CLIENT,
    Kind.REMOVED_WHILE_IDLE,
    Kind.DROPPED_TOPIC,
)
_NEWER: Final = ("has the problem {kind}", "A newer broker reports it", "Upgrade this program")


@dataclass(frozen=True, slots=True)
class GroupFinding:
    """A problem of a consumer group, with its place and its repair; see `GroupHealth`.

    Example:
        for finding in (await admin.health("stock")).findings:
            print(finding.problem, finding.evidence, finding.repair, finding.stack)

    Attributes:
        kind: such as "blocking_message"; docs/operate.md lists all.
        problem, cause, evidence, repair: the sentences that `mqadmin doctor` prints.
        queues: those that it concerns.
        clients: the ids of the clients that it concerns, shortened to 255 characters.
        offset: that of the message that it concerns, in the first queue; None if it is not known.
        message_id, keys: of that message; empty without the right to read its topic.
        age: the seconds since that message was stored.
        failures: its failed deliveries, if they are known.
        time_left: for "retention", the seconds until the message may be removed.
        detail: the part of `evidence` that has no attribute.
        stack: where the handler hangs, if the client reports that.
        stuck_keys: of a group that is ordered by key, the oldest first.
    """

    kind: str
    problem: str
    cause: str
    evidence: str
    repair: str
    queues: tuple[MessageQueue, ...]
    clients: tuple[str, ...]
    offset: int | None
    message_id: str
    keys: str
    age: float
    failures: int
    time_left: float | None
    detail: str
    stack: str
    stuck_keys: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class GroupHealth:
    """How a consumer group is doing, and why; from `Admin.health`.

    Example:
        health = await admin.health("stock")
        print(health.state, health.lag_time)

    Attributes:
        state: "keeping_up", "catching_up", "falling_behind", "failing", "stuck", "without_members"
            or "muted". It is "unknown" for a broadcasting group, at Java's brokers, and for a
            group with a backlog during the first seconds of a new leader. A group without findings
            is also "unknown" while a broker group has no leader, or no leader has one of its
            topics.
        members: the number of connected consumers.
        topics: those that they subscribe, without retry topics.
        lag: the number of unfinished messages.
        lag_time: the age of the oldest one, in seconds.
        time_left: the seconds until a group that is catching up has no lag; else None.
        findings: its problems; one that explains others comes first.
        max_wait: the seconds for which its messages may wait, if the group states that.
    """

    state: str
    members: int
    topics: tuple[str, ...]
    lag: int
    lag_time: float
    time_left: float | None
    findings: tuple[GroupFinding, ...]
    max_wait: float | None = None


def is_problem(state: str, kind: str) -> bool:
    """Whether a cause needs a repair: members may stand by on purpose, unless they are needed."""
    if kind == Kind.IDLE_MEMBERS:
        return state in (State.FALLING_BEHIND, State.CATCHING_UP)
    return kind not in _NOTES


def health_of(group: str, report: GroupReport, stacks: dict[int, str]) -> GroupHealth:
    """Return a report in words; `stacks` has those of its causes, by their positions."""
    skipped = [cause for cause in report.causes if cause.since_ms]
    for cause in skipped:  # one reset moves all broker groups
        cause.since_ms = min(other.since_ms for other in skipped if other.topic == cause.topic)
    findings = (_finding(group, c, stacks.get(n, "")) for n, c in enumerate(report.causes))
    return GroupHealth(
        str(report.state),
        report.members,
        tuple(report.topics),
        report.lag,
        report.lag_ms / 1000,
        report.left_ms / 1000 if report.left_ms else None,
        tuple(findings),
        report.max_wait_ms / 1000 or None,
    )


def _finding(group: str, cause: Cause, stack: str) -> GroupFinding:
    texts = _TEXTS | _OF_BATCHES if cause.batch_size > 1 else _TEXTS
    problem, why, repair = texts.get(cause.kind, _NEWER)
    cause = replace(cause, clients=list(map(short_name, cause.clients)))
    # A client chooses its id, and an operator may paste the command into a shell.
    client = shell_word(cause.clients[0]) if cause.clients else "<client id>"
    names = {"group": group, "topic": cause.topic, "client": client, "kind": cause.kind}
    names["since_ms"] = str(cause.since_ms)
    if cause.stuck_keys:
        names["key"], repair = shell_word(cause.stuck_keys[0]), _SKIP_KEY
        problem = problem.replace("blocks its queue", "blocks its key")
    subject = "the consumers of the" if cause.kind == Kind.DIFFERENT_SUBSCRIPTIONS else "the"
    return GroupFinding(
        kind=str(cause.kind),
        problem=f"{subject} group {group} {problem.format(**names)}",
        cause=why,
        evidence="; ".join(filter(None, _evidence(cause))),
        repair=cause.repair or repair.format(**names),
        queues=tuple(MessageQueue(cause.topic, cause.broker_name, n) for n in cause.queue_ids),
        clients=tuple(cause.clients),
        offset=cause.offset if cause.offset >= 0 else None,
        message_id=cause.message_id,
        keys=cause.keys,
        age=cause.age_ms / 1000,
        failures=cause.failures,
        time_left=cause.left_ms / 1000 if cause.kind == Kind.RETENTION else None,
        detail=cause.detail,
        stack=stack,
        stuck_keys=tuple(cause.stuck_keys),
    )


def _evidence(cause: Cause) -> list[str]:
    ids = sorted(cause.queue_ids)
    queues = ", ".join(map(str, ids[:_SHOWN_QUEUES]))
    queues += f" and {len(ids) - _SHOWN_QUEUES} more" if len(ids) > _SHOWN_QUEUES else ""
    message = [
        cause.message_id,
        cause.keys and f"with the key {cause.keys}",
        f"at offset {cause.offset} of queue {cause.queue_ids[0]}" if cause.offset >= 0 else "",
        f"is {_span(cause.age_ms)} old" if cause.age_ms else "",
    ]
    clients = ", ".join(cause.clients)
    removal = f"in {_span(cause.left_ms)}" if cause.left_ms else "at any time"
    return [
        cause.detail,
        f"broker group {cause.broker_name}" * (cause.kind == Kind.DROPPED_TOPIC),
        f"{cause.broker_name} has such messages" * bool(cause.since_ms),
        f"the oldest stuck keys: {', '.join(map(repr, cause.stuck_keys))}" * bool(cause.stuck_keys),
        f"the message {' '.join(filter(None, message))}" if any(message) else "",
        f"it is one of {cause.batch_size} that the handler has" * (cause.batch_size > 1),
        f"{cause.failures} deliveries have failed" if cause.failures else "",
        f"it may be removed {removal}" if cause.kind == Kind.RETENTION else "",
        clients and f"client{'s' * (len(cause.clients) > 1)} {clients}",
        queues and f"queue{'s' * (len(ids) > 1)} {queues} of {cause.topic} on {cause.broker_name}",
    ]


def _span(span_ms: int) -> str:
    seconds = span_ms // 1000
    if seconds < 120:
        return f"{seconds} s"
    return f"{seconds // 60} min" if seconds < 7200 else f"{seconds // 3600} h"
