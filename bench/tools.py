"""Builds and caches the load generator, a NATS server and the Python clients of Kafka.

The load generator is built again after a change of its sources, the others for a new version.
"""

import hashlib
import subprocess
import sys
from pathlib import Path

from tests.support import go

from .programs import LoadError

LOAD = Path(__file__).parent / "load"
KAFKA_CLIENTS = Path(__file__).with_name("requirements.txt")
NATS_MODULE = "github.com/nats-io/nats-server/v2"
NATS_VERSION = "v2.15.2"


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


def install_kafka_clients() -> Path:
    """Return a folder for PYTHONPATH with the Python clients of Kafka; installs them if needed.

    Raises:
        LoadError: pip failed; the text has its output.
    """

    def install(folder: Path) -> None:
        argv = [sys.executable, "-m", "pip", "install", "-r", str(KAFKA_CLIENTS), "-t", str(folder)]
        done = subprocess.run(argv, check=False, capture_output=True, text=True)
        if done.returncode:
            raise LoadError(f"pip could not install {KAFKA_CLIENTS}:\n{done.stderr}")

    digest = hashlib.sha256(sys.version.encode() + KAFKA_CLIENTS.read_bytes()).hexdigest()[:16]
    return go.built(f"kafka-clients-{digest}", "packages", install)
