"""A pytest plugin that finds tests which depend on the machine's speed: `-p tests.support.stalls`.

It pauses each test a few times at random points, as a busy machine does. A correct test passes.
"""

import inspect
import random
import signal
import time

import pytest

STALL_S = 0.25
MAX_STALLS = 3
# The CPU time until the first stall. Each further gap may be eight times as long, so that the stalls
# hit short and long tests alike.
FIRST_GAP_S = 0.004


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    if not inspect.iscoroutinefunction(inspect.unwrap(item.function)):
        return (yield)
    gaps = (random.uniform(1e-5, FIRST_GAP_S * 8**n) for n in range(MAX_STALLS))

    def stall(*_):
        time.sleep(STALL_S)
        signal.setitimer(signal.ITIMER_PROF, next(gaps, 0))

    signal.signal(signal.SIGPROF, stall)
    signal.setitimer(signal.ITIMER_PROF, next(gaps))
    try:
        return (yield)
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
