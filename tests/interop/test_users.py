"""Users and rules with RocketMQ 5.5's `mqadmin`, its producer, and the official gRPC client."""

import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from ledgermq import Rule, UserSettings, sync
from tests.interop.conftest import java_client, unavailable
from tests.interop.grpc_clients import grpc_client
from tests.interop.java_client import Event, Session, mqadmin
from tests.interop.java_peer import RELAXED, JavaLauncher
from tests.interop.old_clients import ClientMissingError
from tests.support import wait_until
from tests.support.cluster import CLUSTER_NAME, ROOT, Cluster, ask
from tests.support.masters import Masters
from tests.support.users import JAVA_USER_KEYS, SHOP, USER_KEYS, get_user
from tests.support.users import ROOT as SUPER

pytestmark = [pytest.mark.interop, pytest.mark.timeout(600)]

VERSION = "5.5.0"
AT = f"-c {CLUSTER_NAME}"
SET_UP = (
    f"createUser {AT} -u shop -p {SHOP.secret_key}",
    f"createAcl {AT} -s User:shop -r Topic:shop*,Group:stock -a Pub,Sub -d Allow",
)
READS = (f"getUser {AT} -u shop", f"getAcl {AT} -s User:shop", f"listAcl {AT} -r Topic")


@pytest.fixture(autouse=True)
def super_user(jdk: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Both programs' tools sign as the initial user."""
    monkeypatch.setenv("LEDGERMQ_ACCESS_KEY", SUPER.access_key)
    monkeypatch.setenv("LEDGERMQ_SECRET_KEY", SUPER.secret_key)
    (tmp_path / "conf").mkdir()
    keys = f"accessKey: {SUPER.access_key}\nsecretKey: {SUPER.secret_key}\n"
    (tmp_path / "conf" / "tools.yml").write_text(keys)


def ours(module: str, line: str, name_server: str) -> str:
    argv = [sys.executable, "-m", module, *line.split(), "-n", name_server]
    done = subprocess.run(argv, cwd=ROOT, check=False, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def wait_for_output(session: Session, text: str, step: str | None = None) -> None:
    """Start a step, and wait until the client reports a text."""
    known = len(session.report.output)
    if step is not None:
        session.begin(step)
    session.until(lambda: text in session.report.output[known:], 60, repr(text))


def check_clients(producer: Session, consumer: Session, label: str) -> None:
    """Both work on shop*, and are rejected elsewhere."""
    producer.run(f"produce,as={label},topic=shop-eu,count=4")
    sent = set(producer.report.bodies("sent", label))
    assert len(sent) == 4
    consumer.until(lambda: sent <= {*consumer.report.bodies("received", "receive")}, 90, "messages")
    denied = "CODE: 16  DESC: User:shop has no permission to access Topic:bills from"
    wait_for_output(producer, denied, f"produce,as={label}-denied,topic=bills")
    wait_for_output(consumer, "ForbiddenException('shop has no permission for topic bills')")


def check_locked_out(producer: Session, consumer: Session) -> None:
    """The producer's running loop and the consumer's receives fail, and report why."""

    def seconds() -> list[Event]:
        return producer.report.of("second", "loop")

    # The report of the current second may include sends from before the change.
    first = len(seconds()) + 2
    wait_for_output(consumer, "User:shop is disabled.")
    wait_for_output(producer, "User:shop is disabled.", "produce,as=disabled,topic=shop-eu")
    producer.until(lambda: len(seconds()) > first, 30, "the next reports")
    assert (seconds()[first]["ok"], seconds()[first]["failed"] > 0) == (0, True)


def test_users_work_through_a_killed_leader(tmp_path: Path) -> None:
    with Cluster(tmp_path / "cluster", extra_conf=USER_KEYS) as cluster:
        where = cluster.name_server
        java = partial(mqadmin, VERSION, where, tmp_path)
        topics = [f"updateTopic {AT} -t {topic} -r 2 -w 2" for topic in ("shop-eu", "bills")]
        user, rules, listed, *shown = java(*SET_UP, f"listUser {AT}", *topics, *READS)
        for printed, what in ((user, "create user"), (rules, "create acl")):
            expected = [f"{what} to {node.address} success." for node in cluster.nodes]
            assert sorted(printed.splitlines()) == sorted(expected)
        assert ("shop" in listed, "-password" in listed) == (True, False)
        for line, printed in zip((f"listUser {AT}", *READS), (listed, *shown[2:]), strict=True):
            assert ours("ledgermq.admin.mqadmin", line, where) == printed
        keys = {key: value for key, value in USER_KEYS.items() if key != "initAuthenticationUser"}
        proxy = cluster.add_proxy(rocketMQClusterName=CLUSTER_NAME, **keys)
        client = java_client(VERSION, cluster, tmp_path)
        client.keys = SHOP
        try:
            with (
                client.session() as producer,
                grpc_client("python", proxy.address, tmp_path / "grpc", keys=SHOP) as consumer,
            ):
                consumer.begin("receive,topic=shop-eu,group=stock")
                consumer.begin("receive,as=denied,topic=bills,group=stock")  # it keeps trying
                check_clients(producer, consumer, "before")
                killed = wait_until(cluster.leader, 30, "a leader")
                cluster.kill9(killed)
                wait_until(lambda: cluster.leader() not in (None, killed), 30, "a new leader")
                check_clients(producer, consumer, "after")
                producer.begin(f"loop,topic=shop-eu,threads=1,pause=50,file={tmp_path}/sent.txt")
                wait_for_output(producer, '"second"')
                (disabled,) = java(f"updateUser {AT} -u shop -s disable")
                assert disabled.count("success") >= 2, disabled
                check_locked_out(producer, consumer)
        except ClientMissingError as e:
            unavailable(str(e))
        cluster.restart(killed)
        wait_until(
            lambda: b'"disable"' in ask(killed.address, get_user("shop")).body, 30, "the change"
        )
        rest = (
            f"updateAcl {AT} -s User:shop -r Group:stock -a Sub -d Deny -i 10.0.0.0/8",
            f"deleteAcl {AT} -s User:shop",
            f"deleteUser {AT} -u shop",
        )
        assert [printed.count("success") for printed in java(*rest)] == [3, 3, 3]


def test_move_copies_the_users_of_a_java_broker(tmp_path: Path) -> None:
    conf = JAVA_USER_KEYS | {"brokerClusterName": CLUSTER_NAME}
    with (
        Masters(
            tmp_path / "java",
            ["broker-a"],
            extra_conf=RELAXED | conf,
            launcher=JavaLauncher(VERSION),
        ) as old,
        Cluster(tmp_path / "ours", brokers=1, extra_conf=conf) as new,
    ):
        for line in (*SET_UP, f"updateUser {AT} -u shop -s disable"):
            ours("ledgermq.admin.mqadmin", line, old.name_server)
        # A Java broker stores its inner credentials as a user, too.
        both = f"{old.name_server};{new.name_server}"
        assert "users nodes, root, shop" in ours("ledgermq", "move look", old.name_server)
        assert "2 users created" in ours("ledgermq", "move copy --pause 0", both)
        with sync.Admin(new.name_server) as admin:
            assert admin.users()["shop"] == UserSettings(enabled=False)
            assert admin.rules("shop") == [
                Rule(r, ["Pub", "Sub"]) for r in ("Topic:shop*", "Group:stock")
            ]
        on_java = mqadmin(VERSION, old.name_server, tmp_path, *READS)
        assert mqadmin(VERSION, new.name_server, tmp_path, *READS) == on_java
