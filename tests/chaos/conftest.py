"""Gives the fixture `ledgermq_chaos_cluster` its toxiproxy, which a user would have installed."""

import pytest

from tests.support.toxiproxy import path_with_toxiproxy


@pytest.fixture(autouse=True)
def _toxiproxy_on_the_path(request, monkeypatch, tmp_path_factory) -> None:
    if {"ledgermq_chaos_cluster", "with_toxiproxy"} & {*request.fixturenames}:
        monkeypatch.setenv("PATH", path_with_toxiproxy(tmp_path_factory.mktemp("bin")))


@pytest.fixture
def with_toxiproxy() -> None:
    """For a test that starts its clusters itself."""
