"""An upgrade and a rollback under classic, relayed, gRPC, ordered and transactional load."""

from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

from ledgermq import sync
from tests.interop.group_address.conftest import available, check_messages
from tests.interop.grpc_clients import grpc_client
from tests.interop.test_upgrade import launcher, lead  # noqa: F401
from tests.interop.traffic import CLIENTS, Traffic
from tests.support import wait_until
from tests.support.brokers import CLUSTER
from tests.support.cluster import HOST, Cluster, PythonLauncher, group_address
from tests.support.ports import reserve_port
from tests.support.releases import PEERS
from tests.support.steady_load import consuming, transacting

pytestmark = [pytest.mark.interop, pytest.mark.timeout(600)]

KEYS = 4


def check_order(bodies, acknowledged):
    by_key = defaultdict(list)
    for body in filter(acknowledged.__contains__, dict.fromkeys(bodies)):
        number = int(body.rpartition("-")[2])
        by_key[number % KEYS].append(number)
    assert [*by_key.values()] == [*map(sorted, by_key.values())]


@contextmanager
def checked_transactions(cluster):
    """Run transactions during the block, and one across it. Exactly the committed ones arrive."""
    cluster.mqadmin("updateTopic", "-c", CLUSTER, "-t", "Payments")
    where, outcomes, received = cluster.name_server, {}, set()
    with (
        sync.TransactionProducer("till", where, check=lambda m: outcomes.get(m.body)) as producer,
        sync.SimpleConsumer("books", "Payments", where, start="earliest") as books,
        consuming(books, received),
    ):
        with producer.begin("Payments", b"slow"), transacting(producer, outcomes):
            yield
        committed = {b"slow", *filter(outcomes.get, outcomes)}
        wait_until(lambda: received >= committed, 120, "all committed messages")
    assert received == committed
    assert len(committed) > 20


@pytest.mark.parametrize("launcher", PEERS, indirect=True)
def test_nothing_is_lost_or_reordered(tmp_path, launcher):  # noqa: F811
    def bodies(event):
        return [one["body"] for one in list(grpc.report.events) if one["event"] == event]

    def wait_for_all():
        count = len(bodies("acked"))
        traffic.wait_steady()
        grpc.until(lambda: len(bodies("acked")) > count + KEYS, 60, "gRPC sends")

    with ExitStack() as stack:
        enter, port, by_key = stack.enter_context, reserve_port(-2, 2), []
        cluster = enter(Cluster(tmp_path, launcher=launcher, extra_conf=group_address(tmp_path)))
        cluster.mqadmin("updateTopic", "-c", CLUSTER, "-t", "Fifo", "-a", "+message.type=FIFO")
        cluster.mqadmin("updateSubGroup", "-c", CLUSTER, "-g", "fifo", "-o", "true")
        proxy = cluster.add_proxy(enableRemotingRelay="true", remotingListenPort=str(port))
        traffic = enter(Traffic(cluster.name_server, tmp_path))
        java = partial(available, CLIENTS["java5"])
        traffic.clients = {"direct": java, "relayed": lambda _, home: java(f"{HOST}:{port}", home)}
        traffic.start(*(f"{how}-{kind}" for how in traffic.clients for kind in ("send", "orderly")))
        grpc = enter(grpc_client("python", proxy.address, tmp_path / "grpc"))
        grpc.run("consume,topic=Fifo,group=fifo")
        threads, where = enter(ThreadPoolExecutor(1)), cluster.name_server
        worker = enter(sync.SimpleConsumer("keys", "Fifo", where, start="earliest", ordered=True))
        threads.submit(worker.run, lambda message: by_key.append(message.body.decode()))
        traffic.settle()
        grpc.run(f"stream,topic=Fifo,groups={KEYS}")
        enter(checked_transactions(cluster))

        servers = [*cluster.name_servers, *cluster.nodes, proxy]
        for cluster.launcher, nodes in (PythonLauncher(), servers), (launcher, servers[::-1]):
            for node in nodes:
                cluster.restart(node)
                cluster.wait_ready(60)
                if node in cluster.nodes:
                    lead(cluster, node)
                wait_for_all()

        check_messages(traffic)
        acknowledged = set(bodies("acked"))
        grpc.until(lambda: acknowledged <= {*by_key} & {*bodies("handled")}, 120, "all messages")
        check_order(by_key[:], acknowledged)
        check_order(bodies("handled"), acknowledged)
