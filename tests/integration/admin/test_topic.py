"""topicList, topicRoute, topicStatus."""

import pytest

from ledgermq.admin import output
from ledgermq.remoting.bodies.consumer import ConsumerConnection
from ledgermq.remoting.bodies.group import (
    ConsumerOffsetTable,
    SubscriptionGroupConfig,
    SubscriptionGroupTable,
)
from ledgermq.remoting.bodies.heartbeat import SubscriptionData
from ledgermq.remoting.bodies.stats import MessageQueue, TopicOffset, TopicStatsTable
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.command import response
from tests.support import free_ports

from .conftest import CLUSTER, GROUP, mqadmin


@pytest.fixture
def terminal(monkeypatch):
    monkeypatch.setattr(output, "on_terminal", lambda: True)
    monkeypatch.setenv("COLUMNS", "160")


# --- topicList ----------------------------------------------------------------------------------


async def test_topic_list_prints_names_only(name_server, broker):
    await broker.register(name_server, topics=["T", "A", "%RETRY%g"])

    result = await mqadmin("topicList", "-n", name_server)

    assert (result.code, result.lines) == (0, ["%RETRY%g", "A", "T"])


async def test_topic_list_prints_a_table_or_json(name_server, broker, terminal):
    shown = await mqadmin("topicList", "-n", name_server)
    as_json = await mqadmin("topicList", "-n", name_server, "--json")

    assert "┃ Topic ┃" in shown.out
    assert as_json.json == [{"topic": "T"}]


def set_consumers(broker, offsets, connected):
    """Set a broker's committed offsets, by "topic@group", and the topics of connected groups."""
    groups = {g: SubscriptionGroupConfig(group_name=g) for g in ["idle", *connected]}
    tables = {
        Code.GET_ALL_CONSUMER_OFFSET: ConsumerOffsetTable(offset_table=offsets),
        Code.GET_ALL_SUBSCRIPTIONGROUP_CONFIG: SubscriptionGroupTable(
            subscription_group_table=groups
        ),
    }
    for code, table in tables.items():
        broker.answers[code] = lambda _, table=table: response(0, body=table.encode())

    def connections(command):
        topics = connected.get(command.ext["consumerGroup"])
        if topics is None:
            return response(206, "no consumer is connected")
        table = {t: SubscriptionData(topic=t) for t in topics}
        return response(0, body=ConsumerConnection(subscription_table=table).encode())

    broker.answers[Code.GET_CONSUMER_CONNECTION_LIST] = connections


async def test_topic_list_shows_clusters_and_consumer_groups(name_server, broker):
    await broker.register(name_server, topics=["T", "U", "%RETRY%g", "%DLQ%g"])
    offsets = {"T@g2": {0: 5}, "T@g1": {0: 1, 1: 2}, "%RETRY%g1@g1": {0: 0}}
    set_consumers(broker, offsets, {"broadcasting": ["U"]})

    result = await mqadmin("topicList", "-n", name_server, "-c")

    assert result.lines == [
        f"{'#Cluster Name':20}  {'#Topic':48}  {'#Consumer Group':48}",
        f"{CLUSTER:20}  {'T':48}  {'g1':48}",
        f"{CLUSTER:20}  {'T':48}  {'g2':48}",
        f"{CLUSTER:20}  {'U':48}  {'broadcasting':48}",
    ]


async def test_topic_list_requests_do_not_grow_with_topics(name_server, broker):
    set_consumers(broker, {}, {})
    asked = []
    for topics in (["A"], [f"T{i}" for i in range(200)]):
        await broker.register(name_server, topics=topics)
        broker.asked.clear()
        result = await mqadmin("topicList", "-n", name_server, "-c", "--json")
        assert len(result.json) >= len(topics)
        asked.append([command.code for command in broker.asked])
    assert asked[0] == asked[1]


@pytest.mark.parametrize("alive", [True, False], ids=["refuses", "is dead"])
async def test_topic_list_warns_about_a_broker_without_group_data(
    name_server, broker, make_broker, alive
):
    if not alive:
        [port] = free_ports(1)
        broker.address = f"127.0.0.1:{port}"
        await broker.register(name_server, topics=["T"])

    result = await mqadmin("topicList", "-n", name_server, "-c", "--json")

    assert result.json == [{"cluster": CLUSTER, "topic": "T", "consumerGroup": None}]


async def test_topic_list_asks_a_silent_broker_once(name_server, broker):
    [port] = free_ports(1)
    broker.address = f"127.0.0.1:{port}"
    await broker.register(name_server, topics=["A", "B", "C"])

    result = await mqadmin("topicList", "-n", name_server, "-c", "--json")

    assert [row["topic"] for row in result.json] == ["A", "B", "C", "T"]
    assert result.err.count(f"groups of the broker {broker.address} are missing: ") == 1


# --- topicRoute ---------------------------------------------------------------------------------


async def test_topic_route_prints_json_to_a_pipe(name_server, broker):
    plain = await mqadmin("topicRoute", "-n", name_server, "-t", " T ")
    as_json = await mqadmin("topicRoute", "-n", name_server, "-t", "T", "-l", "--json")

    assert plain.code == 0
    assert plain.json["brokerDatas"][0]["brokerAddrs"] == {"0": broker.address}
    assert plain.json["queueDatas"][0]["readQueueNums"] == 2
    assert as_json.out == plain.out


async def test_topic_route_prints_one_line_per_broker(name_server, broker, make_broker):
    follower = await make_broker()
    await follower.register(name_server, 2)
    other = await make_broker()
    await other.register(name_server, name="Other", topics=["T"], read_queue_nums=3)

    result = await mqadmin("topicRoute", "-n", name_server, "-t", "T", "-l")

    assert [line.split() for line in result.lines[:1]] == [
        ["#ClusterName", "#BrokerName", "#BrokerAddrs", "#ReadQueue", "#WriteQueue", "#Perm"]
    ]
    addrs = f"{{0={broker.address}, 2={follower.address}}}"
    assert result.lines[1] == (
        f"{CLUSTER:45} {'Other':32} {f'{{0={other.address}}}':50} 3          16          6    "
    )
    assert result.lines[2] == f"{CLUSTER:45} {GROUP:32} {addrs:50} 2          2           6    "
    assert result.lines[3] == "-" * 158
    assert result.lines[4].split() == ["Total:", "2", "5", "18"]


async def test_topic_route_prints_a_table_on_a_terminal(name_server, broker, terminal):
    result = await mqadmin("topicRoute", "-n", name_server, "-t", "T")

    assert "┃ ClusterName" in result.out
    assert f"{{0={broker.address}}}" in result.out


@pytest.mark.parametrize("command", ["topicRoute", "topicStatus", "consumeMessage"])
async def test_reports_a_missing_topic_with_the_next_steps(name_server, broker, command):
    result = await mqadmin(command, "-n", name_server, "-t", "nobodys")

    assert result.code == 1
    assert result.out == ""
    assert f"the name server {name_server} has no topic nobodys" in result.err
    assert f"mqadmin updateTopic -n {name_server} -c <cluster> -t nobodys" in result.err


# --- topicStatus --------------------------------------------------------------------------------


def stats(name, *queues):
    table = {
        MessageQueue(broker_name=name, queue_id=i, topic="T"): TopicOffset(
            min_offset=low, max_offset=high, last_update_timestamp=at
        )
        for i, (low, high, at) in enumerate(queues)
    }
    return lambda _: response(0, body=TopicStatsTable(offset_table=table).encode())


async def test_topic_status_shows_offsets(name_server, broker, make_broker, monkeypatch):
    monkeypatch.setenv("TZ", "UTC")
    broker.answers[Code.GET_TOPIC_STATS_INFO] = stats(GROUP, (0, 7, 0), (1, 12, 0))
    other = await make_broker()
    await other.register(name_server, 2, name="Other", topics=[])
    await other.register(name_server, 0, name="Other", topics=["T"])
    other.answers[Code.GET_TOPIC_STATS_INFO] = stats("Other", (0, 1, 0))

    result = await mqadmin("topicStatus", "-n", name_server, "-t", "T")

    assert result.code == 0
    assert result.lines == [
        f"{'#Broker Name':32}  #QID  #Min Offset           #Max Offset             #Last Updated",
        f"{'Other':32}  0     0                     1                       ",
        f"{GROUP:32}  0     0                     7                       ",
        f"{GROUP:32}  1     1                     12                      ",
    ]


async def test_topic_status_shows_the_queues_of_living_masters(name_server, broker, make_broker):
    dead = await make_broker()
    dead.address = f"127.0.0.1:{free_ports(1)[0]}"
    await broker.register(name_server, name="a", topics=["T"])
    await dead.register(name_server, name="b", topics=["T"])
    broker.answers[Code.GET_TOPIC_STATS_INFO] = stats("a", (0, 7, 0))

    result = await mqadmin("topicStatus", "-n", name_server, "-t", "T", "--json")

    assert {row["brokerName"] for row in result.json} == {"a"}
    assert f"queues are missing: the broker {dead.address} does not respond" in result.err


async def test_topic_status_shows_local_time_and_ms(name_server, broker):
    broker.answers[Code.GET_TOPIC_STATS_INFO] = stats(GROUP, (0, 7, 1_700_000_000_005))

    plain = await mqadmin("topicStatus", "-n", name_server, "-t", "T")
    as_json = await mqadmin("topicStatus", "-n", name_server, "-t", "T", "--json")

    # The zone shifts days, hours and minutes only.
    date, time = plain.lines[1].split()[-2:]
    assert date.startswith("2023-11-1")
    assert time.endswith(":20,005")
    assert as_json.json == [
        {
            "brokerName": GROUP,
            "queueId": 0,
            "minOffset": 0,
            "maxOffset": 7,
            "lastUpdateTimestamp": 1_700_000_000_005,
        }
    ]


async def test_topic_status_asks_a_follower_when_there_is_no_leader(name_server, broker):
    broker.answers[Code.GET_TOPIC_STATS_INFO] = stats(GROUP, (0, 7, 0))
    await broker.register(name_server, 1)

    result = await mqadmin("topicStatus", "-n", name_server, "-t", "T", "--json")

    assert [row["maxOffset"] for row in result.json] == [7]


async def test_topic_status_names_a_dead_broker(name_server, broker):
    [port] = free_ports(1)
    broker.address = f"127.0.0.1:{port}"
    await broker.register(name_server, topics=["T"])

    result = await mqadmin("topicStatus", "-n", name_server, "-t", "T")

    assert result.code == 1
    assert f"the broker 127.0.0.1:{port} does not respond" in result.err
    assert f"mqadmin clusterList -n {name_server}" in result.err


async def test_reports_that_the_name_server_hides_its_topics(name_server_app, name_server):
    name_server_app.server.config.change({"enable_all_topic_list": False}, "test")

    result = await mqadmin("topicList", "-n", name_server)

    assert result.code == 1
    assert "CODE: 1  DESC: disable" in result.err
    assert "See the server's log for details" in result.err


@pytest.mark.parametrize("command", ["topicRoute", "sendMessage", "topicStatus"])
async def test_reports_that_the_name_server_is_not_ready(
    name_server_app, name_server, broker, command
):
    name_server_app.server.config.change({"need_wait_for_service": True}, "test")
    body = ["-p", "x"] if command == "sendMessage" else []

    result = await mqadmin(command, "-n", name_server, "-t", "T", *body)

    assert result.code == 1
    assert "name server not ready" in result.err


async def test_topic_list_accepts_a_topic_deleted_meanwhile(name_server_app, name_server, broker):
    table = name_server_app.server.table
    table.topics = lambda: ["Gone"]

    result = await mqadmin("topicList", "-n", name_server, "-c", "--json")

    assert result.json == [{"cluster": "", "topic": "Gone", "consumerGroup": None}]
