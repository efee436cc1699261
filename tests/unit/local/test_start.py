"""`ledgermq start` beside running nodes, without a process."""

import socket
from dataclasses import replace
from pathlib import Path

import pytest

from ledgermq.local.cluster import Cluster, cluster
from ledgermq.local.cluster.settings import Settings
from ledgermq.local.commands import start
from tests.support.cluster import reserve_port


@pytest.mark.parametrize("stays_missing", [False, True])
def test_shows_the_cluster_once_the_restarted_node_is_connected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, stays_missing: bool
) -> None:
    reports, shown, started = ["RaftNode00 has lost the connection to n1"] * 3, [], []

    def status(*_) -> dict[str, str]:
        return {"missingCopies": reports[0] if stays_missing else reports.pop() if reports else ""}

    monkeypatch.setattr(Cluster, "pid", lambda _, n: 1 if started or n.name != "n1" else None)
    monkeypatch.setattr(Cluster, "start", lambda _: started.extend([True]))
    monkeypatch.setattr(Cluster, "status", status)
    monkeypatch.setattr(Cluster, "broker_ids", lambda _: {})
    monkeypatch.setattr(start.mqadmin, "main", lambda *_, **__: shown.append(bool(reports)))
    if stays_missing:
        monkeypatch.setattr(cluster, "_LINKS_S", 0.05)
    start._start(Settings(tmp_path), is_proxied=False)
    assert shown == [stays_missing]


@pytest.mark.parametrize("user", ["nobody", "another program", "a broker"])
def test_the_port_for_consoles_is_opened_only_if_it_is_free(tmp_path: Path, user: str) -> None:
    port = reserve_port()
    settings = Settings(tmp_path, namesrv_port=port - 8)
    local = Cluster(replace(settings, broker_port=port + 2) if user == "a broker" else settings)
    [node] = local.name_servers
    node.conf.parent.mkdir()
    with socket.create_server(("127.0.0.1", port if user == "another program" else 0)):
        local._write_conf(node)
    assert f"toolsListenPort={port if user == 'nobody' else 0}\n" in node.conf.read_text()


def test_a_kubernetes_service_named_proxy_does_not_insist_on_the_port(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PROXY_PORT", "tcp://127.0.0.1:8081")
    with socket.create_server(("127.0.0.1", port := reserve_port())):
        assert "without mqproxy" in start._taken_proxy_port(Settings(tmp_path, proxy_port=port))
