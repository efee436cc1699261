"""Builds and caches the load generator and a NATS server.

The load generator is built again after a change of its sources, the server for a new version.
"""

import os
from pathlib import Path

from tests.support import go

LOAD = Path(__file__).parent / "load"
NATS_MODULE = "github.com/nats-io/nats-server/v2"
NATS_VERSION = "v2.15.4"
ROCKETMQ_VERSION = os.environ.get("BENCH_ROCKETMQ", "5.5.1")


def build_load() -> Path:
    """Build the load generator (`bench/load`) if its sources have changed.

    Returns:
        Path of the program.

    Raises:
        GoMissingError: no Go, or it does not compile; the text has the compiler's output.
    """
    return go.build(LOAD, "load")


def build_nats(version: str = NATS_VERSION) -> Path:
    """Build the NATS server; see `go.install`."""
    return go.install(NATS_MODULE, version, "nats-server")
