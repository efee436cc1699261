"""All reports agree on a node that does not keep up, and on its recovery.

The shipped alert is among them if Prometheus's `promtool` is on the PATH.
"""

import json
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch
from urllib.request import ProxyHandler, build_opener

import pytest
from click.testing import CliRunner

from ledgermq import sync
from ledgermq.local.cli import cli
from ledgermq.tooling import processes
from tests.chaos.test_doctor import MachineLauncher, doctor, with_machine
from tests.support import wait_until
from tests.support.cluster import CLUSTER_NAME, GROUP, HOST, ROOT, Cluster, Node
from tests.support.output import read_line
from tests.support.ports import reserve_port
from tests.support.steady_load import repeating

pytestmark = pytest.mark.chaos

ALERT = "LedgermqMemberMissing"


class MonitoredCluster(Cluster):
    """A broker group whose nodes serve metrics."""

    def __init__(self, folder: Path) -> None:
        conf = {"flushDiskType": "SYNC_FLUSH", "metricsExporterType": "PROM"}
        super().__init__(folder, launcher=MachineLauncher(), extra_conf=conf)
        self.metrics_ports = {node: reserve_port() for node in self.nodes}

    def _broker_values(self, node: Node) -> dict[str, str]:
        port = str(self.metrics_ports[node])
        return super()._broker_values(node) | {"metricsPromExporterPort": port}

    def scrape(self) -> dict[str, str]:
        """Return the series of the metric with their values, from the nodes that respond."""
        text = "".join(get(f"http://{HOST}:{port}/metrics") for port in self.metrics_ports.values())
        return dict(re.findall(r"^(ledgermq_raft_member_present{.*}) (\d)", text, re.MULTILINE))


def get(url: str) -> str:
    try:
        with build_opener(ProxyHandler({})).open(url, timeout=2) as response:
            return str(response.read().decode())
    except OSError:
        return ""


@contextmanager
def dashboard(cluster: Cluster) -> Iterator[str]:
    """Run the dashboard; yield the URL of its page of broker groups."""
    command = [sys.executable, "-m", "ledgermq", "dashboard", "-p", "0", "-n", cluster.name_server]
    env = cluster.launcher.env(cluster.name_servers[0])
    with subprocess.Popen(
        command, cwd=cluster.folder, env=env, stdout=subprocess.PIPE, text=True
    ) as process:
        try:
            yield re.findall(r"http://[\w.:]+", read_line(process, "http://"))[0] + "/raft"
        finally:
            process.kill()


@contextmanager
def frozen(node: Node) -> Iterator[None]:
    node.send(signal.SIGSTOP)
    try:
        yield
    finally:
        node.send(signal.SIGCONT)


def is_ready(node: Node) -> bool:
    """Run `ledgermq ready` as in the node's own container."""
    with patch.object(processes, "pids_of", lambda kind: [node.pid] if kind == "broker" else []):
        return CliRunner().invoke(cli, ["ready"], catch_exceptions=False).exit_code == 0


def check_alert(folder: Path, series: dict[str, str], missing: list[str]) -> None:
    """Check that the alert fires for exactly these nodes, if the series keep their values."""
    labels = f'cluster="{CLUSTER_NAME}", node_id="{GROUP}"'
    firing = {
        "expr": f'sum by (peer) (ALERTS{{alertname="{ALERT}", alertstate="firing", {labels}}})',
        "eval_time": "2m",
        "exp_samples": [{"labels": f'{{peer="{name}"}}', "value": 1} for name in missing],
    }
    inputs = [{"series": name, "values": f"{value}+0x2"} for name, value in series.items()]
    case = {"interval": "1m", "input_series": inputs, "promql_expr_test": [firing]}
    rules, path = ROOT / "deploy/prometheus/alerts.yml", folder / "alert.yml"
    path.write_text(json.dumps({"rule_files": [str(rules)], "tests": [case]}))
    subprocess.run(["promtool", "test", "rules", str(path)], check=True, timeout=60)


def expect(cluster: MonitoredCluster, url: str, sick: Node | None, reason: str = "") -> None:
    """Wait until every report misses this node, and no other."""
    present = {node.name: node is not sick for node in cluster.nodes}
    missing = [sick.name] if sick else []
    series: dict[str, str] = {}

    def metric() -> dict[str, bool]:
        nonlocal series
        series = cluster.scrape()
        return {re.findall(r'peer="(\w+)"', key)[0]: value == "1" for key, value in series.items()}

    def doctor_agrees() -> bool:
        found = [finding["evidence"] for finding in doctor(cluster)]
        named = re.findall(rf"\b(n\d) at \S+ {reason}", " ".join(found))
        return named == missing if sick else not found

    def dashboard_agrees() -> bool:
        """A slow node is in touch, and its role has a mark."""
        page, is_slow = get(url), "fsync" in reason
        in_touch = 3 if is_slow else 3 - len(missing)
        return f"{in_touch} / 3" in page and (", slow" in page) == is_slow

    wait_until(lambda: metric() == present, 60, "the metric")
    if shutil.which("promtool"):
        check_alert(cluster.folder, series, missing)
    wait_until(doctor_agrees, 30, "doctor")
    wait_until(dashboard_agrees, 30, "the dashboard")
    wait_until(lambda: {n.name: is_ready(n) for n in cluster.nodes} == present, 30, "ready")


def test_reports_agree_on_a_sick_node_and_its_recovery(tmp_path: Path) -> None:
    def send() -> None:
        producer.send("Orders", b"load")
        time.sleep(0.05)

    with (
        MonitoredCluster(tmp_path) as cluster,
        dashboard(cluster) as url,
        sync.Producer("P", cluster.name_server, timeout=30) as producer,
        repeating(send),
    ):
        expect(cluster, url, None)
        node = wait_until(cluster.leader)
        # The node stays the leader with slow fsyncs, and is a follower after the freeze.
        for fault, reason in (
            (with_machine(node, sync_ms=1500), "its fsyncs take"),
            (frozen(node), "it has not responded"),
            (with_machine(node, sync_ms=1500), "its fsyncs take"),
        ):
            with fault:
                expect(cluster, url, node, reason)
            expect(cluster, url, None)
