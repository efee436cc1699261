"""`ledgermq start` beside running nodes, without a process."""

from pathlib import Path

import pytest

from ledgermq.local import cli
from ledgermq.local.cluster import cluster
from ledgermq.local.cluster import Cluster
from ledgermq.local.machine.servers import Server


@pytest.mark.parametrize("stays_missing", [False, True])
def test_shows_the_cluster_once_the_restarted_node_is_connected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, stays_missing: bool
) -> None:
    reports, shown = ["RaftNode00 has lost the connection to n1"] * 3, []

    def missing_copies(_server: Server) -> str:
        return reports[0] if stays_missing else reports.pop() if reports else ""

    monkeypatch.setenv("STORE_ROOT", str(tmp_path))
    monkeypatch.setattr(Cluster, "pid", lambda _, node: None if node.name == "n1" else 1)
    monkeypatch.setattr(Cluster, "start", lambda _: None)
    monkeypatch.setattr(Server, "missing_copies", missing_copies)
    monkeypatch.setattr(cli, "_show_cluster", lambda _: shown.append(bool(reports)))
    if stays_missing:
        monkeypatch.setattr(cluster, "_LINKS_S", 0.05)
    cli._start("dledger")
    assert shown == [stays_missing]
