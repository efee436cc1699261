"""Rolling upgrades from releases: no send fails, and new features wait for the last node."""

import json
import subprocess
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from ledgermq import sync
from ledgermq.broker.archive import format as fmt
from ledgermq.broker.archive.names import Kind, parse_name
from ledgermq.broker.archive.pieces import join_piece
from ledgermq.dledger.store import entry
from ledgermq.remoting.bodies import route
from ledgermq.remoting.bodies.layout import LayoutPlan
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.message.record import decode_record
from tests.interop.conftest import unavailable
from tests.support import wait_until
from tests.support.brokers import GROUP
from tests.support.cluster import Cluster, Node, PythonLauncher, ask
from tests.support.releases import RELEASES, ReleaseLauncher, ReleaseMissingError
from tests.support.requests import group_request, topic_request
from tests.support.steady_load import consuming, sending
from tests.support.users import SHOP, create_user

pytestmark = pytest.mark.interop

# The last release that has none of these features, and no archive.
WITHOUT_FEATURES = "b96b76e8"
# A new feature adds a line: its title in `Feature` -> a request that is its first use.
FIRST_USES: dict[str, Callable[[], RemotingCommand]] = {
    "users and rules": partial(create_user, SHOP),
    "priorities": partial(topic_request, "Jobs", 4, attributes="+message.type=PRIORITY"),
    "retention times of topics": partial(topic_request, "Logs", 1, attributes="+reserve.time=1"),
    "order by key": partial(group_request, "ledger", "+order.by=key"),
    "layout changes": lambda: request(
        RequestCode.PREPARE_LAYOUT, body=LayoutPlan(topic="Orders", queues={GROUP: 1}).encode()
    ),
}


def is_refused(node: Node, title: str, old: list[Node]) -> bool:
    """Whether the error names the old nodes; just after a restart it may name others."""
    reply = ask(node.address, FIRST_USES[title]())
    assert reply.code != 0, f"{title}: accepted at {node.name}"
    names = ", ".join(n.name for n in old)
    return f"{names} runs an older ledgermq that does not support {title}" in (reply.remark or "")


def is_accepted(node: Node, title: str) -> bool:
    return ask(node.address, FIRST_USES[title]()).code == 0


@pytest.fixture
def launcher(request: pytest.FixtureRequest) -> ReleaseLauncher:
    try:
        return ReleaseLauncher(getattr(request, "param", WITHOUT_FEATURES))
    except ReleaseMissingError as e:
        unavailable(str(e))


def test_features_wait_for_the_last_node(tmp_path: Path, launcher: ReleaseLauncher) -> None:
    with (
        Cluster(tmp_path, launcher=launcher) as cluster,
        sync.Admin(cluster.name_server) as admin,
        sync.Producer("shop", cluster.name_server) as producer,
    ):
        admin.create_topic("Orders", queues=1)
        cluster.launcher = PythonLauncher()
        for count, node in enumerate(cluster.nodes, 1):
            assert producer.send("Orders", node.name).queue_offset == count - 1
            cluster.restart(node)
            cluster.wait_ready()
            new, old = cluster.nodes[:count], cluster.nodes[count:]
            for title in FIRST_USES:
                for asked in new:
                    check = partial(is_refused, old=old) if old else is_accepted
                    wait_until(partial(check, asked, title), 30, f"{title} at {asked.name}")
            assert all(n.alive for n in cluster.nodes)
        assert producer.send("Orders", "after").queue_offset == len(cluster.nodes)


@pytest.mark.parametrize("launcher", RELEASES[RELEASES.index(WITHOUT_FEATURES) :], indirect=True)
def test_upgrade_under_load_loses_nothing(tmp_path: Path, launcher: ReleaseLauncher) -> None:
    """Each node leads each mix of versions, and a new leader is killed at the end."""
    acknowledged: list[bytes] = []
    popped: set[bytes] = set()
    users: set[str] = set()
    with (
        Cluster(tmp_path, launcher=launcher) as cluster,
        sync.Admin(cluster.name_server) as admin,
        sync.Producer("shop", cluster.name_server) as producer,
    ):
        admin.create_topic("Orders", queues=4)
        cluster.launcher = PythonLauncher()
        with (
            sync.SimpleConsumer("mail", "Orders", cluster.name_server, start="earliest") as mail,
            consuming(mail, popped),
        ):
            with sending(producer, acknowledged):
                for node in cluster.nodes:
                    cluster.restart(node)
                    for leader in cluster.nodes:
                        lead(cluster, leader)
                        if launcher.commit != WITHOUT_FEATURES:
                            users.add(name := f"user-{len(users)}")
                            admin.create_user(name, "password")
                        goal = len(acknowledged) + 50
                        wait_until(lambda goal=goal: len(acknowledged) >= goal, 30, "more sends")
            cluster.kill9(cluster.nodes[-1])
            wait_until(lambda: popped >= set(acknowledged), 60, "all messages by pops")
        with sync.Consumer("audit", "Orders", cluster.name_server, start="earliest") as audit:
            missing = set(acknowledged)
            for message in audit:
                missing.discard(message.body)
                if not missing:
                    break
        assert admin.users().keys() == users
        assert all(node.alive for node in cluster.nodes[:-1])


def lead(cluster: Cluster, node: Node) -> None:
    """Make a node the leader; a transfer is refused while the node catches up."""

    def leads() -> bool:
        if cluster.leader() is not node:
            with suppress(subprocess.CalledProcessError):
                cluster.mqadmin("transferLeader", "-b", GROUP, "-i", node.name)
        return cluster.leader() is node

    wait_until(leads, 60, f"{node.name} as the leader")


def leader_figures(cluster: Cluster) -> dict[str, str]:
    leader = cluster.leader()
    reply = ask(leader.address, request(RequestCode.GET_BROKER_RUNTIME_INFO)) if leader else None
    return json.loads(reply.body)["table"] if reply else {}


def archived_bodies(folder: Path) -> set[bytes]:
    objects = {str(p.relative_to(folder)): p.read_bytes() for p in folder.glob("*/*/*/*/*")}
    parts: list[bytes] = []
    for name in filter(None, map(parse_name, objects)):
        found = str(name), objects[str(name)]
        if name.kind is Kind.TAIL:
            parts.append(bytes(fmt.decode_tail(*found).entries))
        elif name.kind is Kind.DIRECTORY:
            parts.append(bytes(join_piece(fmt.decode_directory(*found), objects)))
    return {
        decode_record(p, at + entry.HEADER_BYTES).body for p in parts for at, _ in entry.walk(p)
    }


def test_archive_starts_after_the_last_node(tmp_path: Path, launcher: ReleaseLauncher) -> None:
    """All nodes have the keys from the start; the release ignores them."""
    (folder := tmp_path / "archive").mkdir()
    conf = {
        "tieredStoreFilePath": str(folder),
        "tieredStoreGroupCommitTimeout": "1000",
        "mappedFileSizeCommitLog": str(1 << 20),
        "maxMessageSize": str(64 << 10),
        "preferredLeaderId": "n0",
    }
    acknowledged: list[bytes] = []
    with (
        Cluster(tmp_path, launcher=launcher, extra_conf=conf) as cluster,
        sync.Admin(cluster.name_server) as admin,
        sync.Producer("shop", cluster.name_server) as producer,
    ):
        admin.create_topic("Orders", queues=4)
        cluster.launcher = PythonLauncher()
        with sending(producer, acknowledged):
            for node in cluster.nodes[:-1]:
                cluster.restart(node)
                cluster.wait_ready()
            reason = "n2 runs an older ledgermq that does not support an archive"
            wait_until(lambda: reason in leader_figures(cluster).get(route.ARCHIVE_PROBLEM, ""), 60)
            assert not list(folder.iterdir())
            cluster.restart(cluster.nodes[-1])
            wait_until(lambda: list(folder.glob("*/*/*/dir/*")), 60, "a piece")
            cluster.restart(cluster.nodes[0])
        wait_until(lambda: leader_figures(cluster).get(route.ARCHIVE_BEHIND_BYTES) == "0", 60)
        assert all(node.alive for node in cluster.nodes)
    assert set(acknowledged) <= archived_bodies(folder)
    assert len(list(folder.glob("*/*/*/snapshot"))) == 1
