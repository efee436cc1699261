"""Judges what the clients of a story have seen. No I/O.

Each acknowledged call is stored. Each wanted message arrives, and no other. Keys keep their order.
Graceful steps repeat nothing. Bodies identify messages, so equal bodies are counted.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import combinations
from typing import NamedTuple

from .exceptions import LITE_BACKLOG, SPLIT_NAME, Manual, Refusal
from .story import FAULTS, PULLING, RAFT_DEPLOYMENTS, Step, Story

SEND_BOUND_S = 10
# The longest pause of deliveries. Leases and the routes of clients last 30 s.
DELIVERY_BOUND_S, DISTURBED_BOUND_S = 20, 45


class Violation(NamedTuple):
    rule: str
    text: str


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

    def precedes(self, other: "Sent") -> bool:
        is_same_call = self.begin_s == other.begin_s
        return self.position < other.position if is_same_call else self.end_s < other.begin_s


@dataclass
class Progress:
    """What a consumer group has done since its start or its last replay.

    Attributes:
        since_s: it wants the messages of each subscription that were sent from then on.
        handled: bodies, in the order in which their handlers succeeded.
        failed: the bodies for which a handler has failed.
        returned: the bodies that were seen in the lag of its retry topics.
    """

    since_s: dict[Step, float] = field(default_factory=dict)
    handled: list[str] = field(default_factory=list)
    failed: set[str] = field(default_factory=set)
    returned: set[str] = field(default_factory=set)

    def wants(self, sent: Sent) -> bool:
        return any(g.wants(sent.step) and sent.begin_s >= s for g, s in self.since_s.items())


class Model:
    """The history of one story; `story` has the steps that have begun."""

    def __init__(self, start: Step) -> None:
        self.story = Story([start])
        self.sent: list[Sent] = []
        self.progress = defaultdict[str, Progress](Progress)

    def _took(self, *verbs: str, **options: object) -> list[Step]:
        steps = (step for step in self.story.steps if step.verb in verbs)
        return [s for s in steps if all(getattr(s, k) == v for k, v in options.items())]

    def _matching(self, name: str) -> list[Sent]:
        return [one for one in self.sent if self.story.groups[name].wants(one.step)]

    def unfinished(self, group: str) -> Counter[str]:
        progress = self.progress[group]
        wanted = (one.body for one in self.sent if one.queue and progress.wants(one))
        return Counter(wanted) - Counter(progress.handled)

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
        return DISTURBED_BOUND_S if self._took(*FAULTS, "resize", "spread") else DELIVERY_BOUND_S

    def unstored(self, stored: Counter[str]) -> Counter[str]:
        return Counter(one.body for one in self.sent if one.queue) - stored

    def judge_arrivals(self) -> Iterator[Violation]:
        for group, bodies in self.awaited().items():
            yield from _some("not delivered", group, bodies)

    def judge_log(self, stored: Counter[str]) -> Iterator[Violation]:
        yield from _some("not stored", "", self.unstored(stored))
        if not self._may_store_twice():
            yield from _some("stored twice", "", stored - Counter(one.body for one in self.sent))
        slow = (one for one in self.sent if one.queue and one.end_s - one.begin_s > SEND_BOUND_S)
        yield from _some("slow send", "", (one.body for one in slow if not self._may_block(one)))

    def judge_group(self, group: str, stored: Counter[str]) -> Iterator[Violation]:
        progress, matching = self.progress[group], {m.body: m for m in self._matching(group)}
        handled = Counter(progress.handled)
        yield from _some("unwanted", group, handled.keys() - matching.keys())
        if not self._may_repeat(group):
            yield from _some("repeated", group, handled - stored)
        if self.story.groups[group].order == "none":
            return
        by_key = defaultdict[object, list[Sent]](list)
        for one in (matching[body] for body in handled if body in matching):
            if one.key and not one.step.equal:
                by_key[one.step.name, one.key].append(one)
        swapped = (
            f"{first.body} before {second.body}"
            for messages in by_key.values()
            for first, second in combinations(messages, 2)
            if second.precedes(first) and not self._may_overtake(group, first, second)
        )
        yield from _some("reordered", group, swapped)

    # --- exceptions ---------------------------------------------------------------------------

    def _lost_master(self) -> bool:
        has_masters = self.story.deployment not in RAFT_DEPLOYMENTS
        return has_masters and bool(self._took(*FAULTS, name="leader"))

    def _may_store_twice(self) -> Manual | None:
        is_spread = self.story.deployment != "single"
        return Manual.RETRY_ELSEWHERE if is_spread and self._lost_master() else None

    def _may_block(self, sent: Sent) -> Manual | None:
        if not self._lost_master():
            return None
        if self.story.deployment == "single":
            return Manual.OUTAGE
        return Manual.KEYS_WAIT if sent.key else None

    def _may_wait(self, group: str, body: str) -> Manual | None:
        polls = any(member.kind == "PullConsumer" for member in self.story.workers(group))
        progress = self.progress[group]
        is_retry = body in progress.failed or body in progress.returned
        return Manual.NO_RETRIES if polls and is_retry else None

    def _may_repeat(self, group: str) -> Manual | None:
        if self._took("kill", name="leader"):
            return Manual.KILL_REPEATS
        members = self._took("join", group=group) * (1 + len(self._took("deploy", name=group)))
        pulling = [m.kind for m in members if m.kind in PULLING and m.handler != "idle"]
        if len(pulling) > 1 and "PullConsumer" in pulling:
            return Manual.POLLED_QUEUE_MOVES
        is_ordered = self.story.groups[group].order != "none"
        if is_ordered and len(members) > 1 and {*pulling} - {"PullConsumer"}:
            if any(member.kind not in PULLING for member in members):
                return Manual.ORDERED_TO_POPS
            return Manual.LOST_NOTE if self._took("restart") else None
        return None

    def _may_overtake(self, group: str, first: Sent, second: Sent) -> Manual | None:
        if first.queue == second.queue:
            return None
        if self._took("resize", name=first.step.name):
            return Manual.RESIZE
        polls = self._took("join", group=group, kind="PullConsumer")
        return Manual.UNORDERED_CUT if polls and self._took("spread") else None

    def may_report(self, problem: str) -> Manual | None:
        """Return why `doctor` may name a problem although all messages are handled."""
        return Manual.SPLIT_KEYS if "in two queues" in problem and self._took("resize") else None

    def may_refuse(self, step: Step) -> Refusal | None:
        """Return the refusal that would prevent harm at this step, which is the last one."""
        story = self.story
        if step.verb == "resize" and story.topics[step.name].lite:
            readers = [name for name, group in story.groups.items() if group.reads(step.name)]
            is_read = readers and all(map(story.workers, readers))
            is_drained = is_read and story.steps[-2].verb in {"drain", "close"}
            return LITE_BACKLOG if self._took("send", name=step.name) and not is_drained else None
        if step.verb == "replay" and story.groups[step.name].order == "lite":
            places = {(one.key, one.queue) for one in self._matching(step.name)}
            return SPLIT_NAME if len(places) > len(dict(places)) else None
        return None


def _some(rule: str, group: str, bodies: Iterable[str]) -> Iterator[Violation]:
    if found := sorted(bodies):
        yield Violation(rule, f"{group or 'log'}: {len(found)}, such as {', '.join(found[:5])}")
