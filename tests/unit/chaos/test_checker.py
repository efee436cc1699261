"""The checker of chaos runs: it accepts correct histories and finds each kind of violation."""

from collections.abc import Callable
from dataclasses import replace
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgermq.local.chaos.auditing.calls import Call, CallLog
from tests.chaos.checker import MS, check
from tests.chaos.history import (
    Commit,
    Decision,
    Delayed,
    Handling,
    History,
    Keyed,
    KeyedHistory,
    MaxSeen,
    Outcome,
    ProgressSeen,
    Queue,
    RecordSeen,
    Send,
    TopicMade,
    Transaction,
)

WALL_NS = 1_800_000_000_000 * MS
LOST_MS = 250
NODES = ("n0", "n1", "n2")
QUEUES = [Queue("T", 0), Queue("T", 1), Queue("U", 0)]
GROUP = "G"


class Log:
    """A correct log: each operation takes effect at one moment between request and answer."""

    def __init__(self, seed: int, count: int) -> None:
        self.rng = Random(seed)
        self.now_ns = 0
        self.queues: dict[Queue, list[str]] = {queue: [] for queue in QUEUES}
        self.progress: dict[Queue, int] = dict.fromkeys(QUEUES, 0)
        self.history = History()
        for number in range(count):
            self._one(number)
        stored = {q: list(enumerate(values)) for q, values in self.queues.items()}
        self.history.replicas = dict.fromkeys(NODES, stored)

    def _one(self, number: int) -> None:
        rng, queue = self.rng, self.rng.choice(QUEUES)
        # Operations overlap, but they take effect one after the other.
        self.now_ns += rng.randint(1, 40) * MS
        begun_ns = self.now_ns - rng.randint(1, 120) * MS
        ended_ns = self.now_ns + rng.randint(1, 120) * MS
        values, h = self.queues[queue], self.history
        match rng.choice(["send", "send", "send", "max", "record", "commit", "progress"]):
            case "send":
                h.sends.append(self._send(f"v{number}", queue, begun_ns, ended_ns))
            case "max":
                as_leader = rng.random() < 0.7
                told = len(values) if as_leader else rng.randint(0, len(values))
                h.max_seen.append(MaxSeen("n0", as_leader, queue, begun_ns, ended_ns, told))
            case "record" if values:
                at = rng.randrange(len(values))
                h.records_seen.append(
                    RecordSeen(rng.choice(NODES), queue, begun_ns, ended_ns, 0, at, values[at])
                )
            case "commit":
                at = self.progress[queue] = rng.randint(self.progress[queue], len(values))
                h.commits.append(Commit(GROUP, queue, begun_ns, ended_ns, Outcome.OK, at))
            case "progress":
                at = self.progress[queue]
                h.progress_seen.append(ProgressSeen(GROUP, queue, begun_ns, ended_ns, at))

    def _send(self, value: str, queue: Queue, begun_ns: int, ended_ns: int) -> Send:
        values = self.queues[queue]
        outcome = self.rng.choice([Outcome.OK] * 6 + [Outcome.UNKNOWN] * 2 + [Outcome.FAILED])
        offset = len(values) if outcome is Outcome.OK else -1
        if outcome is Outcome.OK or (outcome is Outcome.UNKNOWN and self.rng.random() < 0.5):
            values.append(value)
        return Send("p", value, queue, begun_ns, ended_ns, outcome, offset)


def violated_rules(history: History) -> set[str]:
    return {violation.rule for violation in check(history, lost_progress_ms=LOST_MS)}


@given(st.integers(0, 1 << 32), st.integers(0, 120))
def test_correct_log_has_no_violation(seed: int, count: int) -> None:
    assert check(Log(seed, count).history, lost_progress_ms=LOST_MS) == []


# --- violations -------------------------------------------------------------------------------

Q = QUEUES[0]
LATER = Queue("Later", 0)


def send(value: str, at_ms: int, offset: int, outcome: Outcome = Outcome.OK, **more: int) -> Send:
    """A send that takes 10 ms."""
    begun_ns, ended_ns = at_ms * MS, (at_ms + more.get("takes_ms", 10)) * MS
    return Send("p", value, Q, begun_ns, ended_ns, outcome, offset)


def correct_history() -> History:
    """A correct history: a, b and c are sent one after the other, with reads in between."""
    history = History()
    history.sends = [send("a", 0, 0), send("b", 20, 1), send("c", 40, 2)]
    history.max_seen = [MaxSeen("n0", True, Q, (t + 12) * MS, (t + 14) * MS, n) for n, t in
                        ((1, 0), (2, 20), (3, 40))]  # fmt: skip
    history.records_seen = [RecordSeen("n1", Q, 60 * MS, 61 * MS, 0, 1, "b")]
    history.commits = [Commit(GROUP, Q, 70 * MS, 71 * MS, Outcome.OK, 2)]
    history.progress_seen = [ProgressSeen(GROUP, Q, 400 * MS, 401 * MS, 2)]
    # "e" was rolled back, "f" was committed; the outcome of "g" is unknown to its producer.
    history.delayed = [Delayed("d", LATER, 0, WALL_NS, 50, Outcome.OK)]
    history.transactions = [
        Transaction("e", LATER, Outcome.OK, [Decision(False, Outcome.OK), Decision(True)]),
        Transaction("f", LATER, Outcome.OK, [Decision(True), Decision(True)]),
        Transaction("g", LATER, Outcome.OK, [Decision(True), Decision(False)]),
    ]
    history.records_seen.append(
        RecordSeen("n1", LATER, 60 * MS, 61 * MS, WALL_NS + 61 * MS, 0, "d")
    )
    stored = {Q: [(0, "a"), (1, "b"), (2, "c")], LATER: [(0, "d"), (1, "f")]}
    history.replicas = {node: dict(stored) for node in NODES}
    history.delivered = {"readers": {Q: {0, 1, 2, 3}}}
    history.topics_made = [TopicMade("New", 8, Outcome.OK), TopicMade("Odd", 1, Outcome.UNKNOWN)]
    history.topics = {node: {"New": 8} for node in NODES}
    return history


def held(*values: str, first: int = 0) -> dict[Queue, list[tuple[int, str]]]:
    return {Q: list(enumerate(values, first))}


def everywhere(*values: str) -> Callable[[History], None]:
    def violate(h: History) -> None:
        for node in NODES:
            h.replicas[node] |= held(*values)

    return violate


def one_replica(*values: str) -> Callable[[History], None]:
    def violate(h: History) -> None:
        h.replicas["n2"] |= held(*values)

    return violate


def lost_and_replaced(h: History) -> None:
    h.sends.append(send("u", 60, -1, Outcome.UNKNOWN))
    everywhere("a", "u", "c")(h)


def swapped(h: History) -> None:
    h.sends[0] = replace(h.sends[0], offset=1)
    h.sends[1] = replace(h.sends[1], offset=0)
    h.records_seen.clear()
    h.max_seen.clear()
    everywhere("b", "a", "c")(h)


def unknown_before_its_time(h: History) -> None:
    """It is stored before a message that was acknowledged before its send began."""
    h.sends[1] = send("b", 20, -1, Outcome.UNKNOWN)
    h.sends.append(send("z", 0, 2))
    h.sends[2] = send("c", 40, 3)
    h.max_seen.clear()
    everywhere("a", "b", "z", "c")(h)


def stale_leader(h: History) -> None:
    h.max_seen.append(MaxSeen("n2", True, Q, 55 * MS, 56 * MS, 2))


def shorter_than_what_was_shown(h: History) -> None:
    h.sends[2] = send("c", 40, 2, takes_ms=1000)
    h.max_seen.append(MaxSeen("n2", True, Q, 90 * MS, 91 * MS, 2))


def read_and_lost(h: History) -> None:
    h.sends.append(send("u", 60, -1, Outcome.UNKNOWN))
    h.records_seen.append(RecordSeen("n1", Q, 70 * MS, 71 * MS, 0, 3, "u"))


def progress_lost(h: History) -> None:
    """The group lost more than the latest commits."""
    for number in range(1, 4):
        told_ns = (71 + 100 * number) * MS
        h.commits.append(Commit(GROUP, Q, told_ns, told_ns, Outcome.OK, 2 + number))
    h.progress_seen.append(ProgressSeen(GROUP, Q, 900 * MS, 901 * MS, 1))


def not_delivered(h: History) -> None:
    h.delivered["readers"][Q].remove(1)


def topic_with_fewer_queues(h: History) -> None:
    h.topics["n1"]["New"] = 4


def topic_lost(h: History) -> None:
    del h.topics["n2"]["New"]


def refused_and_stored(h: History) -> None:
    h.sends.append(send("u", 60, -1, Outcome.FAILED))
    everywhere("a", "b", "c", "u")(h)


def in_another_queue(h: History) -> None:
    for queues in h.replicas.values():
        queues[QUEUES[1]] = [(0, "c")]


def gap(h: History) -> None:
    for node in NODES:
        h.replicas[node][Q] = [(0, "a"), (1, "b"), (2, "c"), (4, "x")]
    h.sends.append(send("x", 60, -1, Outcome.UNKNOWN))


def later(*values: str) -> Callable[[History], None]:
    """Other delayed messages and transactions were delivered than "d" and "f"."""

    def violate(h: History) -> None:
        for node in NODES:
            h.replicas[node][LATER] = list(enumerate(values))
        h.records_seen.pop()

    return violate


def too_early(h: History) -> None:
    h.delayed[0].delay_ms = 62


def committed_and_rolled_back(h: History) -> None:
    h.transactions[0].decisions[1].outcome = Outcome.OK


def never_asked(h: History) -> None:
    h.transactions[2].decisions.clear()


VIOLATIONS: list[tuple[Callable[[History], None], set[str]]] = [
    (everywhere("a", "b"), {"stored_at_acknowledged_offset"}),
    (one_replica("a", "b"), {"stored_at_acknowledged_offset", "replicas_equal"}),
    (everywhere("a", "b", "x"), {"stored_at_acknowledged_offset", "only_sent_messages"}),
    (everywhere("a", "b", "c", "x"), {"only_sent_messages"}),
    (refused_and_stored, {"only_sent_messages"}),
    (everywhere("a", "b", "c", "b"), {"at_most_once", "real_time_order"}),
    (in_another_queue, {"at_most_once", "only_sent_messages"}),
    (gap, {"offsets_dense"}),
    (lost_and_replaced, {"stored_at_acknowledged_offset", "read_messages_stay"}),
    (swapped, {"real_time_order"}),
    (unknown_before_its_time, {"real_time_order"}),
    (stale_leader, {"acknowledged_is_visible", "max_never_falls"}),
    (shorter_than_what_was_shown, {"max_never_falls"}),
    (read_and_lost, {"read_messages_stay"}),
    (progress_lost, {"progress_kept"}),
    (not_delivered, {"delivered_to_groups"}),
    (topic_with_fewer_queues, {"topics_kept"}),
    (topic_lost, {"topics_kept"}),
    (too_early, {"delays_kept"}),
    (later("f"), {"delays_kept"}),
    (later("d", "f", "d"), {"at_most_once"}),
    (later("d"), {"one_outcome"}),
    (later("d", "f", "e"), {"one_outcome"}),
    (committed_and_rolled_back, {"one_outcome"}),
    (never_asked, {"open_transactions_end"}),
]


def test_correct_history_has_no_violation() -> None:
    assert check(correct_history(), lost_progress_ms=LOST_MS) == []


@pytest.mark.parametrize(
    ("violate", "rules"), VIOLATIONS, ids=lambda x: getattr(x, "__qualname__", "")
)
def test_violation_is_found(violate: Callable[[History], None], rules: set[str]) -> None:
    history = correct_history()
    violate(history)
    assert violated_rules(history) == rules


A, B = Keyed("k", 0), Keyed("k", 1)


def handled(*events: tuple[Keyed, bool, int]) -> dict[str, list[Handling]]:
    return {GROUP: [Handling(*event) for event in events]}


KEYED_VIOLATIONS = [
    ({}, set()),
    ({"handled": handled((A, False, 25), (A, True, 26))}, {"keyed_delivered"}),
    ({"handled": handled((A, False, 25), (B, False, 26), (A, True, 27))}, {"keys_in_order"}),
    ({"handled": handled((B, False, 25), (B, True, 26), (A, False, 27))}, {"keys_in_order"}),
    ({"outages": [(5, 14)]}, {"hidden_within_lease"}),
    ({"outages": [(11, 20)]}, {"hidden_within_lease"}),
    ({"ordered": set()}, {"hidden_within_lease"}),
    ({"handled": handled(), "due": set(), "observed_ns": 31}, {"hidden_within_lease"}),
    ({"dead_letters": [GROUP]}, {"no_failure"}),
    ({"failures": ["send: timeout"]}, {"no_failure"}),
]


@pytest.mark.parametrize(("changes", "rules"), KEYED_VIOLATIONS)
def test_violation_of_a_grpc_client_is_found(changes: dict, rules: set[str]) -> None:
    """In the correct history A waits for a fault, B waits for A, and A is delivered again."""
    correct = KeyedHistory(
        acked={A: 0, B: 1},
        due={A, B},
        handled=handled((A, False, 25), (A, True, 26), (B, False, 33), (A, False, 34)),
        ordered={GROUP},
        outages=[(5, 20)],
        hidden_ns=10,
        observed_ns=35,
    )
    assert violated_rules(History(grpc=replace(correct, **changes))) == rules


OWN, ONCE, ORDER = "own_record", "stored_once", "key_order_in_log"


@pytest.mark.parametrize(
    ("calls", "records", "rules"),
    [
        pytest.param("a1@1 b1@0 a1@2 a2", "b1 a1 a1 a2", set(), id="keys are independent"),
        pytest.param("a1? a2 a3?", "a2 a1", set(), id="a failed call is late or missing"),
        pytest.param("a1? a1 a2", "a1 a2 a1", set(), id="a failed call follows its repeat"),
        pytest.param("a1 a2", "a2", {OWN}, id="lost"),
        pytest.param("a1? a1", "", {OWN}, id="lost after a failed call"),
        pytest.param("a1 a1", "a1", {OWN}, id="a new call taken for a retry"),
        pytest.param("a1@0 a1@0", "a1 a1", {OWN}, id="a copy hides a dropped call"),
        pytest.param("a1@1 b1", "a1 b1", {OWN}, id="another call's record"),
        pytest.param("a1 a2", "a1 a1 a2", {ONCE}, id="a retry is stored"),
        pytest.param("a1 a2? a3", "a3 a2 a1", {ORDER}, id="overtaken"),
        pytest.param("a1@0 a2@1", "a1 a2 a1", {ONCE, ORDER}, id="a late copy"),
    ],
)
def test_violation_of_awaited_calls_is_found(calls: str, records: str, rules: set[str]) -> None:
    """A call is a key and a number, then `?` if it has failed, or `@` and its position."""
    made = [Call(c[0], c[:2], "?" not in c, int(c[3]) if "@" in c else None) for c in calls.split()]
    # Queues are read one after the other, not in the order of the log.
    stored = dict(reversed([*enumerate(records.split())]))
    assert violated_rules(History(awaited=CallLog(made, stored))) == rules


def test_every_rule_has_a_violation() -> None:
    from tests.chaos import checker

    history = correct_history()
    rules = {name for _, names in (*VIOLATIONS, *KEYED_VIOLATIONS) for name in names}
    told = {v.rule for v in check(history, lost_progress_ms=0)}
    assert not told
    assert rules == {
        name
        for name, rule in vars(checker).items()
        if callable(rule) and getattr(rule, "__module__", "") == checker.__name__
        and name.islower() and not name.startswith("_") and not name.startswith("check")
    }  # fmt: skip


@given(st.integers(0, 1 << 32), st.sampled_from(["drop", "alter", "swap", "twice"]))
def test_damage_to_a_long_history_is_found(seed: int, how: str) -> None:
    """Each kind of damage to one acknowledged message of a long history is found."""
    log = Log(seed, 150)
    history, rng = log.history, log.rng
    sends = [s for s in history.sends if s.outcome is Outcome.OK]
    chosen = rng.choice(sends)
    stored = {q: list(records) for q, records in history.replicas["n0"].items()}
    records = stored[chosen.queue]
    match how:
        case "drop":
            records[:] = [r for r in records if r[1] != chosen.value]
        case "alter":
            records[chosen.offset] = (chosen.offset, "altered")
        case "swap":
            other = (chosen.offset + 1) % len(records)
            a, b = records[chosen.offset][1], records[other][1]
            records[chosen.offset] = (chosen.offset, b)
            records[other] = (other, a)
        case "twice":
            records.append((len(records), chosen.value))
    history.replicas = dict.fromkeys(NODES, stored)
    is_same = how == "swap" and len(records) == 1
    assert bool(violated_rules(history)) is not is_same


def test_message_with_unknown_outcome_may_be_stored_or_not() -> None:
    history = correct_history()
    history.sends.append(send("u", 60, -1, Outcome.UNKNOWN))
    assert check(history, lost_progress_ms=LOST_MS) == []
    everywhere("a", "b", "c", "u")(history)
    assert check(history, lost_progress_ms=LOST_MS) == []


def test_send_with_unknown_outcome_may_take_effect_later() -> None:
    history = correct_history()
    history.sends.append(send("u", 0, -1, Outcome.UNKNOWN))
    everywhere("a", "b", "c", "u")(history)
    assert check(history, lost_progress_ms=LOST_MS) == []


def test_latest_commit_may_be_lost() -> None:
    """A killed leader loses the latest commit, even if the query comes much later."""
    history = correct_history()
    history.commits.append(Commit(GROUP, Q, 100 * MS, 101 * MS, Outcome.OK, 3))
    history.progress_seen.append(ProgressSeen(GROUP, Q, 9000 * MS, 9001 * MS, 0))
    assert check(history, lost_progress_ms=LOST_MS) == []


def test_each_failure_may_lose_the_latest_commits() -> None:
    history = correct_history()
    history.commits.append(Commit(GROUP, Q, 5000 * MS, 5001 * MS, Outcome.OK, 3))
    history.progress_seen.append(ProgressSeen(GROUP, Q, 9000 * MS, 9001 * MS, 0))
    assert check(history, lost_progress_ms=LOST_MS) == []


def test_late_commit_may_set_a_group_back() -> None:
    """A commit without an answer may take effect later, for example after a pause of the leader."""
    history = correct_history()
    progress_lost(history)
    history.commits.append(Commit(GROUP, Q, 60 * MS, 61 * MS, Outcome.UNKNOWN, 1))
    assert check(history, lost_progress_ms=LOST_MS) == []


def test_delayed_message_may_be_early_after_a_clock_step() -> None:
    history = correct_history()
    too_early(history)
    history.clock_steps.append((50 * MS, 55 * MS))
    assert check(history, lost_progress_ms=LOST_MS) == []


@pytest.mark.parametrize(
    ("delay_ms", "wall_gain_ms", "rules"), [(62, 1, []), (61, -1, ["delays_kept"])]
)
def test_delays_follow_a_wall_clock_that_drifts(delay_ms, wall_gain_ms, rules) -> None:
    history = correct_history()
    history.delayed[0].delay_ms = delay_ms
    history.delayed[0].wall_ns -= wall_gain_ms * MS
    assert [violation.rule for violation in check(history, lost_progress_ms=LOST_MS)] == rules


def test_follower_may_return_a_smaller_queue_end() -> None:
    history = correct_history()
    history.max_seen.append(MaxSeen("n2", False, Q, 90 * MS, 91 * MS, 1))
    assert check(history, lost_progress_ms=LOST_MS) == []


def test_reported_violations_per_rule_are_limited() -> None:
    history = correct_history()
    history.sends += [send(f"s{n}", 60, 3 + n, takes_ms=100) for n in range(100)]
    history.delivered.clear()
    assert len(check(history, lost_progress_ms=LOST_MS)) == 20
