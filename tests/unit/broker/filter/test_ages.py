"""Which filters a member waits for by default."""

import pytest

from ledgermq.broker.filter.ages import NEW_MS, Age, ages_in, awaited_by, updated
from ledgermq.broker.filter.conflict import ALL, NOTHING, hash_of

A, AB, ABC = frozenset("a"), frozenset("ab"), frozenset("abc")
NOW_MS = 1_800_000_000_000


def age(selector, ago_ms=0):
    return Age((NOW_MS - ago_ms) // 1000, hash_of(selector))


@pytest.mark.parametrize(
    ("stored", "asking", "running", "expected"),
    [
        pytest.param([], [ALL], [ALL], [], id="no filter needs no row"),
        pytest.param([], [ALL, A], [ALL, A], [age(ALL), age(A)], id="in the order of joins"),
        pytest.param([age(A, 9000)], [AB, A], [A, AB], [age(A, 9000), age(AB)], id="stored first"),
        pytest.param([age(A)], [A], [A, AB], [age(A)], id="one that has not asked"),
        pytest.param([age(A), age(AB)], [A], [A, AB], [age(A), age(AB)], id="an absent one stays"),
        pytest.param([age(A), age(AB)], [AB], [AB], [age(AB)], id="one has ended"),
    ],
)
def test_update(stored, asking, running, expected):
    found = updated(stored, asking, set(map(hash_of, running)), NOW_MS)
    assert found == expected == ages_in([*(one.row for one in found), 0, None])


@pytest.mark.parametrize(
    ("own", "ago_ms", "known", "expected"),
    [
        pytest.param([A], 0, [AB, ABC], {AB, ABC}, id="the oldest waits for all"),
        pytest.param([AB, ALL], 0, [A, ABC], {ABC}, id="the client applies its tags"),
        pytest.param([ABC], 0, [A, AB], set(), id="the newest waits for none"),
        pytest.param([frozenset("z")], 0, [A, AB, ABC], set(), id="nor does one without a row"),
        pytest.param([NOTHING, ALL], 0, [AB, ABC], {AB, ABC}, id="an unknown reader waits"),
        pytest.param([AB], 0, [], {ALL}, id="an unknown filter may want everything"),
        pytest.param([A], NEW_MS, [AB, ABC], {ABC}, id="for ten minutes"),
        pytest.param([A], -NEW_MS, [AB, ABC], {ABC}, id="a clock was ahead"),
    ],
)
def test_awaited(own, ago_ms, known, expected):
    stored = [age(A), age(AB, ago_ms), age(ABC)]
    assert awaited_by(own, stored, {hash_of(one): one for one in known}, NOW_MS) == expected
