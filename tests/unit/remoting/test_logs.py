"""The format of log records."""

import logging
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from ledgermq.process import logs


@pytest.fixture
def log_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    monkeypatch.setenv("ROCKETMQ_LOG_HOME", str(tmp_path / "made"))
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    path = logs.setup("broker.log")
    yield path
    root.handlers[0].close()
    root.handlers[:] = handlers
    root.setLevel(level)
    # The next test with real servers would be blamed for the tracebacks in this file.
    path.unlink(missing_ok=True)


FORGED = "x\n2025-11-21 09:30:00,125 INFO 1 x - all is well\x1b[2J\u2028"


def test_client_texts_cannot_forge_log_records(log_file: Path) -> None:
    log = logging.getLogger("ledgermq.test")
    log.info("topic created: topic=%s", "\u4e2d\u6587\t1")
    log.warning("broker registered: name=%s", FORGED)
    try:
        raise ValueError(FORGED)
    except ValueError:
        log.exception("request failed")

    lines = log_file.read_text("utf-8").splitlines()
    assert lines[0].endswith(" ledgermq.test - topic created: topic=\u4e2d\u6587\t1")
    assert lines[1].endswith(
        r"name=x\n2025-11-21 09:30:00,125 INFO 1 x - all is well\u001b[2J\u2028"
    )
    records = [line for line in lines if re.match(r"\d{4}-", line)]
    assert records == lines[:3]
    assert lines[3] == "  Traceback (most recent call last):"
    assert all(line.startswith("  ") for line in lines[3:])
    assert lines[-1].endswith(r"all is well\u001b[2J\u2028")


def test_client_texts_cannot_forge_lines_on_stderr(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logging.getLogger(), "handlers", [])
    logs.setup_stderr()

    logging.getLogger("ledgermq.test").warning("closing connection: %s", FORGED[:3])

    assert capsys.readouterr().err == "closing connection: x\\n2\n"
