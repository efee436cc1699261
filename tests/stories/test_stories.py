"""The parts of the stories that need no processes."""

import inspect
import re
from collections import Counter
from pathlib import Path

import pytest

import ledgermq
from tests.support.cluster import ROOT

from . import coverage, exceptions
from .comparison import INTENDED, differences
from .generator import generate
from .model import Event, Model, Progress, Sent
from .player import Player
from .shrinking import shrink_story
from .story import DEPLOYMENTS, FAULTS, KINDS, Story, parse, to_text

STORY = """start dledger
topic T
group g topics=T tags=a order=key
join m group=g kind=SimpleConsumer process=True
send T keyed=True
send T tag=b
"""


def test_seeds_give_correct_and_varied_stories_of_which_most_have_no_fault() -> None:
    stories = [generate(seed) for seed in range(300)]
    assert stories[7] == generate(7)
    assert all(Story(parse(to_text(story))).steps == story for story in stories)
    assert {story[0].name for story in stories} == {*DEPLOYMENTS}
    steps = [step for story in stories for step in story[1:]]
    assert {step.verb for step in steps} | {"play"} == {n for n in vars(Player) if n[0] != "_"}
    assert {step.kind for step in steps if step.verb == "join"} == {*KINDS["none"]}
    assert sum(step.verb in FAULTS for step in steps) < len(stories) / 3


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
    model.progress["g"] = Progress({steps[2]: 0}, failed={"1", "2"}, returned={"1"})
    assert model.awaited() == {"g": [*awaited]}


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
    modules = "player", "judge", "members", "producers", "worker_program"
    source = "".join(Path(__file__).with_name(f"{name}.py").read_text() for name in modules)
    assert [n for n in called if not re.search(rf'(\.|call\("){n.split(".")[1]}\b', source)] == []


def test_only_differences_beyond_the_tolerances_count_unless_they_are_intended() -> None:
    old = {"delay": 2, "received of g": 100, "repeats of g": 90, "refusals": 0}
    new = {"delay": 30, "received of g": 60, "repeats of g": 0, "refusals": 1}
    assert [*differences(parse(STORY), new, old)] == ["delay", "received of g", "refusals"]
    assert not differences(parse(STORY), old | {"delay": 12}, old)
    assert not differences(parse(f"{STORY}outage error"), old | {"delay": 30}, old)
    changelog = " ".join((ROOT / "CHANGELOG.md").read_text("utf-8").split())
    assert [one for one in INTENDED if one.changelog not in changelog] == []
