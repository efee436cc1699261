"""The schedule of the garbage collector, and the report of long steps. Each needs a process."""

import platform
import subprocess
import sys

import pytest

from ledgermq.process.collector import HeapSizes

PRELUDE = """
import asyncio, gc, logging, mmap, sys, time
from ledgermq.base import budget
from ledgermq.process import collector, steps
logging.basicConfig(level=logging.INFO, stream=sys.stdout)
"""


def output_of(program):
    argv = [sys.executable, "-c", f"{PRELUDE}{program}\nasyncio.run(main())"]
    return subprocess.run(argv, check=True, capture_output=True, text=True, timeout=60).stdout


@pytest.mark.parametrize(
    ("thousands", "due"),
    [
        pytest.param([210, 240, 260], [210, 240], id="small"),
        pytest.param([900, 3000, 3100, 2900, 3100], [], id="new leader"),
        pytest.param([900, *range(950, 1900, 50)], [1800], id="leak"),
        pytest.param([3000, 900, *range(950, 1900, 50)], [1800], id="leak after the clients left"),
        pytest.param([2000, 4000, 8000, 12_000], [12_000], id="fast leak"),
    ],
)
def test_a_large_heap_is_collected_only_if_it_seems_to_leak(thousands, due):
    sizes, found = HeapSizes(200_000), []
    for size in thousands:
        if sizes.is_due(size * 1000):
            found.append(size)
            sizes.collected(size * 1000)
    assert found == due


def test_no_collection_visits_the_old_objects_until_they_leak():
    program = """
async def main():
    collector._YOUNG_S, collector._ROUNDS_PER_CHECK = 0, 1
    collector.Collector()
    state, full = [[] for _ in range(200_000)], []
    gc.callbacks.append(lambda _, info: info["generation"] == 2 and full.append(info["collected"]))
    for n in range(len(state)):
        state[n] = []
        if n % 1000 == 0:
            await asyncio.sleep(0)
    print(len(full), sum(len(gc.get_objects(age)) for age in (0, 1)) < 5000)
    for _ in range(1000):
        state.append(cycle := [[] for _ in range(1000)])
        cycle.append(cycle)
        await asyncio.sleep(0.0001)
        state.pop()
        if full:
            break
    print(full[-1] > 100_000)
"""
    assert output_of(program).split() == ["0", "True", "True"]


def test_an_idle_free_threaded_python_collects_only_at_the_checks():
    program = """
async def main():
    collector.sysconfig.get_config_var = {"Py_GIL_DISABLED": 1}.get
    collector._YOUNG_S, collector._ROUNDS_PER_CHECK = 0, 100
    collector.Collector()
    gc.callbacks.append(lambda phase, _: phase == "stop" and print("collected"))
    for _ in range(150):
        await asyncio.sleep(0)
    gc.callbacks.clear()
"""
    assert output_of(program).split() == ["collected"]


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_the_gaps_of_the_heap_return_to_the_system():
    program = """
def resident_mb():
    return int(open("/proc/self/statm").read().split()[1]) * mmap.PAGESIZE >> 20

async def main():
    collector._YOUNG_S, collector._ROUNDS_PER_CHECK = 0, 1
    collector.Collector()
    blocks = [b"x" * size for _ in range(500) for size in (100_000, 5000)]
    del blocks[::2]
    before = resident_mb()
    await asyncio.sleep(0.01)
    print(before - resident_mb())
"""
    assert int(output_of(program)) > 30


def test_an_idle_process_wakes_seldom_and_still_checks_its_heap():
    program = """
async def main():
    loop, timers, checks = asyncio.get_running_loop(), [], []
    loop.call_later = lambda delay_s, *work: timers.append((delay_s, work))
    time.thread_time = time.process_time = lambda: 1.0
    collector.Collector._check = lambda _: checks.append(1)
    collector.Collector()
    for _ in range(41):
        delay_s, (work, *arguments) = timers.pop()
        work(*arguments)
    steps.StepWatch()
    _, (work, *arguments) = timers.pop()
    work(*arguments)
    print(delay_s, len(checks), timers.pop()[0])
    steps.signal.setitimer(steps.signal.ITIMER_REAL, 0)
"""
    assert output_of(program).split() == ["0.5", "2", "0.25"]


def test_a_long_step_is_measured_and_logged_with_its_work():
    program = """
async def main():
    watch = steps.StepWatch()
    await budget.gather(time.sleep(0.5) or b"" for _ in range(1))
    await asyncio.sleep(0.05)
    watch.close()
    print(steps.longest_step_s() > 0.4)
"""
    line, is_measured = output_of(program).splitlines()
    assert "a step of the event loop took" in line
    assert line.endswith(", in base.budget.gather")
    assert is_measured == "True"
