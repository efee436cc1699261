"""The common bugs of a service, and whether a run had the situation that exposes each. No I/O.

A situation counts for each *subject*: a topic, or a topic as one consumer group reads it. A handler
or a producer of another topic may have a bug of its own.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from .figures import many
from .record import (
    BACKLOG,
    CHECKED,
    DUPLICATES,
    FAILED_SEND,
    IN_HAND,
    KILL_WORKER,
    LONG_OUTAGE,
    LOSE_RESPONSES,
    REBALANCE,
    REPEATED,
    Audit,
    Occurrence,
    RunRecord,
    reading,
)

TESTED, UNKNOWN, NOT_TESTED, ABSENT = "tested", "cannot know", "not tested", "does not apply"
_SHOWN_SUBJECTS = 3


def _readings(audit: Audit) -> set[str]:
    used = {topic.name for topic in audit.topics}
    return {reading(group.name, topic) for group in audit.groups for topic in group.topics & used}


def _consumed_topics(audit: Audit) -> set[str]:
    return {t.name for t in audit.topics if any(t.name in group.topics for group in audit.groups)}


class Bug(NamedTuple):
    """A row of the table in docs/chaos.md.

    Attributes:
        situation: what must occur for the bug to show.
        faults: those that aim at the situation.
        subjects: returns what needs the situation.
        advice: what to do if these faults did not cause it.
    """

    name: str
    fix: str
    situation: str
    faults: tuple[str, ...]
    subjects: Callable[[Audit], set[str]]
    advice: str


BUGS = (
    Bug(
        "the handler is not idempotent",
        "record an idempotency key with the work, and skip known keys",
        REPEATED, DUPLICATES, _readings,
        "send steadily, and for longer",
    ),
    Bug(
        "the handler acknowledges before its work",
        "acknowledge after the work",
        IN_HAND, (KILL_WORKER,), _readings,
        "consume in a --worker, and send several messages a second for longer",
    ),
    Bug(
        "the producer ignores a failed send",
        "repeat the send, or fail the request",
        FAILED_SEND, (LONG_OUTAGE,), _consumed_topics,
        "send steadily, and for longer",
    ),
    Bug(
        "the consumer relies on order without a key",
        "send with key=, and consume with ordered=True",
        BACKLOG, (KILL_WORKER, REBALANCE), _readings,
        "send several messages a second for longer",
    ),
    Bug(
        "the transaction check always commits",
        "look the transaction up in the database",
        CHECKED, (LOSE_RESPONSES,), lambda audit: audit.transactional,
        "begin transactions for longer, and keep a producer running that answers checks",
    ),
)  # fmt: skip


class Coverage(NamedTuple):
    """How well a run has tested for a bug.

    Attributes:
        state: NOT_TESTED if a subject lacks the situation, else UNKNOWN if one has it only with a
            doubt, else TESTED; ABSENT without subjects.
        occurrences: of the situation.
        reason: why the state is NOT_TESTED or UNKNOWN.
    """

    bug: Bug
    state: str
    occurrences: list[Occurrence]
    reason: str = ""

    @property
    def times(self) -> int:
        """How often the situation occurred."""
        return sum(each.times for each in self.occurrences)

    @property
    def text(self) -> str:
        """Say it in a line."""
        times = f" ({many(self.times, 'time')})" if self.times else ""
        return f"{self.state}: {self.bug.situation}{times}{self.reason and '; '}{self.reason}"


def coverage(record: RunRecord) -> list[Coverage]:
    """Return the coverage of each bug; nothing unless the run tests a service with traffic."""
    if record.program is None or not record.program.is_service:
        return []
    audit = record.program.audit
    if not (audit.topics or audit.transactional or audit.incomplete):
        return []
    occurrences = [*_with_doubts(audit), *_unseen(record, audit)]
    injected = {fault.kind for fault in record.faults}
    return [
        _coverage(bug, audit, [o for o in occurrences if o.situation == bug.situation], injected)
        for bug in BUGS
    ]


def named(found: Iterable[Coverage], state: str) -> str:
    """Return the situations in a state as one text; "" if there are none."""
    return "; ".join(each.bug.situation for each in found if each.state == state)


def _coverage(bug: Bug, audit: Audit, found: list[Occurrence], injected: set[str]) -> Coverage:
    if not (subjects := bug.subjects(audit)):
        if audit.incomplete:
            return Coverage(bug, UNKNOWN, found, f"the audit {audit.incomplete[0]}")
        return Coverage(bug, ABSENT, found)
    sure = subjects & {each.subject for each in found if not each.doubt}
    but = f". It is tested for {_some(sure)}" if sure else ""
    if lacking := subjects - {each.subject for each in found}:
        faults = " or ".join(f"'{kind}'" for kind in bug.faults)
        why = f"the run had no {faults}" if injected.isdisjoint(bug.faults) else bug.advice
        reason = f"it never occurred for {_some(lacking)}: {why}{but}"
        return Coverage(bug, NOT_TESTED, found, reason)
    if unsure := subjects - sure:
        doubt = next(each.doubt for each in found if each.subject in unsure)
        alike = {each.subject for each in found if each.doubt == doubt} & unsure
        return Coverage(bug, UNKNOWN, found, f"for {_some(alike)}, {doubt}{but}")
    return Coverage(bug, TESTED, found)


def _some(subjects: set[str]) -> str:
    more = len(subjects) - _SHOWN_SUBJECTS
    return ", ".join(sorted(subjects)[:_SHOWN_SUBJECTS]) + f" and {more} more" * (more > 0)


def _with_doubts(audit: Audit) -> Iterator[Occurrence]:
    """A backlog reorders some messages; only keys say which of them belong together."""
    keyed = {topic.name for topic in audit.topics if topic.is_keyed}
    in_order = {reading(g.name, t) for g in audit.groups if g.is_ordered for t in g.topics & keyed}
    doubt = (
        "no repeated key and ordered consumer show which messages must stay in order, so the"
        " backlog may have reordered none of them. Ignore this if their order does not matter"
    )
    for each in audit.occurrences:
        is_unsure = each.situation == BACKLOG and each.subject not in in_order
        yield each._replace(doubt=doubt) if is_unsure else each


def _unseen(record: RunRecord, audit: Audit) -> Iterator[Occurrence]:
    """Yield the situations that may have occurred without a trace at the brokers."""
    for group in audit.groups:
        for topic in group.topics if group.broadcasts else ():
            for situation in (REPEATED, IN_HAND, BACKLOG):
                doubt = "the members broadcast, so brokers do not see their progress"
                yield Occurrence(situation, reading(group.name, topic), 0, 0, doubt)
    if any(fault.kind == LONG_OUTAGE for fault in record.faults):
        doubt = (
            "no message id is missing: the client sent nothing in the outage, waited until its end,"
            " or repeated its message. Use a send timeout of a few seconds"
        )
        yield from (Occurrence(FAILED_SEND, t, 0, 0, doubt) for t in _consumed_topics(audit))
