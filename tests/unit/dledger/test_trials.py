"""What a follower finds out about its own CPU time and bandwidth."""

from unittest.mock import Mock

import pytest

from ledgermq.dledger.raft.comparison import Vitals
from ledgermq.dledger.trials import Trials


@pytest.mark.parametrize(("share", "length_ms"), [(0.05, 400), (1, 80)])
def test_cpu_trial_ends_after_a_round_or_with_enough_cpu_time(share, length_ms):
    now_ms = 0

    def after(_name, _delay_s, action, *args):
        nonlocal now_ms
        now_ms += 20
        action(*args)

    host = Mock(mono_ms=lambda: now_ms, cpu_s=lambda: share * now_ms / 1000)
    trials = Trials(Mock(after=after), host)
    assert trials.start(0, Vitals(stall_ms=200, cpu_share=0.05), 5, is_slow=False) == 0
    assert (now_ms, trials.results(500)) == (length_ms, (pytest.approx(share), None))


def test_long_probes_are_rare_and_their_results_expire():
    trials = Trials(Mock(), Mock())
    assert trials.start(0, Vitals(), 100, is_slow=False) == 100_000
    assert trials.results(400) == (None, 250)
    trials.answered(0, 500)
    assert trials.start(5000, Vitals(), 100, is_slow=True) == 0
    assert (trials.results(5000), trials.results(11_000)) == ((None, 200), (None, None))
