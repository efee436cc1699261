"""The plugin `tests.support.tracebacks`, in a pytest run of its own."""

import re
import subprocess
import sys

import pytest

from tests.support.cluster import ROOT

TESTS = """
import asyncio, logging, pytest

KEPT = []
LOGGED = '''12:00 ERROR 7 ledgermq.broker - it failed
  Traceback (most recent call last):
    File "a.py", line 1, in f
  KeyError: 'lost'
12:01 INFO 7 ledgermq.broker - unrelated
'''

async def die():
    raise KeyError("lost")

def log(name, level):
    logging.getLogger(name).log(level, "it failed", exc_info=KeyError("lost"))

async def test_bad_dead_task_that_is_still_referenced():
    KEPT.append(asyncio.create_task(die()))
    await asyncio.sleep(0)

async def test_bad_dead_task_that_its_owner_cancels():
    task = asyncio.create_task(die())
    await asyncio.wait([task])
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)

async def test_bad_callback():
    asyncio.get_running_loop().call_soon(lambda: 1 / 0)
    await asyncio.sleep(0)

def test_bad_logged_exception():
    log("ledgermq.client", logging.ERROR)

def test_bad_warning_of_a_server():
    log("ledgermq.broker", logging.WARNING)

@pytest.mark.slow
@pytest.mark.traceback("unrelated")
def test_bad_log_of_a_server(tmp_path):
    (tmp_path / "broker.log").write_text(LOGGED)

@pytest.mark.slow
@pytest.mark.traceback("(?s)it failed.*KeyError")
def test_good_expected_tracebacks(tmp_path):
    (tmp_path / "broker.log").write_text(LOGGED)
    log("ledgermq.broker", logging.ERROR)

@pytest.mark.slow
def test_good_log_of_an_earlier_test():
    pass

async def test_good_exception_that_is_read_later():
    task = asyncio.create_task(die())
    await asyncio.sleep(0)
    with pytest.raises(KeyError):
        await task

def test_good_failed_handler_of_a_user():
    log("ledgermq.client.consumer", logging.WARNING)
"""


@pytest.mark.thorough
def test_only_unexpected_faults_fail_their_test(tmp_path):
    (tmp_path / "test_it.py").write_text(TESTS)
    pytest = [sys.executable, "-m", "pytest", "-c", "pyproject.toml", "--tb=no"]
    options = ["-p", "tests.support.tracebacks", f"--basetemp={tmp_path / 'inner'}"]
    done = subprocess.run(
        [*pytest, *options, tmp_path / "test_it.py"],
        cwd=ROOT, capture_output=True, text=True, timeout=120, check=False,
    )  # fmt: skip
    assert re.findall(r"ERROR \S*::(\w+)", done.stdout) == re.findall(r"test_bad\w+", TESTS)
    assert "10 passed, 6 errors" in done.stdout
