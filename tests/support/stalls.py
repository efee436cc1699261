"""A pytest plugin that finds tests which depend on the machine's speed: `-p tests.support.stalls`.

It pauses each test a few times at random points, as a busy machine does. A correct test passes.
"""

import inspect
import random
import signal
import time
from collections.abc import Generator

import pytest

STALL_S = 0.25
MAX_STALLS = 3
# CPU time until the first stall. Later gaps grow, so that stalls hit short and long tests alike.
FIRST_GAP_S = 0.004


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Function) -> Generator[None, object, object]:
    if not inspect.iscoroutinefunction(inspect.unwrap(item.function)):
        return (yield)
    gaps = (random.uniform(1e-5, FIRST_GAP_S * 8**n) for n in range(MAX_STALLS))

    def stall(*_: object) -> None:
        time.sleep(STALL_S)
        signal.setitimer(signal.ITIMER_PROF, next(gaps, 0))

    signal.signal(signal.SIGPROF, stall)
    signal.setitimer(signal.ITIMER_PROF, next(gaps))
    try:
        return (yield)
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
