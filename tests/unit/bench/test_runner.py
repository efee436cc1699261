"""Which starts a run plans, and the rows of a baseline."""

from bench import rows, runner
from bench.programs import ROOT
from bench.sides import SIDES, baseline_sides, our_sides


def planned(patterns, **options):
    found = runner.starts(rows.chosen(patterns), runner.Options(3, 1.0, **options))
    return [(s.side, [g.name for g in s.groups], list(s.rounds)) for s in found]


def test_sides_take_turns_in_each_round():
    assert planned(["echo"]) == [(s, ["echo"], [n]) for n in range(3) for s in ("ours", "echo")]


def test_groups_share_starts_and_rounds_are_divided_among_them():
    assert planned(["echo", "cpu"], starts=2) == [
        (side, groups, rounds)
        for rounds in ([0, 2], [1])
        for side, groups in (("ours", ["cpu", "echo"]), ("java", ["cpu"]), ("echo", ["echo"]))
    ]


def test_a_group_that_kills_the_leader_keeps_its_own_starts():
    assert planned(["failover-kill"], starts=1) == planned(["failover-kill"])


def test_a_baseline_is_compared_with_the_peer_and_with_this_checkout():
    (group,) = rows.chosen(["path-10k", "path-follower", "path-sync-send"])
    group = rows.with_baseline(group, our_sides(ROOT))
    assert {r.name: (r.ours, r.theirs, r.compared_load, r.bar) for r in group.rows} == {
        "path-10k": ("ours", "nats", "10k-ack-all", 0.45),
        "path-10k-baseline": ("baseline-ours", "nats", "10k-ack-all", None),
        "path-10k-change": ("ours", "baseline-ours", "10k", None),
        "path-follower": ("ours", "ours", "flat", 1.5),
        "path-follower-baseline": ("baseline-ours", "baseline-ours", "flat", None),
        "path-follower-change": ("ours", "baseline-ours", "follower", None),
        "path-sync-send": ("ours", "kafka", "sync-send", 0.8),
    }
    assert group.sides == ("kafka", "baseline-ours", "ours", "nats")
    assert set(group.sides) <= set(SIDES | baseline_sides(ROOT))
