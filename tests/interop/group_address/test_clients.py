"""Official clients follow the leader through the group address, without a new route."""

import re
import time
from functools import partial

import pytest

from ledgermq import sync
from ledgermq.local.faults.signals import slowed
from ledgermq.remoting.acl.credentials import Credentials
from tests.interop.group_address.conftest import ONE_ROUTE, available, check_messages, woken
from tests.interop.java_client import DefaultJavaClient, Session, mqadmin
from tests.interop.test_java_tls import EncryptedJavaClient, java_keys
from tests.interop.traffic import CLIENTS, QUEUES
from tests.support.access import ADMIN, write_rules
from tests.support.certificates import Authority

pytestmark = [pytest.mark.interop, pytest.mark.chaos]

JAVA = ["java4", "java5"]


def errors(traffic, *labels):
    return [error for label in labels for _, error in traffic.writers[label].errors]


def kill_leader(cluster, traffic):
    """Kill the leader under steady traffic; return the node once the traffic is steady again."""
    traffic.wait_steady()
    killed = cluster.kill_leader()
    traffic.wait_steady()
    return killed.node


@pytest.mark.parametrize("java", JAVA)
def test_java_clients_keep_their_route_through_killed_leaders(start, java):
    cluster, traffic = start()
    kinds = ("push", "lite", "orderly", "send", "chosen")
    traffic.start(*(f"{java}-{kind}" for kind in kinds), **ONE_ROUTE)
    for _ in range(2):
        assert cluster.restart(kill_leader(cluster, traffic))
    assert errors(traffic, f"{java}-send") == []
    # A send to a chosen queue has one attempt, so the one that is under way at a kill fails.
    assert len(errors(traffic, f"{java}-chosen")) <= 2
    check_messages(traffic, f"{java}-chosen")


def test_go_consumer_is_woken_and_no_go_send_fails_when_the_leader_is_killed(start):
    cluster, traffic = start()
    traffic.start("go-push", "go-send")
    kill_leader(cluster, traffic)
    assert woken(cluster) == {"go-push"}
    assert errors(traffic, "go-send") == []
    check_messages(traffic)


@pytest.mark.parametrize("group_address", ["1", "0"], ids=["group-address", "forwarding"])
def test_no_go_send_fails_when_the_leader_is_stopped(start, monkeypatch, group_address):
    monkeypatch.setenv("GROUP_ADDRESS", group_address)
    cluster, traffic = start()
    traffic.start("go-push", "go-send")
    traffic.wait_steady()
    assert cluster.restart(cluster.wait_for_leader())
    traffic.wait_steady()
    assert errors(traffic, "go-send") == []
    check_messages(traffic)


def test_java_and_go_clients_leave_a_slow_leader(start):
    cluster, traffic = start()
    traffic.start("java5-push", "java5-send", **ONE_ROUTE)
    traffic.start("go-push", "go-send")
    traffic.wait_steady()
    slow, begun_s = cluster.wait_for_leader(), time.monotonic()

    def is_fast(writer):
        """The slow node runs only five times in 2 s."""
        return sum(at_s > time.monotonic() - 2 for at_s, _ in writer.acked) > 20

    with slowed(cluster, slow):
        traffic.until(lambda: cluster.leader() not in (None, slow), "another leader")
        print(f"another leader after {time.monotonic() - begun_s:.1f} s")
        traffic.until(lambda: all(map(is_fast, traffic.writers.values())), "fast sends")
        print(f"fast sends after {time.monotonic() - begun_s:.1f} s")
        traffic.wait_steady()
        print(f"steady deliveries after {time.monotonic() - begun_s:.1f} s")
        # Only a wake-up explains this, because a lost pull ends after 30 s.
        assert time.monotonic() - begun_s < 25
    check_messages(traffic)


def test_cpp_clients_continue_and_are_not_woken(start):
    cluster, traffic = start()
    traffic.start("cpp-push", "cpp-send")
    kill_leader(cluster, traffic)
    assert woken(cluster) == set()
    assert errors(traffic, "cpp-send") == []
    check_messages(traffic, "cpp-push")


def test_old_java_clients_send_to_the_second_port_of_the_address(start):
    cluster, traffic = start()
    traffic.clients["old"] = partial(available, partial(DefaultJavaClient, "4.3.1"))
    traffic.start("old-chosen", "old-push", **ONE_ROUTE)
    kill_leader(cluster, traffic)
    check_messages(traffic)
    client = traffic.clients["old"](cluster.settings.name_server, cluster.settings.folder)
    dialled = client.run(f"produce,topic={traffic.sent_topic},count=200").dialled
    assert cluster.wait_for_leader().group_port - 2 in dialled


@pytest.mark.parametrize("version", ["4.9.5", "5.3.3"])
def test_tls(start, tmp_path, monkeypatch, version):
    authority = Authority(tmp_path)
    keys = authority.keys("enforcing") | {"tls.server.need.client.auth": "require"}
    file = tmp_path / "tls.properties"
    file.write_text("".join(f"{key}={value}\n" for key, value in keys.items()))
    monkeypatch.setenv("LEDGERMQ_TLS_FILE", str(file))
    cluster, traffic = start()
    client = partial(EncryptedJavaClient, version, keys=java_keys(authority))
    traffic.clients["tls"] = partial(available, client)
    traffic.start("tls-push", "tls-chosen", **ONE_ROUTE)
    kill_leader(cluster, traffic)
    check_messages(traffic)


def test_accounts_and_their_address_lists(start, tmp_path, monkeypatch):
    """An account's listed addresses need no secret; the nodes sign the requests of a wake-up."""
    account = "  - {{accessKey: {}, secretKey: {}, admin: true, whiteRemoteAddress: {}}}\n".format
    rules = account(ADMIN.access_key, ADMIN.secret_key, "192.0.2.1")
    rules += account("from-here", "its-secret", "127.0.0.1")
    write_rules(tmp_path / "conf", f"accounts:\n{rules}")
    monkeypatch.setenv("ROCKETMQ_HOME", str(tmp_path))
    monkeypatch.setenv("LEDGERMQ_ACCESS_KEY", ADMIN.access_key)
    monkeypatch.setenv("LEDGERMQ_SECRET_KEY", ADMIN.secret_key)
    cluster, traffic = start(extra_conf="aclEnable=true")

    def without_secret(access_key, name_server, home):
        client = available(CLIENTS["go"], name_server, home)
        client.keys = Credentials(access_key, "a-wrong-secret")
        return client

    traffic.clients["listed"] = partial(without_secret, "from-here")
    traffic.start("go-push", "listed-send")
    traffic.start("java5-push", "java5-chosen", **ONE_ROUTE)
    kill_leader(cluster, traffic)
    assert "go-push" in woken(cluster)
    assert errors(traffic, "listed-send") == []
    check_messages(traffic)
    unlisted = without_secret(ADMIN.access_key, cluster.settings.name_server, tmp_path)
    (refusal,) = unlisted.run(f"produce,topic={traffic.sent_topic},count=1").of("error", "produce")
    assert "signature" in refusal["error"]


@pytest.mark.parametrize("name", [*JAVA, "go"])
def test_the_next_leader_checks_open_transactions(start, tmp_path, name):
    conf = "transactionTimeOut=5000\ntransactionCheckInterval=1000"
    cluster, traffic = start(extra_conf=conf)
    client = traffic.clients[name](cluster.settings.name_server, tmp_path)
    topic = traffic.sent_topic
    step = f"transact,topic={topic},group=Till,seconds=120,poll=600000,heartbeat=30000"
    with client.running(step) as process:
        session = Session(process)
        session.until(lambda: len(session.report.of("sent", "transact")) == 4, 60, "four sends")
        cluster.kill_leader()
        with sync.PullConsumer("audit", topic, cluster.settings.name_server) as consumer:

            def stored():
                messages = (m for q in consumer.queues(topic) for m in consumer.read(q, 0).messages)
                return sorted(m.body.decode().removesuffix("-0") for m in messages)

            def asked():
                return {
                    body.removesuffix("-0") for body in session.report.bodies("asked", "transact")
                }

            session.until(lambda: asked() >= {"later-commit", "later-rollback"}, 90, "the checks")
            session.until(lambda: len(stored()) >= 2, 60, "the committed messages")
            assert stored() == ["commit", "later-commit"]


@pytest.mark.parametrize("java", JAVA)
def test_requests_get_replies_from_the_next_leader(start, tmp_path, java):
    cluster, traffic = start()
    with traffic.clients[java](cluster.settings.name_server, tmp_path).session() as session:
        session.begin(f"ask,topic={traffic.sent_topic},group=Desk,count=9000,pause=100,poll=600000")

        def replies():
            return len(session.report.of("reply", "ask"))

        session.until(replies, 90, "a reply")
        cluster.kill_leader()
        before = replies()
        session.until(lambda: replies() > before + 30, 90, "replies after the kill")


@pytest.mark.parametrize("version", ["4.9.5", "5.3.3"])
def test_java_mqadmin_works_with_the_routes(start, tmp_path, version):
    cluster, traffic = start()
    available(partial(DefaultJavaClient, version), "", tmp_path)
    traffic.start("java5-push")
    traffic.wait_steady()
    topic, group = f"-t {traffic.topic}", "-g java5-push"
    route, status, progress, members, found, reset, permission = mqadmin(
        version,
        cluster.settings.name_server,
        tmp_path,
        f"topicRoute {topic}",
        f"topicStatus {topic}",
        f"consumerProgress {group}",
        f"consumerConnection {group}",
        f"queryMsgByKey {topic} -k key7",
        f"resetOffsetByTime {topic} {group} -s 0",
        f"updateTopicPerm -t {traffic.sent_topic} -c RaftCluster -p 4",
    )
    assert f"127.0.0.1:{cluster.wait_for_leader().group_port}" in route
    assert route.count("writeQueueNums") == 1
    for table in (status, reset):
        assert len(re.findall(r"^RaftNode00 +\d ", table, re.MULTILINE)) == QUEUES
    assert len(re.findall(r"^Fed +RaftNode00 +\d ", progress, re.MULTILINE)) == QUEUES
    assert members.count("@java5-push@") == 1
    assert len(re.findall(r"^[0-9A-F]{32,} ", found, re.MULTILINE)) == 1
    assert permission.count("success") == 1
    with sync.Admin(cluster.settings.name_server) as admin:
        traffic.until(
            lambda: not admin.settings(traffic.sent_topic)["RaftNode00"].writable, "read-only topic"
        )
    got = traffic.groups["java5-push"].deliveries
    traffic.until(lambda: sum(d.offset == 0 for d in list(got)) >= 2 * QUEUES, "second reading")
