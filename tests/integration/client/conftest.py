"""The fixtures of the unit tests."""

from tests.unit.client.conftest import cluster, no_name_server_from_outside, pair, remote, trio

__all__ = ["cluster", "no_name_server_from_outside", "pair", "remote", "trio"]
