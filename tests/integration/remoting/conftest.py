"""The fixtures of the unit tests."""

from tests.unit.remoting.conftest import endless_turns

__all__ = ["endless_turns"]
