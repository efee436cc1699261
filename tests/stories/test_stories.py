"""The parts of the stories that need no processes."""

import inspect
import re
from collections import Counter
from collections.abc import Iterator
from itertools import repeat
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import ledgermq
from tests.support.cluster import ROOT

from . import coverage, exceptions
from .comparison import INTENDED, Difference, Intended, differences, intended_since
from .model import Event, Measurements, Model, Outcome, Progress, Sent, Violation
from .player import Player
from .rounds import ROUND_SIZE, Round, generate, to_rounds
from .scripts.calls import Script
from .search import Search
from .shrinking import shrink_story
from .story import DEPLOYMENTS, KINDS, Story, parse, to_text

STORY = """start dledger
topic T
group g topics=T tags=a order=key
join m group=g kind=SimpleConsumer process=True
send T keyed=True
send T tag=b
"""
WORKERS_LAG = Intended(r"result of line \d+, lag", "call work", "A worker has less lag")


def test_seeds_give_correct_and_varied_stories() -> None:
    stories = [generate(seed) for seed in range(240)]
    assert stories[7] == generate(7)
    assert all(Story(parse(to_text(story))).steps == story for story in stories)
    assert {story[0].name for story in stories} == {*DEPLOYMENTS}
    steps = [step for story in stories for step in story[1:]]
    assert {step.verb for step in steps} | {"play"} == {n for n in vars(Player) if n[0] != "_"}
    assert {step.kind for step in steps if step.verb == "join"} == {*KINDS["none"]}
    calls = {step.name for step in steps if step.verb == "call"}
    assert calls | {"take"} == {name for name in vars(Script) if name[0] != "_"}


@pytest.mark.parametrize("number", [0, 1])
def test_the_stories_of_a_round_share_their_deployment_and_faults(number: int) -> None:
    stories = {str(n): generate(number * ROUND_SIZE + n) for n in range(ROUND_SIZE)}
    calm = {"calm": stories["0"][:2]}
    assert to_rounds(stories | calm) == [stories, calm]


def test_found_stories_are_correct_programs() -> None:
    found = [parse(path.read_text()) for path in Path(__file__).with_name("found").iterdir()]
    assert found
    assert [Story(steps).steps for steps in found] == found


def test_exceptions_quote_the_manual_or_name_a_test() -> None:
    for page, words in (exception.value for exception in exceptions.Manual):
        assert words in " ".join((ROOT / "docs" / page).read_text("utf-8").split())
    for refusal in (r for r in vars(exceptions).values() if isinstance(r, exceptions.Refusal)):
        path, name = refusal.test.split("::")
        assert f"def {name}(" in (ROOT / path).read_text("utf-8")


@pytest.mark.parametrize(
    ("more", "stored", "handled", "rules"),
    [
        ("", "12x", "12", ""),
        ("", "12", "12", "not stored"),
        ("", "12xx", "12", "stored too often"),
        ("", "12x", "1", "not delivered"),
        ("", "12x", "12x", "unwanted"),
        ("", "12x", "21", "reordered"),
        ("restart leader", "12x", "122", "repeated"),
        ("kill leader", "12x", "122", ""),
        ("kill leader", "12x", "1222", "repeated"),
        ("kill leader seconds=60", "12x", "122", "repeated"),
        ("crash m", "12x", "122", ""),
        ("kill leader", "12x", "212", "reordered"),
    ],
)
def test_model(more: str, stored: str, handled: str, rules: str) -> None:
    steps = parse(STORY + more)
    model, log = Model(steps[0]), Counter(stored)
    model.story = Story(steps)
    model.sent = [
        Sent(steps[5 if body == "x" else 4], body, "k", at, at + 0.5, queue="q")
        for at, body in enumerate("12x")
    ]
    model.progress["g"] = Progress({steps[2]: 0})
    model.progress["g"].add(handled, 5)
    # Here, `seconds` is the time of a step.
    model.events = [Event(step, step.seconds, members=[steps[3]]) for step in steps[6:]]
    found = *model.judge_log(log), *model.judge_arrivals(), *model.judge_group("g", log)
    assert ", ".join(dict(found)) == rules


@pytest.mark.parametrize(("kind", "awaited"), [("PullConsumer", "2"), ("Consumer", "12")])
def test_only_a_member_that_polls_may_leave_a_returned_message(kind: str, awaited: str) -> None:
    steps = parse(f"start dledger\ntopic T\ngroup g topics=T\njoin m group=g kind={kind}\nsend T")
    model = Model(steps[0])
    model.story = Story(steps)
    model.sent = [Sent(steps[4], body, None, 0, queue="q") for body in "12"]
    model.progress["g"] = Progress({steps[2]: 0}, failed={"1", "2"}, returned=Counter("1"))
    assert model.awaited() == {"g": [*awaited]}


@pytest.mark.parametrize(("stop_s", "rules"), [(5, ""), (50, "repeated")])
def test_a_late_failover_repeats_only_the_messages_of_a_hand_over(stop_s: int, rules: str) -> None:
    text = STORY.replace("SimpleConsumer process=True", "Consumer") + "stop m\nkill leader"
    steps = parse(text)
    model = Model(steps[0])
    model.story = Story(steps)
    model.sent = [Sent(steps[4], "1", "k", 0, 0.5, queue="q")]
    model.progress["g"] = Progress({steps[2]: 0})
    model.progress["g"].add("1", 5)
    model.progress["g"].add("1", 120)
    model.events = [Event(steps[6], stop_s, stop_s, [steps[3]]), Event(steps[7], 100, 101)]
    assert ", ".join(dict(model.judge_group("g", Counter("1")))) == rules


def test_a_tag_that_returns_is_wanted_from_then_on() -> None:
    group, *sends = parse("group g topics=T tags=a||b\nsend T\nsend T tag=b")
    progress = Progress({group: 0})
    progress.narrow("a")
    progress.since_s[group] = 10
    wanted = [progress.wants(Sent(send, "1", None, at_s)) for at_s in (5, 15) for send in sends]
    assert wanted == [True, False, True, True]


def test_shrinking_keeps_only_the_steps_and_options_that_the_failure_needs() -> None:
    steps = parse(STORY.replace("tag=b", "tag=b count=40 equal=True"))
    shrunk = shrink_story(steps, lambda some: any(step.equal for step in some))
    assert to_text(shrunk) == "start dledger\ntopic T\nsend T equal=True\n"


def test_each_public_method_has_a_verb_or_a_reason() -> None:
    """All clients start and close."""
    kinds = (getattr(ledgermq, name) for name in ledgermq.__all__)
    clients = [kind for kind in kinds if hasattr(kind, "start") and hasattr(kind, "close")]
    public = {
        f"{kind.__name__}.{name}"
        for kind in clients
        for name, _ in inspect.getmembers(kind, inspect.isfunction)
        if name[0] != "_" and name not in {"start", "close"}
        if not any(hasattr(base, name) for base in kind.__mro__[1:] if base in clients)
    }
    called, excused = (" ".join(t.values()).split() for t in (coverage.VERBS, coverage.REASONS))
    assert sorted(called + excused) == sorted(public)
    assert coverage.VERBS.keys() <= vars(Player).keys()
    files = (path for path in Path(__file__).parent.rglob("*.py") if path.stem != "coverage")
    source = "".join(path.read_text("utf-8") for path in files)
    assert [n for n in called if not re.search(rf'(\.|call\("){n.split(".")[1]}\b', source)] == []


def test_only_differences_beyond_the_tolerances_count_unless_they_are_intended() -> None:
    old: Measurements = {"delay": 2, "received of g": 100, "repeats of g": 90, "refusals": 0}
    new: Measurements = {"delay": 30, "received of g": 60, "repeats of g": 0, "refusals": 1}
    assert [one.name for one in differences(parse(STORY), new, old)] == [
        "delay",
        "received of g",
        "refusals",
    ]
    assert not differences(parse(STORY), old | {"delay": 12}, old)
    outages = [Intended("delay", "outage", "")]
    assert not differences(parse(f"{STORY}outage error"), old | {"delay": 30}, old, outages)


def test_the_changelog_announces_each_intended_difference() -> None:
    assert intended_since("", (ROOT / "CHANGELOG.md").read_text("utf-8")) == [*INTENDED]


def test_a_difference_is_intended_only_in_the_release_that_announces_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("tests.stories.comparison.INTENDED", [WORKERS_LAG])
    changelog = "A worker has\n  less lag."
    assert intended_since("", changelog) == [WORKERS_LAG]
    assert intended_since(changelog, changelog) == intended_since("", "") == []


@pytest.mark.parametrize(("calls", "counts"), [("work", False), ("poll", True)])
def test_an_intended_difference_covers_only_later_progress(calls: str, counts: bool) -> None:
    steps = parse("start single" + "".join(f'\ncall {c} {{"group": "g1"}}' for c in calls.split()))
    names = (f"result of line {rest}" for rest in ("3, lag", "3, stored", "1, lag"))
    found = (differences(steps, {name: "1"}, {name: "0"}, [WORKERS_LAG]) for name in names)
    assert [*map(bool, found)] == [counts, True, True]


def test_a_script_differs_by_its_times_and_its_results() -> None:
    names = "pause of line 2, retry", "duration of line 2, work", "result of line 3, lag"

    def compare(*values: float | str) -> list[Difference]:
        new, old = (Measurements(zip(names, one, strict=True)) for one in (values, was))
        return differences(parse(STORY), new, old)

    was: tuple[float | str, ...] = 2, 9, "7"
    assert not compare(2.5, 1, "7")
    found = compare(1, 9, "70")
    assert [(one.line, one.text) for one in found] == [
        (2, "1; with the last release 2"),
        (3, "70; with the last release 7"),
    ]
    assert compare(0.9, 9, "8") == found
    assert compare(3, 9, "7")[0] not in found


@pytest.mark.parametrize(("third", "lines"), [("stored", [2, 3, 4, 5, 6]), ("lag", [2])])
def test_only_an_intended_result_hides_the_next_ones(third: str, lines: list[int]) -> None:
    steps = parse('start single\ncall work {"group": "g1"}')
    names = [f"result of line {n}, {third if n == 3 else 'stored'}" for n in range(2, 9)]
    found = differences(steps, dict.fromkeys(names, "1"), dict.fromkeys(names, "0"), [WORKERS_LAG])
    assert [one.line for one in found] == lines


@pytest.mark.parametrize(("results", "counts"), [("bbbb", True), ("babb", False), ("bbba", False)])
def test_a_difference_counts_if_it_repeats_three_times(
    tmp_path: Path, results: str, counts: bool
) -> None:
    def stage(values: Iterator[Measurements]) -> Any:
        def play(stories: Round, _logs: object = None) -> dict[str, Outcome]:
            return {name: Outcome([], next(values)) for name in stories}

        return SimpleNamespace(play=play, changelog="")

    def run(earlier: str, result: str) -> Measurements:
        return {"result of line 2, earlier": earlier, "result of line 2, x": result}

    search = Search(
        stage(map(run, "aaca", results, strict=False)), stage(repeat(run("a", "a"))), tmp_path
    )
    search.play({"s": (steps := generate(0))}, is_compared=False)
    for work in search.repetitions():
        work()
    assert search.different == ["s"] * counts
    assert [parse(path.read_text("utf-8")) for path in tmp_path.iterdir()] == [steps[:2]] * counts


@pytest.mark.parametrize(
    ("rules", "counts"),
    [("late,,,", False), ("late,,late,", True), ("late,,,repeated", True), ("not delivered", True)],
)
def test_only_a_slow_story_must_fail_twice(tmp_path: Path, rules: str, counts: bool) -> None:
    outcomes = (Outcome([Violation(rule, "")] * bool(rule), {}) for rule in rules.split(","))
    stage: Any = SimpleNamespace(
        play=lambda stories, _logs=None: {name: next(outcomes) for name in stories}, changelog=""
    )
    search = Search(stage, stage, tmp_path)
    search.play({"s": parse(STORY)}, is_compared=False)
    for work in search.repetitions():
        work()
    assert [failure.name for failure in search.failures] == ["s"] * counts
