"""How the counts of two versions are read and judged."""

import pytest

from bench.counts import ROLES, report
from bench.counts.runs import read_dump


def counts(path="pop", functions=None, **instructions):
    by_role = dict.fromkeys(ROLES, 0) | {"leader": 500, "client": 500} | instructions
    named = {role: {} for role in ROLES} | {"leader": functions or {}}
    return {path: report.Count(by_role, named, 0)}


def changelog(newest="", older=""):
    return f"# Changelog\n\n## Unreleased\n\n### Costs\n{newest}\n\n## 0.1.0\n{older}\n"


@pytest.mark.parametrize(
    ("new", "text", "fails"),
    [
        (counts(leader=529), changelog(), False),
        (counts(leader=531), changelog(), True),
        (counts(leader=600, client=400), changelog(), False),
        (counts(proxy=900), changelog(), False),
        (counts(leader=549), changelog("A pop takes 5% more instructions (`pop`)."), False),
        (counts(leader=551), changelog("A pop takes 5% more instructions (`pop`)."), True),
        (counts(leader=549), changelog("It takes 5% more instructions (`lone_pop`)."), True),
        (counts(leader=549), changelog(older="5% more instructions (`pop`)."), True),
    ],
)
def test_growth_of_all_processes_fails_unless_the_newest_section_names_it(new, text, fails):
    errors = list(report.unexplained(counts(), new, text))
    assert ["path pop " in error for error in errors] == [True] * fails


def test_a_grpc_path_counts_the_proxy_and_not_the_client():
    assert report.total("grpc_send", counts("grpc_send", proxy=70)) == 570


def test_names_the_functions_that_grew_most():
    old = counts(functions={"same": 900, "shrunk": 50, "grown": 10, "hardly": 10})
    new = counts(functions={"same": 900, "shrunk": 5, "grown": 30, "hardly": 12, "new": 40})
    assert list(report.grown_functions(old, new, 4)) == [
        "pop, leader, bytecodes: new +40; grown +20"
    ]


def test_a_role_costs_its_own_instructions_and_those_of_its_calls():
    dump = (
        "desc: Trigger: Client Request: pop\nfn=main\n0 1000\ncfn=role_0\ncalls=1 0\n0 47\n"
        "fn=role_0\n0 7\ncfn=call\ncalls=3 0\n0 40\nfn=role_3\n0 5\nfn=call\n0 40\n"
    )
    assert read_dump(dump) == ("pop", {"leader": 47, "client": 5})
