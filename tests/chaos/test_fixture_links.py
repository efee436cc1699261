"""The faults and links of `testing.cluster(toxiproxy=True)`, and the load that checks them."""

import os
import shutil
import sys
import time

import pytest
from toxiproxy import Toxiproxy
from toxiproxy.api import APIConsumer
from toxiproxy.proxy import Proxy

from ledgermq import ClientError, Producer, sync, testing
from ledgermq.local.cluster import settings
from ledgermq.local.cluster.temporary import temporary_cluster
from ledgermq.tooling.load import Load, Shape
from tests.support import wait_until
from tests.support.ports import reserve_port
from tests.support.toxiproxy import running_toxiproxy

pytestmark = pytest.mark.slow


def toxics(cluster, name: str) -> list[tuple[str, int]]:
    found = cluster.links[name].toxics().values()
    return sorted({(toxic.type, toxic.attributes.get("latency", 0)) for toxic in found})


def test_each_fault_ends_alone_and_heal_keeps_the_users_toxics(ledgermq_chaos_cluster) -> None:
    cluster = ledgermq_chaos_cluster
    first, second = cluster.partition("n0"), cluster.partition("n1")
    first.end()
    assert (toxics(cluster, "n0-n1"), toxics(cluster, "n2-n0")) == ([("timeout", 0)], [])
    second.end()
    with cluster.latency("n0", ms=30):
        with cluster.latency("n1", "n0", ms=50):
            assert (toxics(cluster, "n0-n1"), toxics(cluster, "n0-n2")) == (
                [("latency", 50)],
                [("latency", 30)],
            )
        assert toxics(cluster, "n0-n1") == [("latency", 30)]
        cluster.links["n0-n1"].add_toxic(type="latency", attributes={"latency": 7})
        with cluster.latency("n0", ms=40), cluster.partition("n0", "n1"), cluster.pause("n2"):
            assert toxics(cluster, "n1-n0") == [("latency", 40)]
            cluster.heal()
        assert [toxics(cluster, name) for name in ("n0-n1", "n1-n2")] == [[("latency", 7)], []]
    with sync.Producer("shop") as producer:
        producer.send("Orders", "healed")


def test_a_toxic_without_a_stream_slows_the_brokers(ledgermq_chaos_cluster) -> None:
    cluster = ledgermq_chaos_cluster
    with sync.Producer("shop") as producer:
        producer.send("Orders", "before")
        leader = cluster.leader()
        for other in set(cluster.nodes) - {leader}:
            link = cluster.links[f"{leader}-{other}"]
            link.add_toxic(type="latency", attributes={"latency": 200})
        begun_s = time.monotonic()
        producer.send("Orders", "slow")
        assert time.monotonic() - begun_s >= 0.2


async def test_faults_with_await(ledgermq_chaos_cluster) -> None:
    cluster = ledgermq_chaos_cluster
    async with Producer("shop", timeout=2) as producer:
        await producer.send("Orders", "before")
        paused = await cluster.pause("leader")
        assert await cluster.leader() not in paused.nodes
        await cluster.partition("follower")
        with pytest.raises(ClientError):
            await producer.send("Orders", "without a majority")
        await cluster.heal()
        await producer.send("Orders", "after", timeout=20)


def test_two_clusters_and_a_users_server(with_toxiproxy, tmp_path, monkeypatch) -> None:
    for name in ("host", "port"):
        monkeypatch.setattr(APIConsumer, name, getattr(APIConsumer, name))
    with (
        running_toxiproxy(tmp_path) as api,
        testing.cluster(toxiproxy=True) as one,
        testing.cluster(toxiproxy=True) as other,
    ):
        own = Toxiproxy()
        own.update_api_consumer("127.0.0.1", api.port)
        mine = own.create(
            upstream="127.0.0.1:1", name="n0-n1", listen=f"127.0.0.1:{reserve_port()}"
        )
        assert isinstance(one.links["n0-n1"], Proxy)
        one.links["n0-n1"].add_toxic(type="latency", attributes={"latency": 1})
        other.links["n0-n1"].add_toxic(type="latency", attributes={"latency": 2})
        mine.add_toxic(type="latency", attributes={"latency": 3})
        assert (toxics(one, "n0-n1"), toxics(other, "n0-n1")) == (
            [("latency", 1)],
            [("latency", 2)],
        )
        assert [t.attributes["latency"] for t in mine.toxics().values()] == [3]


def test_without_the_second_address_only_the_clients_links_raise(with_toxiproxy, monkeypatch):
    monkeypatch.setattr(settings, "port_trouble", lambda *_: "Cannot assign requested address")
    with testing.cluster(toxiproxy=True) as cluster:
        assert cluster.nameserver.startswith("127.0.0.1:")
        with pytest.raises(testing.TrialError, match=r"127\.0\.0\.2.*sudo"):
            cluster.links["clients-n0"]
        # A loop over the clients' links must not pass for want of them.
        with pytest.raises(testing.TrialError, match=r"127\.0\.0\.2.*sudo"):
            [cluster.links[name] for name in cluster.links]
        with cluster.partition("leader") as cut:
            assert cluster.leader() not in cut.nodes
            assert toxics(cluster, "n0-n1") + toxics(cluster, "n1-n2")


def test_a_missing_toxiproxy_is_an_error(ledgermq_cluster, tmp_path, monkeypatch) -> None:
    for call in (
        lambda: ledgermq_cluster.partition("n0"),
        lambda: ledgermq_cluster.links["n0-n1"],
        lambda: list(ledgermq_cluster.links),
    ):
        with pytest.raises(testing.TrialError, match="Use the fixture ledgermq_chaos_cluster"):
            call()
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("LEDGERMQ_TOXIPROXY_FOLDER", raising=False)
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    with pytest.raises(testing.TrialError, match="Install it: "), testing.cluster(toxiproxy=True):
        pass


def test_the_load_counts_a_loss_only_when_the_group_works() -> None:
    with temporary_cluster() as cluster, Load(cluster.settings.name_server, Shape("Mine")) as load:
        wait_until(lambda: load.counts.acknowledged >= 40, 20, "the first sends")
        cluster.kill(cluster.brokers)
        time.sleep(0.2)
        before = load.check(1.0)
        assert (before.lost, before.awaited) == (0, before.acknowledged)
        for node in cluster.brokers:
            shutil.rmtree(node.store)
        cluster.start()
        with sync.Admin(cluster.settings.name_server) as admin:
            admin.create_topic("Mine", queues=4)
        assert load.check(30).lost == before.acknowledged


def test_a_fault_beside_a_paused_node_with_full_buffers_returns(ledgermq_chaos_cluster) -> None:
    cluster = ledgermq_chaos_cluster
    with sync.Producer("shop", timeout=30) as producer:
        leader = cluster.leader()
        cluster.pause("follower")
        for _ in range(12):
            producer.send("Orders", os.urandom(1_000_000))
        begun = time.monotonic()
        with cluster.latency(leader, ms=20):
            producer.send("Orders", "delayed")
        assert time.monotonic() - begun < 15
