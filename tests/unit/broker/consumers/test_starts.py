"""The order of the rules for a consumer group's start."""

from types import SimpleNamespace

import pytest

from ledgermq.broker.consumers.starts import Accepts, Moment, start_of
from ledgermq.broker.state.hidden_rows import DISK_START_IDS, OPENED_ID, SUBSCRIBED_ID

SUBSCRIBED, OPENED = {SUBSCRIBED_ID: 5}, {SUBSCRIBED_ID: 5, OPENED_ID: 1}
ALL, NOTHING = Accepts(), Accepts(opened=False, young=False, subscribed=False)


@pytest.mark.parametrize(
    ("facts", "rows", "accepts", "expected"),
    [
        pytest.param("", {}, ALL, None, id="no rule applies"),
        pytest.param("stale trimmed", OPENED, NOTHING, 7, id="a stale mark overrules all"),
        pytest.param("young", OPENED, ALL, Moment(5, True), id="opened precedes young"),
        pytest.param("young", OPENED, Accepts(opened=False), 0, id="opened is declined"),
        pytest.param("young", SUBSCRIBED, ALL, 0, id="young precedes subscribed"),
        pytest.param("young trimmed", {}, ALL, 0, id="a young queue may have lost its message 0"),
        pytest.param("young", SUBSCRIBED, Accepts(young=False), Moment(5), id="young is declined"),
        pytest.param("", SUBSCRIBED, Accepts(subscribed=False), None, id="subscribed is declined"),
        pytest.param("", SUBSCRIBED | {DISK_START_IDS[0]: 9}, ALL, 9, id="behind the archive"),
    ],
)
def test_start(facts, rows, accepts, expected):
    node = SimpleNamespace(
        stale_offsets=SimpleNamespace(has_mark=lambda *_: "stale" in facts),
        query_offset=lambda _group, _topic, row: rows.get(row),
    )
    reader = SimpleNamespace(
        known_first_offset=lambda *_: 7 * ("trimmed" in facts),
        is_young=lambda *_: "young" in facts,
    )
    assert start_of(node, reader, ("G", "T", 0), accepts) == expected
