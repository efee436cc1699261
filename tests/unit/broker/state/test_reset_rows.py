"""The rows of resets return what was stored."""

from hypothesis import given
from hypothesis import strategies as st

from ledgermq.broker.state.hidden_rows import FOR_SLAVES
from ledgermq.broker.state.reset_rows import CLIENT_HASHES, Reset, changed_rows, resets_in

CLIENTS = st.frozensets(st.sampled_from([1, 2, 3, CLIENT_HASHES - 2]))
RESET = st.builds(Reset, st.integers(0, 9), CLIENTS, st.just(False), st.booleans())
RESETS = st.dictionaries(st.integers(0, 4), RESET)


@given(st.lists(RESETS))
def test_rows_have_the_last_resets(steps: list[dict[int, Reset]]) -> None:
    rows = {0: 7}
    for resets in steps:
        changes = changed_rows(rows, resets)
        assert all(row in FOR_SLAVES for row in changes)
        rows |= changes
        assert resets_in(rows) == {queue: one for queue, one in resets.items() if one.waits}
