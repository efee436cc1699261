"""Which starts a run plans, and the rows of a baseline."""

from bench import rows, runner
from bench.programs import ROOT
from bench.sides import SIDES, baseline_sides, our_sides


def planned(patterns, **options):
    found = runner.starts(rows.chosen(patterns), runner.Options(3, 1.0, **options))
    return [(s.side, [g.name for g in s.groups], list(s.rounds)) for s in found]


def test_sides_take_turns_in_each_round():
    assert planned(["pure"]) == [(s, ["pure"], [n]) for n in range(3) for s in ("pure", "ours")]


def test_groups_share_starts_and_rounds_are_divided_among_them():
    assert planned(["pure", "nats-128-1x1-cpu"], starts=2) == [
        (side, groups, rounds)
        for rounds in ([0, 2], [1])
        for side, groups in (
            ("pure", ["pure"]),
            ("ours", ["pure", "nats-128"]),
            ("nats", ["nats-128"]),
        )
    ]


def test_a_group_that_kills_the_leader_keeps_its_own_starts():
    assert planned(["failover-kill"], starts=1) == planned(["failover-kill"])


def test_a_baseline_is_compared_with_the_peer_and_with_this_checkout():
    (group,) = rows.chosen(["secured-10k-users", "secured-10k-tls"])
    group = rows.with_baseline(group, our_sides(ROOT))
    assert {r.name: (r.ours, r.theirs, r.compared_load, r.bar) for r in group.rows} == {
        "secured-10k-users": ("ours-users", "ours", "10k", 1.25),
        "secured-10k-users-baseline": ("baseline-ours-users", "baseline-ours", "10k", None),
        "secured-10k-users-change": ("ours-users", "baseline-ours-users", "10k", None),
        "secured-10k-tls": ("ours-secured", "nats-secured", "10k-nats", 0.667),
        "secured-10k-tls-baseline": ("baseline-ours-secured", "nats-secured", "10k-nats", None),
        "secured-10k-tls-change": ("ours-secured", "baseline-ours-secured", "10k", None),
    }
    assert group.sides == (
        "baseline-ours", "ours", "baseline-ours-users", "ours-users",
        "baseline-ours-secured", "ours-secured", "nats-secured",
    )  # fmt: skip
    assert set(group.sides) <= set(SIDES | baseline_sides(ROOT))
