"""Lets the async generators of killed processes end quietly."""

import sys

import pytest

from .world import Killed


@pytest.fixture(autouse=True)
def _quiet_ends(monkeypatch):
    """`drop_tasks` cannot close them, so their `finally` blocks run when they are collected."""
    report = sys.unraisablehook
    monkeypatch.setattr(
        sys, "unraisablehook", lambda raised: isinstance(raised.exc_value, Killed) or report(raised)
    )
