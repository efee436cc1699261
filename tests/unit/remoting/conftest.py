"""Tests of connections run on both event loops, and decide themselves when a turn is over."""

import asyncio
from contextlib import suppress

import pytest

from ledgermq.base import budget

LOOPS = {"asyncio": asyncio.new_event_loop}
with suppress(ImportError):  # some systems have no wheel
    import uvloop

    LOOPS["uvloop"] = uvloop.new_event_loop


def pytest_asyncio_loop_factories():
    return LOOPS


@pytest.fixture(autouse=True)
def endless_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let no busy machine put work off."""
    monkeypatch.setattr(budget, "_ITERATION_MS", 60_000)
