"""The log file of a server omits repeated errors."""

import logging
import os
from pathlib import Path

import pytest

from ledgermq.process import log_file


def test_writes_repeated_errors_once_a_minute(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s = 1000.0
    monkeypatch.setattr("time.monotonic", lambda: now_s)
    handler = log_file.LogFile(tmp_path / "test.log")

    def write(level: int, text: str, *args: str) -> None:
        handler.handle(logging.LogRecord("test", level, "", 0, text, args, None))

    for _ in range(130):
        write(logging.ERROR, "no room: %s", "/a")
        write(logging.ERROR, "no room: %s", "/b")
        now_s += 1
    for _ in range(3):
        write(logging.INFO, "started")
    handler.close()
    lines = (tmp_path / "test.log").read_text().splitlines()
    assert lines == ["no room: /a", "no room: /b"] * 3 + ["started"] * 3


def test_a_container_logs_to_a_pipe(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_file, "_MAX_BYTES", 10)
    reader, writer = os.pipe()
    (tmp_path / "test.log").symlink_to(f"/dev/fd/{writer}")
    handler = log_file.LogFile(tmp_path / "test.log")
    for text in ("the first line", "the second line"):
        handler.handle(logging.LogRecord("test", logging.INFO, "", 0, text, (), None))
    handler.close()
    os.close(writer)
    with os.fdopen(reader) as pipe:
        assert pipe.read() == "the first line\nthe second line\n"


def test_a_log_that_was_moved_away_is_made_again(tmp_path: Path) -> None:
    """Logrotate does so, and another process that logs to the same file."""
    path = tmp_path / "test.log"
    handler = log_file.LogFile(path)
    for text in ("old", "new"):
        handler.handle(logging.LogRecord("test", logging.INFO, "", 0, text, (), None))
        path.replace(tmp_path / text)
    handler.close()
    assert [(tmp_path / text).read_text() for text in ("old", "new")] == ["old\n", "new\n"]
