"""The steps of a story, and the rules that make it a correct program. No I/O.

A story has one line for each step: `VERB NAME OPTION=VALUE ...`. `player.py` explains the verbs.
"""

from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

RAFT_DEPLOYMENTS = ("dledger", "two-groups")
DEPLOYMENTS = (*RAFT_DEPLOYMENTS, "single", "2m-noslave")
KEYS = tuple(f"k{n}" for n in range(8))
# The steps that concern all stories in a cluster.
FAULTS = ("restart", "kill")
JAVA = ("java", "javapull")
# The kinds of members that the manual offers for each order of a consumer group.
KINDS = {
    "none": ("Consumer", "loop", "PullConsumer", "SimpleConsumer", "receive", "grpc", *JAVA),
    "queue": ("Consumer", "loop", "PullConsumer", "java"),
    "key": ("Consumer", "PullConsumer", "SimpleConsumer", "receive", "grpc"),
    "lite": ("SimpleConsumer", "receive"),
}
# They read no retries.
POLLING = ("PullConsumer", "javapull")
WITH_HANDLER = ("Consumer", "SimpleConsumer")
# Ways to send: those that take a key, transactions, delays, and those that are cancelled.
KEYED = ("send", "many", "batch", "blocking")
TRANSACTIONS = ("transaction", "slow", "checked", "rollback", "timed")
DELAYS_S = {"delay": 2, "at": 3, "level": 5, "recall": 8, "timed": 3}
CANCELLED = ("rollback", "recall")


class Step(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """One step; each verb reads only some of the options."""

    verb: str
    name: str = "all"
    # Topics and consumer groups
    queues: int = 4
    lite: bool = False
    topics: str = ""
    tags: str = "*"
    sql: bool = False
    # Its Python members name their start by a time.
    timed: bool = False
    # Its Python programs omit `start`. Members then get all messages, and `open` sets "latest".
    default: bool = False
    # Its handlers do not fail, and it allows no retry.
    strict: bool = False
    order: str = "none"
    start: str = "earliest"
    # Members
    group: str = ""
    kind: str = ""
    handler: str = "quick"
    batch: int = 0
    concurrency: int = 20
    threads: bool = False
    process: bool = False
    # Sends. Handlers reject a "bad" message, and the dependency of a "down" one is down.
    fate: str = "ok"
    keys: int = len(KEYS)
    via: str = "send"
    count: int = 8
    producers: int = 1
    tag: str = "a"
    keyed: bool = False
    equal: bool = False
    seconds: int = 0
    # A call of a script. Later calls name its time by the label.
    label: int = 0
    arguments: str = "{}"

    @classmethod
    def parse(cls, line: str) -> Step:
        words, brace, arguments = line.partition("{")
        verb, name, *options = words.split()
        fields = dict(option.split("=") for option in options)
        fields |= {"arguments": brace + arguments} if brace else {}
        return msgspec.convert({"verb": verb, "name": name, **fields}, cls, strict=False)

    def __str__(self) -> str:
        options = (f"{k}={v}" for k, v in msgspec.to_builtins(self).items() if k not in _POSITIONAL)
        return " ".join((self.verb, self.name, *options, *{self.arguments} - {"{}"}))

    @property
    def is_held(self) -> bool:
        """Whether its messages reach their topic after the send."""
        return self.via in (*DELAYS_S, *TRANSACTIONS)

    def reads(self, topic: str) -> bool:
        return topic in self.topics.split(",")

    def wants(self, send: Step) -> bool:
        return self.reads(send.name) and bool({"*", send.tag} & {*self.tags.split("||")})


_POSITIONAL = ("verb", "name", "arguments")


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
        # Each subscription that a consumer group has had.
        self.versions: list[Step] = []
        for step in others:
            self.add(step)

    def add(self, step: Step) -> bool:
        """Append a step, unless a correct program would not take it here."""
        if not self.allows(step):
            return False
        self.steps.append(step)
        tables = {"topic": self.topics, "group": self.groups, "join": self.members}
        if step.verb in tables:
            tables[step.verb][step.name] = step
        elif step.verb in {"stop", "crash"}:
            del self.members[step.name]
        elif step.verb == "deploy":
            self.groups[step.name] = self._deployed(step)
        if step.verb in {"group", "deploy"}:
            self.versions.append(self.groups[step.name])
        return True

    def _deployed(self, deploy: Step) -> Step:
        """Return the consumer group after a deploy, which may add a topic, and add or drop tags."""
        group = self.groups[deploy.name]
        topics = ",".join(sorted({*group.topics.split(","), deploy.topics} - {""}))
        tags = group.tags if "*" in (group.tags, deploy.tags) else f"{group.tags}||{deploy.tags}"
        return replace(group, topics=topics, tags="a" if deploy.via == "drop" else tags)

    def workers(self, group: str) -> list[Step]:
        """Return the running members of a consumer group that are not idle."""
        return [m for m in self.members.values() if m.group == group and m.handler != "idle"]

    def members_of(self, group: str) -> list[Step]:
        return [member for member in self.members.values() if member.group == group]

    def _is_down(self) -> bool:
        found = (s for s in reversed(self.steps) if s.verb == "heal" or s.fate == "down")
        return next(found, Step("heal")).verb != "heal"

    def allows(self, step: Step) -> bool:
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
                fits &= not step.sql or step.tags != "*"
                return fits and (has_raft or step.order != "key")
            case "join":
                return step.group in self.groups and _may_join(step, self.groups[step.group])
            case "stop" | "crash":
                member = self.members.get(step.name)
                return member is not None and (step.verb == "stop" or self._may_crash(member))
            case "send" | "spread" | "resize" | "close" | "recreate" | "declare":
                return topic is not None and self._allows_in_topic(step, topic)
            case "restart" | "kill":
                return has_raft or step.name != "follower"
            case "heal":
                return self._is_down()
            case "drain" | "pause" | "ask" | "look" | "outage" | "call" | "meet":
                return True
            case _:
                group = self.groups.get(step.name)
                return group is not None and self._allows_in_group(step, group)

    def _may_crash(self, member: Step) -> bool:
        return (member.process or member.kind == "grpc") and not self.groups[member.group].strict

    def _allows_in_topic(self, step: Step, topic: Step) -> bool:
        is_spread = any((s.verb, s.name) == ("spread", step.name) for s in self.steps)
        match step.verb:
            case "send":
                # Messages that are down have keys of their own, so that no others wait for them.
                if step.fate == "down" and (topic.lite or not step.keyed):
                    return False
                return step.via in KEYED if step.keyed else not topic.lite
            case "resize":  # for a minute after `spreadTopic`, only that command changes the queues
                return not is_spread
            case "spread":  # a cut waits for all messages before it
                return not (topic.lite or self._is_down())
            case "recreate":  # `receive` raises while its topic is missing
                receives = any(member.kind == "receive" for member in self.members.values())
                return not (topic.lite or self._is_down() or receives)
            case _:
                return True

    def _allows_in_group(self, step: Step, group: Step) -> bool:
        kinds = {member.kind for member in self.workers(step.name)}
        match step.verb:
            case "deploy":
                may_drop = step.via != "drop" or "||" in group.tags
                return bool(kinds) and may_drop and self.allows(self._deployed(step))
            case "replay":
                return bool(kinds) and not self._is_down()
            case "suspend":  # the calls of other members would raise
                return bool(kinds) and kinds <= {*WITH_HANDLER, "loop", "java"}
            case "redeliver":
                return bool(kinds) and any(s.fate == "bad" and group.wants(s) for s in self.steps)
            case "reset" | "rewind" | "delete" | "peek" | "open":
                return group.order != "lite" and not self.members_of(step.name)
            case _:
                return False


def _may_join(member: Step, group: Step) -> bool:
    kind, is_async = member.kind, not (member.batch or member.threads)
    has_handler = kind in WITH_HANDLER and not member.process
    is_concurrent = has_handler and is_async and member.concurrency > 1
    handlers = {
        "failing": (has_handler or kind == "receive") and not group.strict,
        "idle": kind in {"PullConsumer", "receive"},
        "early": is_concurrent,
        "long": is_concurrent and kind == "SimpleConsumer",
        # The message of an unordered thread is redelivered while that thread still runs.
        "lingering": has_handler and (group.order != "none" or not member.threads),
    }
    return (
        kind in KINDS[group.order]
        and handlers.get(member.handler, True)
        and (has_handler or is_async)
        and not (
            member.process and (kind not in WITH_HANDLER or group.order == "lite" or group.strict)
        )
        and not (group.sql and kind in {"grpc", *JAVA})
        # A gRPC consumer cannot choose its start.
        and (kind != "grpc" or group.start == "latest")
    )
