"""The leader pushes the entries that it has just appended without fetching them."""

import pytest

from ledgermq.dledger.raft.effects import Commit, Fetch, SendPush
from ledgermq.dledger.raft.events import Appended
from ledgermq.dledger.raft.messages import Push

from .drive import N0, N1, N2, leader, synced


def test_new_entries_are_pushed_without_a_fetch() -> None:
    m, sessions = synced()
    m.step(Appended(2, token=-7, size_bytes=100))
    assert list(m.effects) == [
        SendPush(peer, -7, Push(N0, 1, sessions[peer], 0, 1, ((1, 2),), 0)) for peer in (N1, N2)
    ]
    assert m.core._s.progress[N1].in_flight_bytes == 100


@pytest.mark.parametrize("limit", ["max_batch_bytes", "max_in_flight_bytes"])
def test_entries_over_a_limit_are_fetched(limit: str) -> None:
    m, _ = synced(**{limit: 100})
    m.step(Appended(2, token=-7, size_bytes=101))
    assert [e.peer for e in m.all(Fetch)] == [N1, N2]
    assert not m.all(SendPush)


def test_a_follower_that_lacks_earlier_entries_gets_those_first() -> None:
    m, _ = synced()
    m.step(Appended(1))
    m.fetch(N2)
    m.step(Appended(1, token=-7, size_bytes=100))
    assert [e.peer for e in m.all(SendPush)] == [N2]


def test_durable_entries_of_a_single_node_are_committed_at_once() -> None:
    m, _ = leader(1)
    m.step(Appended(2, is_durable=True))
    assert (m.core.durable, m.all(Commit)) == (2, [Commit(2)])
