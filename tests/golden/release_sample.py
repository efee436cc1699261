"""Writes the stored sample of a release: `python -m tests.golden.release_sample COMMIT`.

The release's own brokers write the store. `test_releases.py` says what it must contain.
"""

import subprocess
import sys
import tempfile
import time
from pathlib import Path

from ledgermq import sync
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from tests.golden.captured import DATA
from tests.support.cluster import GROUP, Cluster, ask
from tests.support.releases import RELEASES, ReleaseLauncher
from tests.support.requests import send_request, topic_request
from tests.support.users import SHOP, SHOP_RULES, create_user, delete_user, put_rules, update_user

LOG_FILE_BYTES = 64 << 10
ORDERS = 12
# The folders of a sample.
ENDS = ("killed", "stopped")
# Timers and pops come due after this time, when the node has stopped.
WAIT_S = 60
# Feature -> the first release that has it.
_SINCE = {
    "members": 1,
    "pops": 1,
    "timers": 1,
    "users": 3,
    "layouts": 3,
    "attributes": 3,
    "keys": 6,
}


def path_of(commit: str) -> Path:
    return DATA / "releases" / f"{commit}.tar.xz"


def has(commit: str, feature: str) -> bool:
    return RELEASES.index(commit) >= _SINCE[feature]


def _change(cluster: Cluster, *commands: RemotingCommand) -> None:
    for command in commands:
        reply = ask(cluster.nodes[0].address, command)
        assert reply.code == 0, reply.remark


def _fill(cluster: Cluster, commit: str) -> None:
    offset = {"consumerGroup": "billing", "topic": "Orders", "queueId": "1", "commitOffset": "5"}
    with sync.Admin(cluster.name_server) as admin:
        for topic, queues in {"Orders": 2, "Timers": 1, "Mails": 1, "Old": 1}.items():
            admin.create_topic(topic, queues=queues)
        admin.create_group("billing", max_retries=3)
    _change(
        cluster,
        *(send_request("Orders", b"order %d" % n, n % 2) for n in range(ORDERS)),
        *(send_request("Mails", b"mail %d" % n) for n in range(4)),
        request(RequestCode.UPDATE_CONSUMER_OFFSET, offset),
        request(RequestCode.DELETE_TOPIC_IN_BROKER, {"topic": "Old"}),
    )
    if has(commit, "members"):
        cluster.mqadmin("removePeer", "-b", GROUP, "-i", "n1")
        cluster.remove(cluster.nodes[1])
    if has(commit, "users"):
        former, paused = Credentials("former", "password-1"), Credentials("paused", "password-2")
        _change(cluster, *map(create_user, (SHOP, former, paused)), put_rules("shop", *SHOP_RULES))
        _change(cluster, update_user("paused", user_status="disable"), delete_user("former"))
    if has(commit, "attributes"):
        _change(cluster, topic_request("Jobs", 4, attributes="+message.type=PRIORITY"))
        _change(cluster, topic_request("Logs", 1, attributes="+reserve.time=7"))
    if has(commit, "layouts"):
        cluster.mqadmin("spreadTopic", "-t", "Orders", "-b", GROUP, "-w", "3", "--ordered", "--yes")
    if has(commit, "keys"):
        _fill_keys(cluster)
    if has(commit, "timers"):
        with sync.Producer("shop", cluster.name_server) as producer:
            producer.send("Timers", "timer", deliver_at=int(time.time() + WAIT_S) * 1000)
    if has(commit, "pops"):
        with sync.SimpleConsumer("mail", "Mails", cluster.name_server, start="earliest") as mail:
            first, _, third = mail.receive(3, invisible=WAIT_S)
            mail.ack(first, third)
    # The leader buffers offsets and acks.
    time.sleep(6)


def _fill_keys(cluster: Cluster) -> None:
    """Leave key a leased and key b finished, in a group by key and in a lite consumer group."""
    where = cluster.name_server
    with sync.Admin(where) as admin, sync.Producer("shop", where) as producer:
        admin.create_topic("Chat", queues=1, attributes={"message.type": "LITE"})
        for body in ("a1", "b1", "a2", "c1"):
            producer.send("Chat", body, key=body[0])
    for consumer in (
        sync.SimpleConsumer("ledger", "Chat", where, ordered=True, start="earliest"),
        sync.SimpleConsumer("web", "Chat", where, keys=["a", "b"], exclusive=True),
    ):
        with consumer:
            received = {m.body: m for m in consumer.receive(4, invisible=WAIT_S)}
            assert b"a1" in received
            consumer.ack(received[b"b1"])


def write(commit: str) -> None:
    """Run a group of that release, and pack its store after kill -9 and after SIGTERM."""
    conf = {
        "mappedFileSizeCommitLog": str(LOG_FILE_BYTES),
        "mappedFileSizeConsumeQueue": "200",
        "maxMessageSize": "4096",
        "maxHashSlotNum": "64",
        "maxIndexNum": "256",
        "preferredLeaderId": "n0",
    }
    path_of(commit).parent.mkdir(exist_ok=True)
    brokers, launcher = 2 if has(commit, "members") else 1, ReleaseLauncher(commit)
    with (
        tempfile.TemporaryDirectory() as folder,
        Cluster(Path(folder), brokers=brokers, extra_conf=conf, launcher=launcher) as cluster,
    ):
        node = cluster.nodes[0]
        _fill(cluster, commit)
        cluster.kill9(node)
        # GNU's tools keep the index files sparse.
        subprocess.run(["cp", "-a", node.folder / "store", f"{folder}/killed"], check=True)
        cluster.restart(node)
        cluster.wait_ready()
        assert cluster.terminate(node) == 0
        (node.folder / "store").rename(f"{folder}/stopped")
        subprocess.run(["tar", "-cSJf", path_of(commit), "-C", folder, *ENDS], check=True)


if __name__ == "__main__":
    write(sys.argv[1])
