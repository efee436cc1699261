"""Writes the story of a seed: it draws steps at random, and keeps those that `Story` allows."""

from random import Random

from .story import DELAYS_S, FAULTS, KEYED, KINDS, TRANSACTIONS, WITH_HANDLER, Step, Story

# The steps while no member runs, and those with members. A story draws some of the latter, so that
# each of them is frequent in it.
_BETWEEN = {"send": 3, "peek": 3, "open": 2, "reset": 3, "rewind": 1, "delete": 1}
_USUAL = {"send": 4, "join": 2, "stop": 2, "deploy": 2, "crash": 4, "redeliver": 3}
_OTHERS = (
    "drain", "pause", "resize", "spread", "close", "replay", "recreate", "suspend", "outage",
    "heal", "look", "ask", "declare",
)  # fmt: skip
# They wait for all sends, or are sends. Traffic runs across each other step.
_WITHOUT_TRAFFIC = ("send", "drain", "close", "replay", "recreate", "reset", "delete", "redeliver")
_OF_HANDLERS = ("early", "early", "long", "lingering", "lingering")
_MAX_DRAWS = 100


def write_story(random: Random, start: Step, fault: Step | None) -> list[Step]:
    """Return a story in which the members start, work and stop, once or twice."""
    writer = _Writer(random, story := Story([start]))
    for verb, most in ("topic", 2), ("group", 4):
        for _ in range(random.randint(most - 1, most)):
            writer.add({verb: 1})
    verbs = _USUAL | dict.fromkeys(random.sample(_OTHERS, 3), 2)
    phases = random.randint(1, 2)
    # The fault comes at the end of the first phase, or after its members have gone.
    is_fault_late = phases > 1 and random.choice((True, False))
    for phase in range(phases):
        for name in list(story.members):
            writer.take(Step("crash", name)) or writer.take(Step("stop", name))
        if fault and phase and is_fault_late:
            writer.take(fault)
        for _ in range(random.randint(1, 3)):
            writer.add(_BETWEEN)
        writer.add({"send": 1})
        while not all(map(story.workers, story.groups)):
            writer.add({"join": 1})
        for _ in range(random.randint(2, 4)):
            writer.add(verbs)
        if fault and not (phase or is_fault_late):
            writer.take(fault)
    return story.steps


class _Writer:
    def __init__(self, random: Random, story: Story) -> None:
        self.random, self.story = random, story
        # Each trouble is frequent in some stories, where it can meet many kinds of members.
        self._fates = "ok", random.choice(("ok", "bad", "down"))

    def add(self, verbs: dict[str, int]) -> None:
        for _ in range(_MAX_DRAWS):
            (verb,) = self.random.choices(list(verbs), list(verbs.values()))
            # Several draws, so that a verb with many rules keeps its weight.
            if any(self.take(self._draw(verb)) for _ in range(20)):
                return
        raise AssertionError(f"no step of {verbs} can follow {self.story.steps}")

    def take(self, step: Step) -> bool:
        """Add a step if it is allowed; a series of joins or of stops shares its traffic."""
        story = self.story
        if not story.allows(step):
            return False
        if step.verb in FAULTS:
            story.add(Step("meet"))
        is_series = step.verb == story.steps[-1].verb in {"join", "stop"}
        if step.verb not in (*_WITHOUT_TRAFFIC, "topic", "group") and not is_series:
            group = story.groups.get(step.group or step.name)
            topic = self._pick(*group.topics.split(",") if group else story.topics)
            while not story.add(self._send(topic, step.seconds + 3)):
                pass
        return story.add(step)

    def _pick[T](self, *values: T) -> T:
        return self.random.choice(values)

    def _one_in(self, count: int) -> bool:
        return not self.random.randrange(count)

    def _draw(self, verb: str) -> Step:  # noqa: C901, PLR0911, PLR0912 (a table)
        story, pick, number = self.story, self._pick, len(self.story.steps)
        tool = pick("admin", "mqadmin")
        match verb:
            case "topic":
                return Step(verb, f"T{number}", queues=pick(1, 4, 4, 8), lite=self._one_in(6))
            case "group":
                topics = ",".join(sorted({pick(*story.topics), pick(*story.topics)}))
                order, start = pick("none", "key", *KINDS), pick("earliest", "latest")
                tags = pick("*", "*", "a", "a||b", "a||b")
                return Step(
                    verb,
                    f"g{number}",
                    sql=self._one_in(4),
                    timed=self._one_in(3),
                    default=self._one_in(2),
                    strict=self._one_in(5),
                    via=pick("send", "admin"),
                    topics=topics,
                    tags=tags,
                    order=order,
                    start=start,
                )
            case "join":
                return self._member(f"m{number}")
            case "stop" | "crash":
                return Step(verb, pick("", *story.members))
            case "send":
                return self._send(pick(*story.topics), 0)
            case "resize" | "spread":
                topic = story.topics[pick(*story.topics)]
                return Step(verb, topic.name, via=tool, queues=topic.queues + number // 2)
            case "close" | "recreate" | "declare":
                return Step(verb, pick(*story.topics), via=tool)
            case "deploy":
                group, topics = story.groups[pick(*story.groups)], pick("", *story.topics)
                if "||" in group.tags and self._one_in(2):
                    return Step(verb, group.name, via="drop", seconds=2)
                tags = "*" if group.tags == "*" else pick("*", "b||c")
                return Step(verb, group.name, topics=topics, tags=tags, seconds=pick(0, 2))
            case "replay":
                return Step(verb, pick(*story.groups), via=pick(tool, tool, "seek"))
            case "reset":
                via = pick("admin", "mqadmin", "commit", "commit", "time", "clone")
                return Step(verb, pick(*story.groups), via=via, start=pick("earliest", "latest"))
            case "redeliver" | "delete":
                via = pick("each", tool) if verb == "redeliver" else tool
                return Step(verb, pick(*story.groups), via=via)
            case "peek" | "open" | "suspend" | "rewind":
                return Step(verb, pick(*story.groups))
            case "outage":
                return Step(verb, pick("error", "Pause"), seconds=3)
            case _:
                return Step(verb, seconds=pick(1, 6) if verb == "pause" else 0)

    def _member(self, name: str) -> Step:
        pick = self._pick
        kind = pick(*KINDS["none"], *WITH_HANDLER * 3)
        groups = [g for g in self.story.groups if not self.story.workers(g)] or self.story.groups
        runs = kind in WITH_HANDLER
        batch = pick(0, 0, 10, 50) if runs else 0
        return Step(
            "join",
            name,
            group=pick(*groups),
            kind=kind,
            handler=pick("quick", "slow", "failing", *_OF_HANDLERS if runs else ["idle"]),
            batch=batch,
            concurrency=pick(20, 1 if batch else 20, 1) if runs else 20,
            threads=runs and self._one_in(3),
            process=runs and self._one_in(4),
        )

    def _send(self, topic: str, seconds: int) -> Step:
        pick = self._pick
        if seconds:
            via, fate = pick(*KEYED * 4, "delay", "transaction", "grpc"), "ok"
        else:
            via = pick(*KEYED * 3, *DELAYS_S, *TRANSACTIONS, "queue", "grpc")
            fate = pick(*self._fates)
            via = pick("many", "batch") if fate == "down" else via
        # More than that would delay a batch worker beyond the model's bound.
        most = 1 if any(step.count > 100 for step in self.story.steps) else 300
        count = most if fate == "down" else 16 if seconds else pick(1, 8, 40, 100)
        return Step(
            "send",
            topic,
            via=via,
            fate=fate,
            count=1 if via == "slow" else count,
            producers=1 if seconds or fate != "ok" else pick(1, 2, 3),
            tag=pick("a", "a", "a", "b", "b", "c"),
            keyed=fate == "down" or (via in KEYED and not self._one_in(3)),
            keys=pick(1, 8, 8),
            equal=self._one_in(5),
            seconds=seconds,
        )
