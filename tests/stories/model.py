"""Judges what the clients of a story have seen. No I/O.

Each acknowledged call is stored. Each wanted message arrives in time, and no other. Keys keep their
order. Graceful steps repeat nothing. Bodies identify messages, so equal bodies are counted.

No exception covers a loss. Each concerns one step, and the messages of the time around it.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import combinations
from typing import NamedTuple

from msgspec.structs import replace

from .exceptions import LITE_BACKLOG, SPLIT_NAME, Manual, Refusal
from .story import (
    CANCELLED,
    DELAYS_S,
    FAULTS,
    JAVA,
    POLLING,
    RAFT_DEPLOYMENTS,
    Step,
    Story,
)

SEND_BOUND_S = 10
# The longest pause of deliveries. Leases, the routes of clients and the longest back-off last 30 s.
DELIVERY_BOUND_S, DISTURBED_BOUND_S, _KILLED_FILTER_S = 20, 45, 150
# After that bound, messages get this long to show that they are late and not lost.
LATE_S = 60
# A busy machine can break these rules, so they count only if a repetition of the story fails too.
# A consumer that gets no end of a queue within 1 s starts "latest" a minute earlier.
RULES_OF_TIME = ("late", "slow send", "no response", "from before its start")
# An exception covers the time from before its step until after it. Offsets are committed every 5 s.
_BEFORE_S, _AFTER_S = 15, 35
# Store times have a resolution of 1 ms, and come from another process.
_CLOCK_S = 0.1


Measurements = dict[str, float | str]


class Violation(NamedTuple):
    rule: str
    text: str


class Outcome(NamedTuple):
    """The violations of a story; if it has none, the measurements of `comparison.py`."""

    violations: list[Violation]
    measurements: Measurements


@dataclass
class Sent:
    """One message of a call.

    Attributes:
        position: in its call, if that stores several messages in order.
        queue: empty until the call is acknowledged.
    """

    step: Step
    body: str
    key: str | None
    begin_s: float
    end_s: float = math.inf
    position: int = 0
    queue: str = ""

    def precedes(self, other: Sent) -> bool:
        is_same_call = self.begin_s == other.begin_s
        return self.position < other.position if is_same_call else self.end_s < other.begin_s


@dataclass
class Event:
    """A step with its times, and with the members that ran before or after it."""

    step: Step
    begin_s: float
    end_s: float = math.inf
    members: Iterable[Step] = ()

    def covers(self, first_s: float, last_s: float) -> bool:
        return self.begin_s - _BEFORE_S <= last_s and first_s <= self.end_s + _AFTER_S


@dataclass
class Progress:
    """What a consumer group has done since its start, or since its offsets were last moved.

    Attributes:
        since_s: it wants the messages of each subscription that were sent from then on.
        handled: bodies, in the order in which their handlers succeeded; `times_s` has the times.
        failed: the bodies for which a handler has failed; only these may be dead letters.
        returned: how often each body was seen in the lag of its retry topics.
        dead: its dead letters that were not redelivered.
        not_before_s: it must get no message that was in its topic before then.
        moved: the topics of its last reset. In those that it adds later, its start applies.
        left_over: how often each body may return as a retry from before the move.
    """

    since_s: dict[Step, float] = field(default_factory=dict)
    handled: list[str] = field(default_factory=list)
    failed: set[str] = field(default_factory=set)
    returned: Counter[str] = field(default_factory=Counter)
    times_s: dict[str, list[float]] = field(default_factory=lambda: defaultdict(list))
    dead: Counter[str] = field(default_factory=Counter)
    not_before_s: float = -math.inf
    moved: list[str] = field(default_factory=list)
    left_over: Counter[str] = field(default_factory=Counter)

    def wants(self, sent: Sent) -> bool:
        return any(g.wants(sent.step) and sent.begin_s >= s for g, s in self.since_s.items())

    def narrow(self, tags: str) -> None:
        """Keep only these tags, so that a tag that is added again is wanted only from then on."""
        newest_first = sorted(self.since_s.items(), key=lambda pair: -pair[1])
        self.since_s = {replace(group, tags=tags): s for group, s in newest_first}

    def add(self, bodies: Iterable[str], now_s: float) -> None:
        for body in bodies:
            self.handled.append(body)
            self.times_s[body].append(now_s)


class Model:
    """The history of one story; `story` has the steps that have begun.

    Attributes:
        fates: the `fate` of each body, until a step repairs it.
        outage: how handlers report that a dependency of all messages is down; "" if it is up.
        removed: the bodies of deleted topics.
    """

    def __init__(self, start: Step) -> None:
        self.story = Story([start])
        self.sent: list[Sent] = []
        self.events: list[Event] = []
        self.progress = defaultdict[str, Progress](Progress)
        self.fates: dict[str, str] = {}
        self.outage = ""
        self.removed: set[str] = set()

    def took(self, *verbs: str, **options: object) -> list[Step]:
        steps = (step for step in self.story.steps if step.verb in verbs)
        return [s for s in steps if all(getattr(s, k) == v for k, v in options.items())]

    def _around(self, sent: Sent, *verbs: str) -> list[Step]:
        found = (e for e in self.events if e.step.verb in verbs)
        return [event.step for event in found if event.covers(sent.begin_s, sent.end_s)]

    def _committed(self) -> list[Sent]:
        return [one for one in self.sent if one.step.via not in CANCELLED]

    def _matching(self, name: str) -> list[Sent]:
        versions = [group for group in self.story.versions if group.name == name]
        return [one for one in self._committed() if any(g.wants(one.step) for g in versions)]

    def unfinished(self, group: str) -> Counter[str]:
        progress, now = self.progress[group], self.story.groups[group]
        sent = (one for one in self._committed() if one.queue and now.wants(one.step))
        wanted = Counter(one.body for one in sent if progress.wants(one))
        return wanted - Counter(progress.handled) - progress.dead

    def awaited(self) -> dict[str, list[str]]:
        """Return the bodies that running members must still get, by consumer group."""
        found = {
            group: [body for body in self.unfinished(group) if not self._may_wait(group, body)]
            for group in self.story.groups
            if self.story.workers(group)
        }
        return {group: bodies for group, bodies in found.items() if bodies}

    @property
    def delivery_bound_s(self) -> int:
        if self._may_keep_filter():
            return _KILLED_FILTER_S
        slow = self.took(*FAULTS, "resize", "spread", "recreate", "crash", "outage")
        slow += self.took("send", fate="down") + [m for m in self.took("join") if m.kind in JAVA]
        return DISTURBED_BOUND_S if slow else DELIVERY_BOUND_S

    def unstored(self, stored: Counter[str]) -> Counter[str]:
        return Counter(one.body for one in self._committed() if one.queue) - stored

    def judge_arrivals(self) -> Iterator[Violation]:
        for group, bodies in self.awaited().items():
            yield from _some("not delivered", group, bodies)

    def judge_log(self, stored: Counter[str]) -> Iterator[Violation]:
        yield from _some("not stored", "", self.unstored(stored))
        allowed = [*self._committed(), *filter(self._may_store_twice, self.sent)]
        yield from _some("stored too often", "", stored - Counter(one.body for one in allowed))
        slow = (one for one in self.sent if one.queue and one.step.via != "slow")
        slow = (one for one in slow if one.end_s - one.begin_s > SEND_BOUND_S)
        yield from _some("slow send", "", (one.body for one in slow if not self._may_block(one)))

    def judge_group(self, group: str, stored: Counter[str]) -> Iterator[Violation]:
        progress, sent = self.progress[group], self._matching(group)
        matching = {one.body: one for one in reversed(sent)}
        handled = Counter(body for body in progress.handled if body not in self.removed)
        yield from _some("unwanted", group, handled.keys() - matching.keys())
        known = [matching[body] for body in handled if body in matching]
        dead = (matching[body] for body in progress.dead if body in matching)
        yield from _some(
            "dead letter",
            group,
            (one.body for one in dead if one.step.fate == "ok" or one.body not in progress.failed),
        )
        due = ((one.body, one.begin_s + DELAYS_S.get(one.step.via, 0) - _CLOCK_S) for one in known)
        yield from _some("early", group, (b for b, s in due if progress.times_s[b][0] < s))
        young = {
            m.body for m in sent if m.step.is_held or m.end_s + _CLOCK_S > progress.not_before_s
        }
        if self.story.groups[group].start == "earliest":
            young |= {m.body for m in sent if m.step.name not in progress.moved}
        old = (handled - progress.left_over).keys() & matching.keys() - young
        yield from _some("from before its start", group, old)
        repeats = (handled - stored - progress.left_over).items()
        excess = (b for b, n in repeats if n > stored[b] * self._allowed_repeats(group, b))
        yield from _some("repeated", group, excess)
        if self.story.groups[group].order != "none":
            yield from _some("reordered", group, self._swapped(group, known))

    def _swapped(self, group: str, handled: list[Sent]) -> Iterator[str]:
        by_key = defaultdict[object, list[Sent]](list)
        for one in handled:
            if one.key and not one.step.equal and one.step.fate != "bad":
                by_key[one.step.name, one.key].append(one)
        for messages in by_key.values():
            for first, second in combinations(messages, 2):
                # The retries of `send_many` may overtake.
                is_unordered = first.step.via == "many" and first.begin_s == second.begin_s
                if is_unordered and self._around(first, *FAULTS, "resize", "spread"):
                    continue
                if second.precedes(first) and not self._may_overtake(group, first, second):
                    yield f"{first.body} before {second.body}"

    # --- exceptions ---------------------------------------------------------------------------

    def _lost_master(self, sent: Sent) -> bool:
        has_masters = self.story.deployment not in RAFT_DEPLOYMENTS
        return has_masters and any(step.name == "leader" for step in self._around(sent, *FAULTS))

    def _may_store_twice(self, sent: Sent) -> Manual | None:
        is_spread = self.story.deployment != "single"
        return Manual.RETRY_ELSEWHERE if is_spread and self._lost_master(sent) else None

    def _may_block(self, sent: Sent) -> Manual | None:
        if not self._lost_master(sent):
            return None
        if self.story.deployment == "single":
            return Manual.OUTAGE
        return Manual.KEYS_WAIT if sent.key else None

    def _may_keep_filter(self) -> Manual | None:
        killed = (m for m in self.took("join", kind="grpc") if self.took("crash", name=m.name))
        tags = ({g.tags for g in self.story.versions if g.name == m.group} for m in killed)
        return Manual.KILLED_FILTER if any(len(each) > 1 for each in tags) else None

    def _may_wait(self, group: str, body: str) -> Manual | bool:
        """Neither reason is left at the end of a story."""
        polls = any(member.kind in POLLING for member in self.story.workers(group))
        is_retry = polls and body in self.progress[group].returned
        return Manual.NO_RETRIES if is_retry else self.fates.get(body) == "down"

    def _allowed_repeats(self, group: str, body: str) -> int:
        """A step allows one repeat for each change of the members that it causes."""
        first_s, last_s = (pick(self.progress[group].times_s[body]) for pick in (min, max))
        # A message that keeps failing holds its queue's offset back.
        if not any(one.step.fate == "down" and one.begin_s < first_s for one in self.sent):
            last_s = max(self.progress[group].times_s[body][:-1], default=first_s)
        allowed = 0
        for event in self.events:
            members = [m for m in event.members if m.group == group and m.handler != "idle"]
            if event.covers(first_s, last_s) and self._may_repeat(group, event.step, members):
                allowed += 2 * len(members) if event.step.verb == "deploy" else 1
            elif not members and self._may_lose_note(group, event, first_s):
                allowed += 1
        return allowed

    def _may_lose_note(self, group: str, fault: Event, handled_s: float) -> Manual | None:
        """An ordered member's hand-over lasts until the next one joins, or a script polls."""
        kinds = {m.name: m.kind for m in self.took("join", group=group)}
        stops = (e for e in self.events if e.step.verb == "stop" and e.end_s < fault.begin_s)
        is_noted = self.story.groups[group].order != "none" and any(
            kinds.get(e.step.name) in {"Consumer", "loop"} and e.covers(handled_s, handled_s)
            for e in stops
        )
        if is_noted and (fault.step.verb, fault.step.name) == ("peek", group):
            return Manual.OTHER_READER
        is_failover = fault.step.verb in FAULTS and fault.step.name == "leader"
        steps = (e.step for e in self.events if handled_s < e.end_s < fault.begin_s)
        is_peeked = any((step.verb, step.name) == ("peek", group) for step in steps)
        if is_failover and is_peeked and self.story.groups[group].order == "key":
            return Manual.LOST_LOOK
        return Manual.LOST_NOTE if is_noted and is_failover else None

    def _may_repeat(self, group: str, step: Step, members: list[Step]) -> Manual | None:
        is_own = step.name in (group, *(m.name for m in members))
        is_change = is_own and step.verb in {"join", "stop", "deploy"}
        moves_queues = is_change or step.verb in {*FAULTS, "resize", "spread", "recreate"}
        kinds, ever = {m.kind for m in members}, {m.kind for m in self.took("join", group=group)}
        is_shared = len(members) > 1 or step.verb == "deploy"
        has_notes = self.story.groups[group].order != "none" and ever & {"Consumer", "loop"}
        reasons = {
            Manual.KILL_REPEATS: (step.verb, step.name) == ("kill", "leader"),
            Manual.KILLED_WORKER: step.verb == "crash" and is_own,
            Manual.CLASSIC_STOPS: moves_queues and kinds & {*JAVA},
            Manual.POLLED_QUEUE_MOVES: moves_queues and is_shared and "PullConsumer" in kinds,
            Manual.ORDERED_TO_POPS: moves_queues and has_notes and ever - {"Consumer", "loop"},
            Manual.LOST_NOTE: step.verb == "restart" and has_notes,
        }
        return next((reason for reason, applies in reasons.items() if applies), None)

    def _may_overtake(self, group: str, first: Sent, second: Sent) -> Manual | None:
        """Only messages on both sides of a change of their topic's queues may be swapped."""
        found = (e for e in self.events if e.covers(second.begin_s, first.end_s))
        verbs = {event.step.verb for event in found if event.step.name == first.step.name}
        if first.queue == second.queue:
            return None
        if "resize" in verbs:
            return Manual.RESIZE
        polls = self.took("join", group=group, kind="PullConsumer")
        return Manual.UNORDERED_CUT if polls and "spread" in verbs else None

    def may_report(self, problem: str) -> Manual | None:
        """Return why `doctor` may name a problem although all messages are handled."""
        if "fails for most" in problem and self.took("send", fate="bad"):
            return Manual.DEAD_LETTERS
        return Manual.SPLIT_KEYS if "in two queues" in problem and self.took("resize") else None

    def may_refuse(self, step: Step) -> Refusal | None:
        """Return the refusal that would prevent harm at this step, which is the last one."""
        story = self.story
        if step.verb == "resize" and story.topics[step.name].lite:
            readers = [name for name, group in story.groups.items() if group.reads(step.name)]
            is_read = readers and all(map(story.workers, readers))
            is_drained = is_read and story.steps[-2].verb in {"drain", "close"}
            return LITE_BACKLOG if self.took("send", name=step.name) and not is_drained else None
        if step.verb == "replay" and story.groups[step.name].order == "lite":
            places = {(one.key, one.queue) for one in self._matching(step.name)}
            return SPLIT_NAME if len(places) > len(dict(places)) else None
        return None


def _some(rule: str, group: str, bodies: Iterable[str]) -> Iterator[Violation]:
    if found := sorted(bodies):
        yield Violation(rule, f"{group or 'log'}: {len(found)}, such as {', '.join(found[:5])}")
