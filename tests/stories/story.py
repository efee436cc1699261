"""The steps of a story, and the rules that make it a correct program. No I/O.

A story has one line for each step: `VERB NAME OPTION=VALUE ...`. `player.py` explains the verbs.
"""

from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

RAFT_DEPLOYMENTS = ("dledger", "two-groups")
DEPLOYMENTS = (*RAFT_DEPLOYMENTS, "single", "2m-noslave")
KEYS = tuple(f"k{n}" for n in range(8))
# The steps that need a cluster of their own.
FAULTS = ("restart", "kill")
# The kinds of members that the manual offers for each order of a consumer group.
KINDS = {
    "none": ("Consumer", "loop", "PullConsumer", "SimpleConsumer", "receive", "grpc"),
    "queue": ("Consumer", "loop", "PullConsumer"),
    "key": ("Consumer", "PullConsumer", "SimpleConsumer", "receive", "grpc"),
    "lite": ("SimpleConsumer", "receive"),
}
PULLING = ("Consumer", "loop", "PullConsumer")
WITH_HANDLER = ("Consumer", "SimpleConsumer")


class Step(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """One step; each verb reads only some of the options."""

    verb: str
    name: str = "all"
    # Topics and consumer groups
    queues: int = 4
    lite: bool = False
    topics: str = ""
    tags: str = "*"
    order: str = "none"
    start: str = "earliest"
    # Members
    group: str = ""
    kind: str = ""
    handler: str = "quick"
    batch: int = 0
    concurrency: int = 20
    threads: bool = False
    # Sends
    via: str = "send"
    count: int = 8
    producers: int = 1
    tag: str = "a"
    keyed: bool = False
    equal: bool = False
    seconds: int = 0

    @classmethod
    def parse(cls, line: str) -> "Step":
        verb, name, *options = line.split()
        fields = dict(option.split("=") for option in options)
        return msgspec.convert({"verb": verb, "name": name, **fields}, cls, strict=False)

    def __str__(self) -> str:
        options = (f"{k}={v}" for k, v in msgspec.to_builtins(self).items() if k not in _POSITIONAL)
        return " ".join((self.verb, self.name, *options))

    def reads(self, topic: str) -> bool:
        return topic in self.topics.split(",")

    def wants(self, send: "Step") -> bool:
        return self.reads(send.name) and bool({"*", send.tag} & {*self.tags.split("||")})


_POSITIONAL = ("verb", "name")


def parse(text: str) -> list[Step]:
    return [Step.parse(line) for line in text.splitlines() if line and not line.startswith("#")]


def to_text(steps: Iterable[Step]) -> str:
    return "".join(f"{step}\n" for step in steps)


class Story:
    """The steps so far, and what exists after them. The first step names the deployment."""

    def __init__(self, steps: Iterable[Step]) -> None:
        first, *others = steps
        self.steps, self.deployment = [first], first.name
        self.topics: dict[str, Step] = {}
        self.groups: dict[str, Step] = {}
        self.members: dict[str, Step] = {}
        for step in others:
            self.add(step)

    def add(self, step: Step) -> bool:
        """Append a step, unless a correct program would not take it here."""
        if not self._allows(step):
            return False
        self.steps.append(step)
        tables = {"topic": self.topics, "group": self.groups, "join": self.members}
        if step.verb in tables:
            tables[step.verb][step.name] = step
        elif step.verb == "stop":
            del self.members[step.name]
        elif step.verb == "deploy":
            self.groups[step.name] = self._widened(step)
        return True

    def _widened(self, deploy: Step) -> Step:
        """Return the consumer group after a deploy, which may add a topic and tags."""
        group = self.groups[deploy.name]
        topics = ",".join(sorted({*group.topics.split(","), deploy.topics} - {""}))
        tags = group.tags if "*" in (group.tags, deploy.tags) else f"{group.tags}||{deploy.tags}"
        return replace(group, topics=topics, tags=tags)

    def workers(self, group: str) -> list[Step]:
        """Return the running members of a consumer group that are not idle."""
        return [m for m in self.members.values() if m.group == group and m.handler != "idle"]

    def _allows(self, step: Step) -> bool:  # noqa: C901, PLR0911 (a table)
        has_raft, topic = self.deployment in RAFT_DEPLOYMENTS, self.topics.get(step.name)
        match step.verb:
            case "topic":
                return has_raft or not step.lite
            case "group":
                topics = [self.topics.get(name) for name in step.topics.split(",")]
                is_lite = step.order == "lite"
                if is_lite and (len(topics), step.tags, step.start) != (1, "*", "earliest"):
                    return False
                fits = all(topic and topic.lite == is_lite for topic in topics)
                return fits and (has_raft or step.order != "key")
            case "join":
                return step.group in self.groups and _may_join(step, self.groups[step.group])
            case "stop":
                return step.name in self.members
            case "send":
                if step.keyed:
                    return topic is not None and step.via in {"send", "many", "batch"}
                return topic is not None and not topic.lite
            case "spread":
                return topic is not None and not topic.lite
            case "resize":  # for a minute after `spreadTopic`, only that command changes the queues
                is_spread = any((s.verb, s.name) == ("spread", step.name) for s in self.steps)
                return topic is not None and not is_spread
            case "close":
                return topic is not None
            case "deploy":
                return bool(self.workers(step.name)) and self._allows(self._widened(step))
            case "replay":
                return bool(self.workers(step.name))
            case "restart" | "kill":
                return has_raft or step.name != "follower"
            case _:
                return step.verb in {"drain", "pause"}


def _may_join(member: Step, group: Step) -> bool:
    if member.kind not in WITH_HANDLER and (member.batch or member.threads):
        return False
    if member.handler == "failing" and member.kind not in WITH_HANDLER:
        return False
    if member.handler == "idle" and member.kind not in {"PullConsumer", "receive"}:
        return False
    # A gRPC consumer cannot choose its start.
    return member.kind in KINDS[group.order] and (member.kind != "grpc" or group.start == "latest")
