"""Clients in a network namespace that reaches only the relay, with and without users and TLS.

Brokers and the name server listen on the loopback address of another namespace.
"""

import os
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import pytest

from ledgermq import sync
from ledgermq.local.machine.ports import has_listener
from tests.interop.group_address.conftest import available
from tests.interop.java_client import REBALANCE, JavaClient
from tests.interop.old_clients import CppClient, GoClient
from tests.interop.test_java_tls import java_keys
from tests.interop.test_secured_clients import CONF, RULES, TOPICS, outcome, run_java, run_old
from tests.support import wait_until
from tests.support.certificates import Authority
from tests.support.cluster import Cluster
from tests.support.hosts import Hosts
from tests.support.users import ROOT, SHOP, USER_KEYS

pytestmark = [pytest.mark.interop, pytest.mark.timeout(300)]

PORT = 8080


class Site(NamedTuple):
    """`variables` are the TLS settings and the Super user's keys, for ledgermq's own clients."""

    hosts: Hosts
    cluster: Cluster
    address: str
    authority: Authority | None
    variables: dict[str, str]


@pytest.fixture(scope="module", params=["open", "secured"])
def site(request, tmp_path_factory):
    folder, authority, variables = tmp_path_factory.mktemp("site"), None, {}
    with Hosts("servers", "clients") as hosts, ExitStack() as cleanup:
        host = hosts.addresses["servers"]
        if request.param == "secured":  # permissive, because Go and C++ have no TLS
            authority, file = Authority(folder), folder / "tls.properties"
            keys = authority.keys("permissive", hosts=("127.0.0.1", host)) | {"tls.enable": "true"}
            file.write_text("".join(f"{key}={value}\n" for key, value in keys.items()))
            variables["LEDGERMQ_TLS_FILE"] = str(file)
        with hosts.inside("servers"), patch.dict(os.environ, variables):
            conf = CONF | (USER_KEYS if authority else {})
            cluster = cleanup.enter_context(Cluster(folder / "cluster", extra_conf=conf))
            cluster.add_proxy(bindAddress="0.0.0.0", enableRemotingRelay="true")
            wait_until(lambda: has_listener(host, PORT))
        variables |= {
            "LEDGERMQ_ACCESS_KEY": ROOT.access_key,
            "LEDGERMQ_SECRET_KEY": ROOT.secret_key,
        }
        site = Site(hosts, cluster, f"{host}:{PORT}", authority, variables)
        with as_operator(site), sync.Admin(site.address) as admin:
            assert not has_listener(host, cluster.nodes[0].port)
            if authority:
                admin.create_user(SHOP.access_key, SHOP.secret_key)
                admin.set_rules(SHOP.access_key, RULES)
        yield site


@contextmanager
def as_operator(site):
    with site.hosts.inside("clients"), patch.dict(os.environ, site.variables):
        yield


@pytest.mark.parametrize(
    ("kind", "version"),
    [(JavaClient, "4.9.5"), (JavaClient, "5.3.3"), (GoClient, "2.1.2"), (CppClient, "0.4.4")],
)
def test_official_client(site, tmp_path, kind, version):
    client = available(partial(kind, version), site.address, tmp_path)
    if site.authority:
        client.keys = SHOP
        tls = java_keys(site.authority)
        client.properties = [*REBALANCE, *(f"-D{key}={value}" for key, value in tls.items())]
    client._argv(())  # fetches its libraries, which is impossible in the namespace
    name = f"shop{kind.__name__}{version.replace('.', '')}"
    with as_operator(site), sync.Admin(site.address) as admin:
        for topic in (f"%RETRY%{name}retry", *(name + suffix for suffix in TOPICS)):
            admin.create_topic(topic, queues=1 if "%" in topic else 4)
    with site.hosts.inside("clients"):
        found = outcome((run_java if kind is JavaClient else run_old)(client, name))
    assert [key for key in found if key[1] in {"error", "failed"}] == []
    assert [n for key, n in found.items() if key[:2] == ("consume", "received")] == [1] * 16
    assert found["retry", "received", "refused-0"] == 2, found
    if kind is JavaClient:
        assert {("pull", "viewed"), ("committed", "received")} <= {key[:2] for key in found}


def test_python_client_and_mqadmin(site):
    def mqadmin(line):
        words = [Path(sys.executable).with_name("mqadmin"), *line.split(), "-n", site.address]
        done = subprocess.run(words, capture_output=True, text=True, timeout=60, check=False)
        return done.stdout + done.stderr

    with as_operator(site), sync.Producer("python", site.address) as producer:
        assert "success" in mqadmin("updateTopic -c RaftCluster -t Python")
        sent = producer.send("Python", "the body")
        with sync.Consumer("pulls", "Python", site.address, start="earliest") as consumer:
            assert next(iter(consumer)).body == b"the body"
        with sync.SimpleConsumer("pops", "Python", site.address, start="earliest") as consumer:
            [message] = consumer.receive(timeout=30)
            consumer.ack(message)
        assert sent.msg_id in mqadmin(f"queryMsgById -i {sent.offset_msg_id}")
        listed = mqadmin("clusterList")
        assert all(node.address in listed for node in site.cluster.nodes), listed
        assert "dLegerRole" in mqadmin(f"brokerStatus -b {site.cluster.nodes[2].address}")
        assert "No problem found" in mqadmin("doctor -g pops")
