"""The Java `mqadmin` with a ledgermq cluster."""

import asyncio
import json
import uuid
from pathlib import Path

import pytest
from click.testing import CliRunner

from ledgermq import Admin, Consumer, Producer
from ledgermq.admin.mqadmin import cli
from tests.interop import jvm
from tests.interop.conftest import unavailable
from tests.interop.java_client import mqadmin
from tests.support import wait_until
from tests.support.cluster import Cluster

pytestmark = pytest.mark.interop

VERSIONS = ["4.9.5", "5.3.3", "5.5.0"]
QUEUES = 6


class Printed:
    """The output of one version's `mqadmin`, by command."""

    def __init__(self, version: str, cluster: Cluster, home: Path) -> None:
        self.version = version
        self.topic = f"Admin_{uuid.uuid4().hex[:6]}"
        self.cluster_list, self.update_topic = mqadmin(
            version,
            cluster.name_server,
            home,
            "clusterList",
            f"updateTopic -t {self.topic} -c RaftCluster -r {QUEUES} -w {QUEUES}",
        )
        wait_until(lambda: cluster.route(self.topic), what=f"a route of {self.topic}")
        topic = f"-t {self.topic}"
        lines = ("topicList", f"topicRoute {topic}", f"topicStatus {topic}")
        printed = mqadmin(version, cluster.name_server, home, *lines)
        self.topic_list, self.topic_route, self.topic_status = printed


@pytest.fixture(scope="module", params=VERSIONS)
def printed(
    request: pytest.FixtureRequest,
    jdk: None,
    cluster: Cluster,
    tmp_path_factory: pytest.TempPathFactory,
) -> Printed:
    version = str(request.param)
    try:
        jvm.class_path(version, "rocketmq-tools", "rocketmq-client")
    except jvm.JavaMissingError as e:
        unavailable(str(e))
    return Printed(version, cluster, tmp_path_factory.mktemp(f"mqadmin-{version}"))


def _rows(text: str) -> list[list[str]]:
    """Cells of each line below the heading."""
    lines = [line for line in text.splitlines() if line.strip()]
    start = next((i for i, line in enumerate(lines) if line.startswith("#")), None)
    assert start is not None, f"no table in:\n{text}"
    return [line.split() for line in lines[start + 1 :]]


def test_cluster_list_shows_one_row_per_node(printed: Printed, cluster: Cluster) -> None:
    rows = _rows(printed.cluster_list)
    assert [row[:2] for row in rows] == [["RaftCluster", "RaftNode00"]] * 3, printed.cluster_list
    ids = [int(row[2]) for row in rows]
    assert ids[0] == 0
    assert set(ids) < {0, 1, 2, 3}
    assert len(set(ids)) == 3
    assert {row[3] for row in rows} == {n.address for n in cluster.nodes}


def test_cluster_list_has_a_value_in_every_column(printed: Printed) -> None:
    rows = _rows(printed.cluster_list)
    columns = {"4.9.5": 10, "5.3.3": 14, "5.5.0": 14}[printed.version]
    assert [len(row) for row in rows] == [columns] * 3, printed.cluster_list


def test_update_topic_succeeds_on_the_leader(printed: Printed, cluster: Cluster) -> None:
    leader = cluster.leader()
    assert leader is not None
    assert f"create topic to {leader.address} success." in printed.update_topic
    assert f"topicName={printed.topic}, readQueueNums={QUEUES}" in printed.update_topic


def test_topic_list_has_the_new_topic(printed: Printed) -> None:
    assert printed.topic in printed.topic_list.split()


def test_topic_route_names_all_three_brokers(printed: Printed, cluster: Cluster) -> None:
    for node in cluster.nodes:
        assert f'"{node.address}"' in printed.topic_route
    assert f'"readQueueNums":{QUEUES}' in printed.topic_route
    assert f'"writeQueueNums":{QUEUES}' in printed.topic_route


def test_topic_status_shows_every_queue(printed: Printed) -> None:
    rows = [row for row in _rows(printed.topic_status) if row[0] == "RaftNode00"]
    assert [row[:4] for row in rows] == [["RaftNode00", str(q), "0", "0"] for q in range(QUEUES)]


async def test_consumer_status_shows_ledgermq_consumers(
    printed: Printed, cluster: Cluster, tmp_path: Path
) -> None:
    """The broker forwards the request to the consumer and returns its reply."""
    group = f"CG_{uuid.uuid4().hex[:6]}"
    async with (
        Producer("PG", cluster.name_server) as producer,
        Consumer(group, printed.topic, cluster.name_server, start="earliest") as consumer,
    ):
        messages = aiter(consumer)
        for _ in range(2):
            await producer.send(printed.topic, b"x")
            await asyncio.wait_for(anext(messages), 20)
        await consumer._member.commit_all(5000)
        client_id = consumer._member.instance.client_id
        lines = (
            f"consumerStatus -g {group} -i {client_id} -s",
            f"consumerProgress -g {group} -s true",
            f"brokerConsumeStats -b {cluster.broker_ids()[0]}",
        )
        run = (printed.version, cluster.name_server, tmp_path, *lines)
        status, progress, at_broker = await asyncio.to_thread(mqadmin, *run)
    assert f"Topic: {printed.topic}" in status
    assert "cachedMsgCount=1" in status
    assert "MainThread" in status
    mine = [row for row in progress.splitlines() if row.startswith(printed.topic)]
    assert mine, progress
    assert all("127.0.0.1" in row for row in mine), progress
    assert [printed.topic, group] in [row.split()[:2] for row in at_broker.splitlines()], at_broker


# The most used subcommands that print a table.
TABLES = """
    clusterList | clusterList -m | topicList -c | topicRoute -t {t} -l | topicStatus -t {t}
    statsAll -t {t} | consumerProgress | consumerProgress -g {t} | consumerProgress -g {t} -s true
    consumerConnection -g {t} | consumerStatus -g {t} | queryMsgByKey -t {t} -k k1
    brokerConsumeStats -b {leader} | checkMsgSendRT -t {t} -a 2
    resetOffsetByTime -g {t} -t {t} -s 0
"""


def _columns(text: str) -> list[tuple[str, int]]:
    """The title line of each table, and the number of cells in its fullest row."""
    tables: list[tuple[str, int]] = []
    is_row = False
    for line in text.splitlines():
        if line.startswith("#"):
            tables.append((line.rstrip(), 0))
        elif is_row and line.strip():
            title, cells = tables[-1]
            tables[-1] = (title, max(cells, len(line.split())))
        is_row = line.startswith("#") or (is_row and bool(line.strip()))
    return tables


async def test_our_mqadmin_prints_the_columns_of_upstream(
    jdk: None, cluster: Cluster, tmp_path: Path
) -> None:
    where, topic, leader = cluster.name_server, f"Tables_{uuid.uuid4().hex[:6]}", cluster.leader()
    assert leader is not None
    commands = TABLES.format(t=topic, leader=leader.address).replace("\n", "|").split("|")
    lines = [line.strip() for line in commands if line.strip()]
    async with Admin(where) as admin:
        await admin.create_topic(topic, queues=1)
    async with (
        Producer("PG", where) as producer,
        Consumer(topic, topic, where, start="earliest") as consumer,
    ):
        await producer.send(topic, b"x", keys=["k1"])
        await asyncio.wait_for(anext(aiter(consumer)), 20)
        upstream = await asyncio.to_thread(mqadmin, "4.9.5", where, tmp_path, *lines)
        for line, expected in zip(lines, upstream, strict=True):
            run = CliRunner().invoke
            ours = await asyncio.to_thread(run, cli, [*line.split(), "-n", where])
            assert _columns(expected), f"{line}\n{expected}"
            assert _columns(ours.stdout) == _columns(expected), f"{line}\n{ours.output}\n{expected}"


def test_settings_that_one_mqadmin_exports_are_imported_by_the_other(
    jdk: None, cluster: Cluster, tmp_path: Path
) -> None:
    """Java's reads lists, ours the exported tables too."""
    name = f"File_{uuid.uuid4().hex[:6]}"
    topics, groups = tmp_path / "topics.json", tmp_path / "groups.json"
    attributes = {"+message.type": "FIFO"}
    topics.write_text(json.dumps([{"topicName": name, "perm": 4, "attributes": attributes}]))
    groups.write_text(json.dumps([{"groupName": name, "retryMaxTimes": 3}]))
    lines = (
        f"updateTopicList -c RaftCluster -f {topics}",
        f"updateSubGroupList -c RaftCluster -f {groups}",
        f"exportMetadata -c RaftCluster -f {tmp_path}",
    )
    mqadmin("5.3.3", cluster.name_server, tmp_path, *lines)
    theirs = json.loads((tmp_path / "metadata.json").read_bytes())
    topic, group = theirs["topicConfigTable"][name], theirs["subscriptionGroupTable"][name]
    assert (topic["perm"], topic["attributes"]) == (4, {"message.type": "FIFO"})
    assert group["retryMaxTimes"] == 3
    where = ["-n", cluster.name_server, "-c", "RaftCluster"]
    ours = json.loads(CliRunner().invoke(cli, ["exportMetadata", *where, "--json"]).stdout)
    for table in ("topicConfigTable", "subscriptionGroupTable"):
        assert ours[table].keys() == theirs[table].keys()
    for command in ("updateTopicList", "updateSubGroupList"):
        file = str(tmp_path / "metadata.json")
        assert CliRunner().invoke(cli, [command, *where, "-f", file]).exit_code == 0
