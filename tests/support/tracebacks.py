"""A pytest plugin that fails a test in which a task dies, or ledgermq logs a traceback.

Servers catch and log what they do not expect, so such a fault would not fail a test by itself. A
test that provokes one names it: `@pytest.mark.traceback("regular expression")`.
"""

import asyncio
import logging
import os
import re
import traceback
import weakref
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, ClassVar

import pytest

PROCESS_MARKS = ("slow", "chaos", "interop")
# What real servers write. Clients write other files.
_SERVER_LOGS = re.compile(r"(broker|namesrv|proxy|dashboard|stdout)\.log|nohup\.out")
# A traceback with the line before it. It ends with the first line that is indented like its first.
_TRACEBACK = re.compile(
    r"(?:^.*\n)?^([ +|]*)(?:Exception Group )?Traceback \(most recent call last\):\n"
    r"(?:(?:\1 | +\|).*\n)*.*",
    re.MULTILINE,
)
_SHOWN = 5
_LOGS = pytest.StashKey["ServerLogs"]()

# The faults of this process that no test has been blamed for yet.
_found: list[str] = []


class _Collector(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        """Keep the errors of the event loop, and the records of ledgermq that have a traceback."""
        is_error = record.levelno >= logging.ERROR
        if record.name == "asyncio":
            is_fault = is_error
        elif record.name.startswith("ledgermq.client"):
            # Its warnings report the errors of the user's handlers.
            is_fault = is_error and bool(record.exc_info)
        else:
            is_fault = record.name.startswith("ledgermq") and bool(record.exc_info)
        if is_fault:
            _found.append(self.format(record))


_COLLECTOR = _Collector()


class _WatchedTask(asyncio.Task[Any]):
    """A task whose unread exception is reported in time.

    asyncio reports it only when the garbage collector finds the task, and never after `cancel`.
    """

    # The tasks that have failed, and whose done callbacks have run.
    failed: ClassVar[weakref.WeakSet[_WatchedTask]] = weakref.WeakSet()

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.add_done_callback(_WatchedTask._watch)

    def _watch(self) -> None:
        if self._log_traceback:
            self.get_loop().call_soon(self.failed.add, self)

    def cancel(self, msg: object = None) -> bool:
        if self in self.failed:
            self.report_death()
        return super().cancel(msg)

    def report_death(self) -> None:
        """Record the exception that has ended the task, unless somebody has read it."""
        if self._log_traceback:
            lines = traceback.format_exception(self.exception())
            _found.append(f"Nobody has read the exception of a task:\n{''.join(lines)}")


class ServerLogs:
    """The logs of real servers below a folder."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._read_bytes: dict[Path, int] = {}

    def new_tracebacks(self) -> list[str]:
        """Return the tracebacks that were written since the last call."""
        found = []
        for folder, _, names in os.walk(self._folder):
            for path in (Path(folder, name) for name in names if _SERVER_LOGS.fullmatch(name)):
                found += [f"{path}:\n{m[0]}" for m in _TRACEBACK.finditer(self._rest(path))]
        return found

    def _rest(self, path: Path) -> str:
        # A test may remove a log, or make it a pipe.
        content = path.read_bytes() if path.is_file() else b""
        known, self._read_bytes[path] = self._read_bytes.get(path, 0), len(content)
        return content[known if known <= len(content) else 0 :].decode(errors="replace")


def unexpected(tracebacks: Iterable[str], patterns: Iterable[str]) -> list[str]:
    """Return the tracebacks in which none of the regular expressions is found."""
    expected = [re.compile(pattern) for pattern in patterns]
    return [text for text in tracebacks if not any(p.search(text) for p in expected)]


@pytest.fixture(autouse=True, scope="session")
def _watch_for_tracebacks(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[None]:
    request.config.stash[_LOGS] = ServerLogs(tmp_path_factory.getbasetemp())
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(asyncio.tasks, "Task", _WatchedTask)
        yield


def pytest_runtest_setup() -> None:
    """Add the handler for each test, because a server's `main` replaces all handlers."""
    logging.getLogger().addHandler(_COLLECTOR)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Iterator[None]:
    """Judge after all fixtures have ended, also those of a module: servers fail when they stop."""
    try:
        yield
    finally:
        for task in list(_WatchedTask.failed):
            task.report_death()
        found, _found[:] = _found[:], []
        if _LOGS in item.config.stash and any(map(item.get_closest_marker, PROCESS_MARKS)):
            found += item.config.stash[_LOGS].new_tracebacks()
    patterns = (pattern for mark in item.iter_markers("traceback") for pattern in mark.args)
    if faults := unexpected(found, patterns):
        shown = "\n\n".join(faults[:_SHOWN])
        pytest.fail(f"{len(faults)} unexpected tracebacks:\n\n{shown}", pytrace=False)
