"""`GET /metrics` of a broker and a name server; the shipped Grafana dashboard and alerts use it."""

import asyncio
import json
import re
import shutil
import subprocess
import time
from pathlib import Path

import aiohttp
import pytest
from msgspec.structs import asdict
from prometheus_client.parser import text_string_to_metric_families

from ledgermq.broker.app import BrokerApp
from ledgermq.broker.retention.losses import record_loss
from ledgermq.client.consumer.push_consumer import Consumer
from ledgermq.client.outbox import metric as outbox_metric
from ledgermq.client.producer.producer import Producer
from ledgermq.dledger.host import Host
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.headers.send import SendMessageRequest, SendMessageRequestV2
from tests.support import free_ports, until
from tests.support.brokers import ALONE, HOST, Brokers, broker_config
from tests.support.disks import FaultyDisk
from tests.support.ports import reserve_port
from tests.support.requests import send_request, topic_request
from tests.support.standalone import standalone_config

ROOT = Path(__file__).resolve().parents[4]


async def scrape(port: int) -> dict[str, list[tuple[dict[str, str], float]]]:
    async with (
        aiohttp.ClientSession() as session,
        session.get(f"http://127.0.0.1:{port}/metrics") as answer,
    ):
        assert answer.status == 200
        text = await answer.text()
    found: dict[str, list[tuple[dict[str, str], float]]] = {}
    for family in text_string_to_metric_families(text):
        name = f"{family.name}_total" if family.type == "counter" else family.name
        found.setdefault(name, [])
        for sample in family.samples:
            found.setdefault(sample.name, []).append((sample.labels, sample.value))
    return found


def used_names() -> set[str]:
    """The metrics that the shipped files ask for."""
    board = json.loads((ROOT / "deploy/grafana.json").read_text())
    asked = [target["expr"] for panel in board["panels"] for target in panel["targets"]]
    asked += re.findall(r"expr: (.*)", (ROOT / "deploy/prometheus/alerts.yml").read_text())
    return set(re.findall(r"(?:rocketmq|ledgermq|process)_\w+", " ".join(asked)))


async def test_figures_of_messages_consumers_and_the_group(tmp_path: Path) -> None:
    port, name_server_port = free_ports(2)
    how = {"metrics_exporter_type": "PROM", "metrics_prom_exporter_port": port}
    how |= {"tiered_store_file_path": tmp_path / "archive"}
    (tmp_path / "archive").mkdir()
    async with Brokers(tmp_path, name_servers=1, **how) as group:
        await group.leader()
        [server] = group.name_servers
        await server._metrics.start("127.0.0.1", name_server_port)
        name_server = f"127.0.0.1:{server.port}"
        await group.create_topic("Orders")
        async with Producer("shop", name_server) as producer:
            await producer.send_many("Orders", ["1", "2", "3"])
            async with Consumer("stock", "Orders", name_server, start="earliest") as consumer:
                async for message in consumer:
                    assert message.topic == "Orders"
                    break
                found = await scrape(port)
                [(labels, delivered)] = found["rocketmq_messages_out_total"]
                assert labels["consumer_group"] == "stock"
                assert delivered > 0
                [(labels, connections)] = found["rocketmq_consumer_connections"]
                assert (labels["language"], labels["version"]) == ("python", "v4_9_8")
                assert connections == 1
                assert found["rocketmq_send_to_dlq_messages_total"][0][1] == 0

        async def lag() -> dict[str, float]:
            samples = (await scrape(port))["rocketmq_consumer_lag_messages"]
            return {s["consumer_group"]: value for s, value in samples if s["topic"] == "Orders"}

        await until(lag, what="the committed offsets of the group")
        await until(lambda: group.apps["n0"].metadata.archive, what="the archive's start")
        found = await scrape(port)
        stored = {s["topic"]: value for s, value in found["rocketmq_messages_in_total"]}
        assert stored["Orders"] == 3
        sizes = {s["topic"]: value for s, value in found["rocketmq_throughput_in_total"]}
        [(labels, delivered)] = found["rocketmq_throughput_out_total"]
        assert (labels["topic"], delivered) == ("Orders", sizes["Orders"])
        for name, unit in (("size", "bytes"), ("message_reserve_time", "milliseconds")):
            assert found[f"rocketmq_storage_{name}_{unit}"]
            assert found[f"rocketmq_storage_{name}"], "older boards ask for it"
        common = {"cluster": "RaftCluster", "node_type": "broker", "node_id": "RaftNode00"}
        assert found["ledgermq_raft_is_leader"] == [({**common, "node": "n0"}, 1)]
        requests = {s["operation"]: n for s, n in found["ledgermq_archive_requests_total"]}
        assert (requests["put"] > 0, requests["delete"]) == (True, 0)
        assert found["ledgermq_archive_failing"] == found["ledgermq_archive_gaps"] == [(common, 0)]
        record_loss((await group.leader()).node, "stock", "Orders", 1)
        await group.send("Orders")  # it is committed after the loss
        known = {*found, *await scrape(port), *await scrape(name_server_port)}
        # These need TLS, or a filling disk: see retention/test_holders.py.
        absent = {"ledgermq_certificate_expiring", "ledgermq_consumer_held_bytes"}
        absent |= {"ledgermq_topic_held_bytes", outbox_metric.NAME}
        assert used_names() - known == absent


@pytest.mark.thorough
@pytest.mark.skipif(not shutil.which("promtool"), reason="needs Prometheus's promtool")
async def test_alert_for_a_leader_that_is_not_scraped(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3, name_servers=1) as group:
        leader = await group.leader()
        await group.create_topic("Orders")
        servers = {**group.apps, "namesrv": group.name_servers[0]}
        ports = dict(zip(servers, free_ports(len(servers)), strict=True))
        for name, server in servers.items():
            await server._metrics.start("127.0.0.1", ports[name])

        async def has_leader() -> bool:
            found = await scrape(ports["namesrv"])
            return any(value for _, value in found.get("ledgermq_namesrv_leaders", ()))

        await until(has_leader, what="the leader's registration")
        scraped = {name: await scrape(port) for name, port in ports.items()}

    def case(missing: str, *, fires: bool) -> dict[str, object]:
        series = [
            (metric, ",".join(f'{k}="{v}"' for k, v in (labels | {"instance": name}).items()), n)
            for name in scraped.keys() - {missing}
            for metric in ("ledgermq_namesrv_leaders", "ledgermq_broker_ready")
            for labels, n in scraped[name].get(metric, ())
        ]
        alerts = 'ALERTS{alertname="LedgermqLeaderNotScraped", alertstate="firing"}'
        samples = [{"labels": '{broker_name="RaftNode00"}', "value": 1}] * fires
        check = {"expr": f"sum by (broker_name) ({alerts})", "eval_time": "6m"}
        return {
            "interval": "1m",
            "input_series": [{"series": f"{m}{{{x}}}", "values": f"{n}+0x6"} for m, x, n in series],
            "promql_expr_test": [check | {"exp_samples": samples}],
        }

    cases = [case(name, fires=server is leader) for name, server in servers.items()]
    rules, path = ROOT / "deploy/prometheus/alerts.yml", tmp_path / "alert.yml"
    path.write_text(json.dumps({"rule_files": [str(rules)], "tests": cases}))
    await asyncio.to_thread(subprocess.run, ["promtool", "test", "rules", path], check=True)


SEND = "rocketmq_rpc_latency_milliseconds"
COMMIT, FSYNC = "ledgermq_commit_latency_seconds", "ledgermq_fsync_latency_seconds"
FSYNC_S = 0.12


class SlowDisk(FaultyDisk):
    is_slow = False

    def fdatasync(self, fd: int) -> None:
        time.sleep(FSYNC_S if self.is_slow else 0)


def compact_send(topic: str):
    header = SendMessageRequestV2(**asdict(SendMessageRequest.of(send_request(topic))))
    return request(RequestCode.SEND_MESSAGE_V2, header.to_ext(), b"x")


@pytest.mark.parametrize("in_group", [True, False], ids=["broker group", "master"])
@pytest.mark.parametrize("send", [compact_send, send_request], ids=["fast path", "handler"])
async def test_a_slow_fsync_shows_in_all_histograms(tmp_path, in_group, send) -> None:
    [port] = free_ports(1)
    how = {
        "metrics_exporter_type": "PROM",
        "metrics_prom_exporter_port": port,
        "flush_disk_type": "SYNC_FLUSH",
    }
    disk = SlowDisk()
    if in_group:
        config = broker_config(tmp_path, {"n0": (HOST, reserve_port())}, "n0", **ALONE, **how)
    else:
        config = standalone_config(tmp_path, listen_port=reserve_port(-2, 1), **how)
    app, client = BrokerApp(config, host=Host(disk=disk)), RemotingClient()

    async def ask(command) -> None:
        reply = await client.request(f"{HOST}:{config.listen_port}", command, 60_000)
        assert reply.code == 0, reply.remark

    await app.start()
    try:
        await until(lambda: app.node.ready)
        # A fast fsync that is still running ends before that of this request.
        disk.is_slow = True
        await ask(topic_request("T", 1))
        before = await scrape(port)
        # One by one: an fsync may cover the next write too, whose own fsync then takes no time.
        for _ in range(2):
            await ask(send("T"))
        after = await scrape(port)
    finally:
        disk.is_slow = False
        await client.close()
        await app.stop()

    def growth(name: str, le: str | None = None) -> float:
        old, new = ({s.get("le"): value for s, value in m[name]}[le] for m in (before, after))
        return new - old

    assert growth(f"{SEND}_count") == 2
    for name, per_s in ((SEND, 1000), (COMMIT, 1), (FSYNC, 1)):
        count = growth(f"{name}_count")
        assert count == growth(f"{name}_bucket", "+Inf") >= 1
        assert growth(f"{name}_bucket", str(0.1 * per_s)) == 0
        assert growth(f"{name}_sum") >= count * (FSYNC_S - 0.001) * per_s


async def test_other_requests_are_refused(tmp_path: Path) -> None:
    [port] = free_ports(1)
    how = {"metrics_exporter_type": "PROM", "metrics_prom_exporter_port": port}
    async with Brokers(tmp_path, **how), aiohttp.ClientSession() as session:
        for method, path, status in (("GET", "/", 404), ("POST", "/metrics", 405)):
            async with session.request(method, f"http://127.0.0.1:{port}{path}") as answer:
                assert answer.status == status


async def test_figures_are_served_at_the_configured_address_only(tmp_path: Path) -> None:
    [port] = free_ports(1)
    how = {"metrics_exporter_type": "PROM", "metrics_prom_exporter_port": port}
    async with Brokers(tmp_path, metrics_prom_exporter_host="127.0.0.2", **how):
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection("127.0.0.1", port)
        _, writer = await asyncio.open_connection("127.0.0.2", port)
        writer.close()


async def test_a_taken_port_does_not_stop_the_broker(tmp_path: Path, caplog) -> None:
    [port] = free_ports(1)
    how = {"metrics_exporter_type": "PROM", "metrics_prom_exporter_port": port}
    async with Brokers(tmp_path / "a", **how), Brokers(tmp_path / "b", **how) as second:
        await second.leader()
        assert f"no /metrics: cannot listen on port {port}" in caplog.text


async def test_a_deleted_group_has_no_lag_until_it_commits_again(tmp_path: Path) -> None:
    async def lags() -> list[float]:
        samples = (await scrape(port))["rocketmq_consumer_lag_messages"]
        return [value for labels, value in samples if labels["consumer_group"] == "G"]

    [port] = free_ports(1)
    how = {"metrics_exporter_type": "PROM", "metrics_prom_exporter_port": port}
    place = {"consumerGroup": "G", "topic": "T", "queueId": "0", "commitOffset": "1"}
    async with Brokers(tmp_path, **how) as group:
        await group.create_topic("T")
        leader = await group.leader()
        for _ in range(3):
            await group.send("T")
        for _ in range(2):
            await group.ask(leader, request(RequestCode.UPDATE_CONSUMER_OFFSET, place))
            assert await lags() == [2]
            await group.ask(
                leader, request(RequestCode.DELETE_SUBSCRIPTIONGROUP, {"groupName": "G"})
            )
            assert (await lags(), leader.node.query_offset("G", "T", 0)) == ([], 1)
