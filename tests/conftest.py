"""Settings of all tests: busy machines fail none, and with CI=true none may be skipped.

A skip there would hide that the tests never ran.
"""

import gc
import logging
import os
import re
import shutil
import signal
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from ledgermq.base.net.open_files import raise_file_limit
from tests.support.postgres import PG_CTL, PGBOUNCER

pytest_plugins = ["tests.support.staggering", "tests.support.tracebacks"]

_IN_CI = os.environ.get("CI") == "true"
# The product's documented variables. A developer's shell may export them for another cluster.
_PRODUCT_VARIABLES = re.compile(
    r"(NAMESRV|BROKER|DLEDGER|PROXY)_PORT|NAMESRV_ADDR|STORE_ROOT|EXTRA_CONF|HOST|(BIND|GROUP)_ADDRESS"
    r"|JAVA_OPT|ROCKETMQ_\w+|LEDGERMQ_(ACCESS_KEY|SECRET_KEY|KEY_FILE|TLS_FILE|USER_HOME|CHECKOUT)"
    r"|LEDGERMQ_(COMPILE|PROFILE)|CELERY_\w+|tls\..+"
)
# Mark -> the program that its tests need.
_PROGRAMS = {
    "browser": os.environ.get("CHROMIUM") or "chromium",
    "redis": "redis-server",
    "minio": "minio",
    "postgres": PG_CTL,
    "pgbouncer": PGBOUNCER,
}

for _name in [name for name in os.environ if _PRODUCT_VARIABLES.fullmatch(name)]:
    del os.environ[_name]

# As each server does; macOS allows only 256 files by default.
raise_file_limit()

settings.register_profile(
    "any machine",
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
    derandomize=_IN_CI,
)
settings.load_profile("any machine")
# For `.ci/run`; `./test.sh all` runs the default 100 examples.
settings.register_profile("quick", settings.get_profile("any machine"), max_examples=15)

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell that runs the tests in the background ignores Ctrl-C, and so would all they start.
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Hide the collected tests from the garbage collector, which needs a second for each pass."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Skip a test whose mark names a program that is missing."""
    for mark, program in _PROGRAMS.items():
        if item.get_closest_marker(mark) and not shutil.which(program):
            pytest.skip(f"needs {program}")


@pytest.fixture(autouse=True, scope="session")
def patient_clients() -> Iterator[None]:
    """Let clients wait longer for a connection: a busy machine may take some seconds."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ledgermq.remoting.client.CONNECT_TIMEOUT_MS", 30_000)
        yield


@pytest.fixture(autouse=True)
def patient_pops(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, a pop's time for reading would shorten the batches that tests expect."""
    if request.path.name != "test_cold_reads.py" and "integration" in request.path.parts:
        for module in ("pop.search", "pull.pulls"):
            monkeypatch.setattr(f"ledgermq.broker.requests.{module}.MAX_READ_MS", 60_000)


@pytest.fixture(autouse=True, scope="session")
def quick_examples() -> Iterator[None]:
    """In the quick profile, Hypothesis skips its search for constants: seconds for each worker."""
    with pytest.MonkeyPatch.context() as patch:
        if settings.get_current_profile_name() == "quick":
            patch.setattr(providers, "_get_local_constants", lambda: providers._local_constants)
        yield


@pytest.fixture(autouse=True)
def own_log_levels() -> Iterator[None]:
    """Undo the levels that a program's `main` sets: they decide what `caplog` gets later."""
    levels = {logger: logger.level for logger in map(logging.getLogger, ("", "ledgermq"))}
    yield
    for logger, level in levels.items():
        if logger.level != level:
            logger.setLevel(level)


def _forbid_skip(report: Any) -> Any:
    if _IN_CI and report.skipped and not hasattr(report, "wasxfail"):
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else report.longrepr
        report.outcome = "failed"
        report.longrepr = f"CI=true allows no skip, this one would have been: {reason}"
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Iterator[None]:
    """A test that skips itself fails."""
    return _forbid_skip((yield))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Iterator[None]:
    """So does a module."""
    return _forbid_skip((yield))
