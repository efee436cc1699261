"""Ends the leader again and again under the traffic of official clients with default settings.

Values by name, for each of `rows.OUTAGE_CLIENTS`: `java5-push_pause_s`, the median of its longest
pauses. For all clients together: `pause_s`, the largest of these medians; `go_failed`, the failed
sends of Go; `missing` and `out_of_order` messages.
"""

import random
import statistics
import tempfile
import time
from pathlib import Path
from typing import Any

from tests.interop import jvm
from tests.interop.java_client import JavaClient
from tests.interop.traffic import CLIENTS, Traffic

from .peers.ours import RemotingPeer
from .rows import OUTAGE_CLIENTS
from .shapes import Load

# Longest wait between the return of a node and the next fault. It varies, because the clients ask
# for routes and send heartbeats at fixed intervals.
_VARIED_S = 6.0


def fetch() -> None:
    """Download and build the clients."""
    with tempfile.TemporaryDirectory() as folder:
        for name in {label.partition("-")[0] for label in OUTAGE_CLIENTS}:
            client = CLIENTS[name]("", Path(folder, name))  # builds the client for Go
            if isinstance(client, JavaClient):
                jvm.driver_classes(client.version)


def measure(
    peer: RemotingPeer, folder: Path, load: Load
) -> tuple[dict[str, float], dict[str, dict[str, Any]]]:
    """Run `load.count` faults; return the values, and the figures of each client."""
    names = list(OUTAGE_CLIENTS)
    with Traffic(peer.name_server, folder, topic=load.name) as traffic:
        # One at a time: on a busy machine, clients that start together in a new JVM time out.
        for name in names:
            traffic.start(name)
            traffic.wait_steady(name)
        traffic.settle()
        pauses = [_fault(peer, traffic, load) for _ in range(load.count)]
        audits = traffic.audit()
    figures: dict[str, dict[str, Any]] = {
        name: {
            "pauses_s": [round(pause[name], 3) for pause in pauses],
            "failed": len(traffic.writers[name].errors) if name in traffic.writers else None,
            **audits[name]._asdict(),
        }
        for name in names
    }
    values = {f"{name}_pause_s": statistics.median(f["pauses_s"]) for name, f in figures.items()}
    return values | {
        "pause_s": max(values.values()),
        "go_failed": figures["go-send"]["failed"],
        "missing": sum(audit.missing for audit in audits.values()),
        "out_of_order": sum(audit.out_of_order for audit in audits.values()),
    }, figures


def _fault(peer: RemotingPeer, traffic: Traffic, load: Load) -> dict[str, float]:
    """End the leader and start it again once all clients have recovered; return their pauses."""
    time.sleep(random.uniform(0, _VARIED_S))
    leader, start_s = peer.leader(), time.monotonic()
    (peer.terminate if load.graceful else peer.kill9)(leader)
    traffic.wait_steady()
    peer.restart(leader)
    traffic.wait_steady()
    return traffic.pauses_s(start_s)
