"""Writes the story of a seed: it draws steps at random, and keeps those that `Story` allows."""

from random import Random
from typing import TypeVar

from .story import DEPLOYMENTS, KINDS, WITH_HANDLER, Step, Story

T = TypeVar("T")

_VERBS = {
    "send": 8, "join": 6, "stop": 4, "drain": 2, "pause": 1,
    "resize": 2, "spread": 1, "close": 2, "replay": 2,
}  # fmt: skip
# Of the stories; of the steps after which a worker runs.
_FAULT_SHARE, _DEPLOY_SHARE = 0.25, 0.15
_MAX_DRAWS = 1000


def generate(seed: int) -> list[Step]:
    """Return a story of about ten steps, at whose end each consumer group has a worker."""
    writer = _Writer(Random(seed))
    random, story = writer.random, writer.story
    for verb in ("topic", "group"):
        for _ in range(random.randint(1, 2)):
            writer.add({verb: 1})
    length = random.randint(4, 9)
    fault_at = random.randrange(length) if random.random() < _FAULT_SHARE else None
    for number in range(length):
        writer.add(_VERBS)
        if any(map(story.workers, story.groups)) and random.random() < _DEPLOY_SHARE:
            writer.add({"traffic": 1})
            writer.add({"deploy": 1})
        if number == fault_at:
            writer.add({"traffic": 1})
            writer.add({"restart": 1, "kill": 1})
    while not all(map(story.workers, story.groups)):
        writer.add({"join": 1})
    writer.add({"send": 1})
    return story.steps


class _Writer:
    def __init__(self, random: Random) -> None:
        self.random = random
        self.story = Story([Step("start", random.choices(DEPLOYMENTS, (3, 3, 1, 2))[0])])

    def add(self, verbs: dict[str, int]) -> None:
        for _ in range(_MAX_DRAWS):
            (verb,) = self.random.choices(list(verbs), list(verbs.values()))
            # Several draws, so that a verb with many rules keeps its weight.
            if any(self.story.add(self._draw(verb)) for _ in range(20)):
                return
        raise AssertionError(f"no step of {verbs} can follow {self.story.steps}")

    def _pick(self, *values: T) -> T:
        return self.random.choice(values)

    def _one_in(self, count: int) -> bool:
        return not self.random.randrange(count)

    def _draw(self, verb: str) -> Step:  # noqa: C901, PLR0911 (a table)
        story, pick, number = self.story, self._pick, len(self.story.steps)
        match verb:
            case "topic":
                return Step(verb, f"T{number}", queues=pick(1, 4, 4, 8), lite=self._one_in(3))
            case "group":
                topics = ",".join(sorted({pick(*story.topics), pick(*story.topics)}))
                order, start = pick("none", *KINDS), pick("earliest", "earliest", "latest")
                tags = pick("*", "*", "a", "a||b")
                return Step(verb, f"g{number}", topics=topics, tags=tags, order=order, start=start)
            case "join":
                return self._member(f"m{number}")
            case "stop":
                return Step(verb, pick("", *story.members))
            case "send":
                return self._send(seconds=pick(0, 0, 3))
            case "traffic":
                return self._send(seconds=3)
            case "resize" | "spread":
                topic = story.topics[pick(*story.topics)]
                return Step(verb, topic.name, queues=topic.queues + number)  # never fewer
            case "close":
                return Step(verb, pick(*story.topics))
            case "deploy":
                group, topics = story.groups[pick(*story.groups)], pick("", *story.topics)
                tags = "*" if group.tags == "*" else pick("*", "b||c")
                return Step(verb, group.name, topics=topics, tags=tags, seconds=pick(0, 2))
            case "replay":
                return Step(verb, pick(*story.groups))
            case "restart":
                return Step(verb, pick("leader", "leader", "follower", "namesrv", "proxy"))
            case "kill":
                return Step(verb, pick("leader", "leader", "follower"), seconds=pick(1, 15))
            case _:
                return Step(verb, seconds=pick(1, 6) if verb == "pause" else 0)

    def _member(self, name: str) -> Step:
        pick = self._pick
        kind = pick(*KINDS["none"], *WITH_HANDLER)
        runs = kind in WITH_HANDLER
        return Step(
            "join",
            name,
            group=pick(*self.story.groups),
            kind=kind,
            handler=pick("quick", "slow", "failing" if runs else "idle"),
            batch=pick(0, 0, 0, 10) if runs else 0,
            concurrency=pick(20, 20, 1) if runs else 20,
            threads=runs and self._one_in(3),
        )

    def _send(self, seconds: int) -> Step:
        pick = self._pick
        return Step(
            "send",
            pick(*self.story.topics),
            via=pick("send", "send", "send", "many", "batch", "delay", "transaction", "grpc"),
            count=40 if seconds else pick(1, 8, 40),
            producers=pick(1, 2, 3),
            tag=pick("a", "a", "a", "b", "c"),
            keyed=self._one_in(2),
            equal=self._one_in(3),
            seconds=seconds,
        )
