"""The advice of a refused `--bootstrap`."""

from types import SimpleNamespace

import pytest

from ledgermq.broker.config.log_names import BROKER_NAMES
from ledgermq.dledger.bootstrap import LogComparison
from ledgermq.dledger.errors import CallerError
from ledgermq.dledger.raft.events import Bootstrap
from ledgermq.dledger.rpc.report import Report


@pytest.mark.parametrize("peer", ["n1", "n2"])
def test_the_longest_log_is_proposed_also_at_a_learner(peer):
    """The other nodes may lack the entry that has added the learner.

    They accept the learner when it starts with `--bootstrap`. If they require certificates, they do
    not know its host, so they need `--bootstrap` too, and the same `dLegerPeers`.
    """
    core = SimpleNamespace(
        self_id="n0", group=(("n0", "n1"), ("n2",)), log=SimpleNamespace(last_term=1), last_index=5
    )
    core.names = BROKER_NAMES
    comparison = LogComparison(core, pytest.fail, pytest.fail)
    comparison.on_report(peer, ("127.0.0.1", 1), Report(1, 6, False, (), (), False, 0))
    with pytest.raises(CallerError, match=f"restart {peer} with it"):
        comparison.decide([peer])


def test_entries_that_this_node_has_written_since_are_no_longer_log():
    """It has led, and has stepped down before it admitted the other node."""
    core = SimpleNamespace(self_id="n0", group=(("n0", "n1"), ()), bootstraps=True, leader=None)
    core.log, core.last_index = SimpleNamespace(last_term=1), 5
    stops = []
    core.names = BROKER_NAMES
    comparison = LogComparison(core, lambda _: None, stops.append)
    comparison.decide([])
    core.log.last_term, core.last_index = 1001, 8
    comparison.on_report("n1", ("127.0.0.1", 1), Report(1001, 7, False, (), (), False, 0))
    assert not stops


def test_copy_joins_nodes_that_were_bootstrapped_and_restarted():
    core = SimpleNamespace(
        self_id="n0", is_copy=True, log=SimpleNamespace(last_term=1), last_index=5
    )
    events = []
    core.names = BROKER_NAMES
    comparison = LogComparison(core, events.append, pytest.fail)
    comparison.on_report("n1", ("127.0.0.1", 1), Report(1003, 9, False, (), (), False, 0))
    comparison.decide(["n1"])
    assert events == [Bootstrap(is_allowed=False)]


@pytest.mark.parametrize(("last", "is_refused"), [(1, False), (4, True)])
def test_a_shorter_log_counts_if_it_has_the_missing_files(last, is_refused):
    core = SimpleNamespace(self_id="n0", log=SimpleNamespace(last_term=1), last_index=9)
    core.names, events = BROKER_NAMES, []
    comparison = LogComparison(core, events.append, pytest.fail, range(3, 6))
    comparison.on_report("n1", ("127.0.0.1", 1), Report(1, last, False, (), (), False, 0))
    if is_refused:
        with pytest.raises(CallerError, match=r"n1 at .* has old log files that this node lacks"):
            comparison.decide(["n1"])
    else:
        comparison.decide(["n1"])
    assert events == ([] if is_refused else [Bootstrap()])


def test_an_early_removal_is_refused_without_any_other_node():
    """A node that has removed files early lacks their kept messages until it has caught up."""
    core = SimpleNamespace(self_id="n0", names=BROKER_NAMES)
    comparison = LogComparison(core, pytest.fail, pytest.fail, range(5), is_early=True)
    with pytest.raises(CallerError, match=r"on a full disk.*log of n1, n2.*add --force"):
        comparison.decide(["n0", "n1", "n2"])
