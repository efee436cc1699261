"""The check that a Python consumer has received every message."""

from bench.python_clients import Arrivals


def test_a_repeated_message_does_not_replace_a_missing_one():
    arrivals = Arrivals(1, 3, timed=False)
    done = [arrivals.add(n.to_bytes(8) + bytes(8)) for n in (0, 0, 2, 2, 1)]
    assert done == [False, False, False, False, True]
    assert arrivals.result["messages"] == 2
