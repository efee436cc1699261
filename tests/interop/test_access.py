"""Official clients and the Java `mqadmin` with keys, at a group and name server with accounts.

`test_java_failover.py` has the Java clients, while the leader is killed.
"""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from ledgermq.remoting.acl.credentials import Credentials
from tests.interop import jvm
from tests.interop.conftest import unavailable
from tests.interop.grpc_clients import grpc_client
from tests.interop.java_client import mqadmin
from tests.interop.old_clients import ClientMissingError, CppClient, GoClient
from tests.support import go, wait_until
from tests.support.access import ADMIN, APP, write_rules
from tests.support.certificates import Authority
from tests.support.cluster import Cluster, Node, ask
from tests.support.requests import topic_request

pytestmark = pytest.mark.interop


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    folder = tmp_path_factory.mktemp("guarded")
    write_rules(folder / "conf")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ROCKETMQ_HOME", str(folder))
        patch.setenv("LEDGERMQ_ACCESS_KEY", ADMIN.access_key)
        patch.setenv("LEDGERMQ_SECRET_KEY", ADMIN.secret_key)
        with Cluster(folder, extra_conf={"aclEnable": "true"}) as cluster:
            leader = cluster.leader()
            assert leader is not None
            for topic in ("Orders", "Bills"):
                ask(leader.address, topic_request(topic, queues=4))
                wait_until(partial(cluster.route, topic), 10, "a route")
            yield cluster


@pytest.mark.parametrize(("kind", "version"), [(GoClient, "2.1.2"), (CppClient, "0.4.4")])
def test_go_and_cpp_clients_sign(
    guarded: Cluster, tmp_path: Path, kind: type[GoClient | CppClient], version: str
) -> None:
    try:
        client = kind(version, guarded.name_server, tmp_path)
    except (go.GoMissingError, ClientMissingError) as e:
        unavailable(str(e))
    client.keys = APP
    body = kind.__name__
    steps = [f"{way},as={body}{way},topic=Orders,count=3" for way in ("produce", "async", "batch")]
    report = client.run(*steps, "consume,topic=Orders,group=orders,count=9")
    assert len(report.bodies("received", "consume")) == 9


@pytest.fixture(scope="module")
def encrypted(guarded: Cluster) -> tuple[Node, dict[str, str]]:
    """Return a proxy, and variables with which clients trust its certificate."""
    authority = Authority(guarded.folder)
    keys = authority.keys("enforcing", "proxy") | {"tls.enable": "false"}  # not to brokers
    proxy = guarded.add_proxy(aclEnable="true", **keys)
    names = ("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", "NODE_EXTRA_CA_CERTS")
    return proxy, dict.fromkeys(names, str(authority.path))


@pytest.mark.parametrize("language", ["python", "node", "java"])
def test_grpc_clients_have_the_rights_of_their_account(
    encrypted: tuple[Node, dict[str, str]], tmp_path: Path, language: str
) -> None:
    proxy, trust = encrypted
    client = partial(grpc_client, language, proxy.address, tmp_path, tls=True, variables=trust)
    try:
        with client(keys=APP) as session:
            session.run(f"consume,topic=Orders,group=orders,tag={language}")
            session.run(f"send,topic=Orders,kind=normal,bodies={language}")
            session.until(lambda: session.report.of("received", "consume"), 60, "the message")
            session.begin("send,topic=Bills,kind=normal,bodies=a")
            refusal = "orders-app has no permission for topic Bills"
            session.until(lambda: refusal in session.report.output, 30, "the refusal")
        # Some clients do not tell the program why.
        log = proxy.folder / "logs" / "proxy.log"
        known = log.stat().st_size
        with client(keys=Credentials(APP.access_key, "guessed")) as session:
            session.begin("send,topic=Orders,kind=normal,bodies=a")
            refusal = "the secretKey of orders-app does not match"
            session.until(lambda: refusal in log.read_text("utf-8")[known:], 30, "the refusal")
    except (jvm.JavaMissingError, ClientMissingError) as e:
        unavailable(str(e))


def test_java_mqadmin_signs_with_tools_yml(jdk: None, guarded: Cluster, tmp_path: Path) -> None:
    leader = guarded.leader()
    assert leader is not None
    where, version = guarded.name_server, "4.9.5"
    (refused,) = mqadmin(version, where, tmp_path, "clusterList")
    assert "No accessKey is configured" in refused
    (tmp_path / "conf" / "tools.yml").write_text(
        f"accessKey: {ADMIN.access_key}\nsecretKey: {ADMIN.secret_key}\n"
    )
    listed, made, account, versions, white, config, shown, gone = mqadmin(
        version,
        where,
        tmp_path,
        "clusterList",
        "updateTopic -c RaftCluster -t Made",
        "updateAclConfig -c RaftCluster -a newcomer -s new-secret -t Made=PUB",
        "clusterAclConfigVersion -c RaftCluster",
        "updateGlobalWhiteAddr -c RaftCluster -g 10.0.0.1",
        f"updateBrokerConfig -b {leader.address} -k fileReservedTime -v 48",
        f"getAclConfig -b {leader.address}",
        "deleteAclConfig -c RaftCluster -a newcomer",
    )
    assert listed.count("RaftNode00") == 3
    assert f"create topic to {leader.address} success" in made
    assert account.count("success") == 3, account
    assert "plain_acl.yml" in versions
    assert white.count("success") == 3, white
    assert "success" in config, config
    assert "newcomer" in shown
    assert "new-secret" not in shown
    assert gone.count("success") == 3, gone
