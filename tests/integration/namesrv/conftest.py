"""The fixtures of the unit tests."""

from tests.unit.namesrv.conftest import app, asker, clock, config

__all__ = ["app", "asker", "clock", "config"]
