"""Kafka from published jars: three nodes, each a broker and a controller (KRaft), on loopback."""

import os
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Self

from tests.interop import jvm
from tests.support.ports import reserve_port

from . import HOST, PeerError, Processes, listens
from .java import FIXED_COMPILER_THREADS

VERSION = "4.4.0"
START_TIMEOUT_S = 180.0
_CLUSTER_ID = "bGVkZ2VybXEtYmVuY2gtMQ"
# The heap and the tuning of Kafka's start script.
_JVM_FLAGS = [
    "-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:MaxInlineLevel=15",
    "-XX:InitiatingHeapOccupancyPercent=35", FIXED_COMPILER_THREADS,
]  # fmt: skip
_SETTINGS = {
    "process.roles": "broker,controller",
    "controller.listener.names": "CONTROLLER",
    "num.partitions": 8,
    "default.replication.factor": 3,
    "min.insync.replicas": 2,
    # The default of 50 partitions would make each fetch of a follower more expensive.
    "offsets.topic.num.partitions": 3,
    "group.initial.rebalance.delay.ms": 0,
    # The files of a deleted topic must not be removed during a later measurement.
    "log.segment.delete.delay.ms": 3_600_000,
}


def class_path() -> str:
    """Return the class path of a node; fetches the jars if they are missing.

    Raises:
        JavaMissingError: Maven could not fetch them.
    """
    server = jvm.jars("kafka_2.13", VERSION, "org.apache.kafka")
    logger = jvm.jars("slf4j-simple", "1.7.36", "org.slf4j")
    return os.pathsep.join(f"{folder}/*" for folder in (server, logger))


class KafkaGroup:
    """Three nodes that write only below `folder`.

    Attributes:
        servers: addresses for clients, joined by ",".
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._ports = [reserve_port() for _ in range(3)]
        self._controller_ports = [reserve_port() for _ in self._ports]
        self._processes = Processes("kafka")
        self.servers = ",".join(f"{HOST}:{port}" for port in self._ports)

    @property
    def processes(self) -> Mapping[str, int]:
        """Ids of the running processes by name."""
        return self._processes.running

    def __enter__(self) -> Self:
        confs = [self._create_store(node) for node in range(len(self._ports))]
        for conf in confs:
            argv = _java(_JVM_FLAGS, "kafka.Kafka", str(conf))
            self._processes.start(conf.stem, argv, conf.with_suffix(".log"), jvm.environment())
        self._processes.wait_until(lambda: all(map(listens, self._ports)), START_TIMEOUT_S)
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        self._processes.close(error)

    def _create_store(self, node: int) -> Path:
        """Write the configuration of a node and format its store; return the configuration."""
        voters = ",".join(f"{n}@{HOST}:{port}" for n, port in enumerate(self._controller_ports))
        clients, controller = self._ports[node], self._controller_ports[node]
        settings = _SETTINGS | {
            "node.id": node,
            "log.dirs": self._folder / f"n{node}",
            "controller.quorum.voters": voters,
            "listeners": f"PLAINTEXT://{HOST}:{clients},CONTROLLER://{HOST}:{controller}",
        }
        conf = self._folder / f"n{node}.properties"
        conf.write_text("".join(f"{key}={value}\n" for key, value in settings.items()), "utf-8")
        tool = ["kafka.tools.StorageTool", "format", "-t", _CLUSTER_ID, "-c", str(conf)]
        argv = _java(jvm.QUICK_FLAGS, *tool)
        done = subprocess.run(
            argv, check=False, capture_output=True, text=True, timeout=START_TIMEOUT_S
        )
        if done.returncode:
            raise PeerError(f"Kafka could not format its store:\n{done.stdout}{done.stderr}")
        return conf


def _java(flags: list[str], *program: str) -> list[str]:
    quiet = "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"
    return ["java", *flags, quiet, "-cp", class_path(), *program]
