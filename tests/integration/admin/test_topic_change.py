"""updateTopic, deleteTopic."""

import pytest

from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.command import request, response
from ledgermq.remoting.headers.namesrv import KVConfigRequest
from ledgermq.remoting.headers.topic import CreateTopicRequest
from tests.support import free_ports

from .conftest import CLUSTER, GROUP, mqadmin

# --- updateTopic --------------------------------------------------------------------------------


async def kv(name_server, topic):
    header = KVConfigRequest(namespace="ORDER_TOPIC_CONFIG", key=topic)
    client = RemotingClient()
    try:
        answer = await client.request(
            name_server, request(Code.GET_KV_CONFIG, header.to_ext()), 5000
        )
    finally:
        await client.close()
    return answer.ext.get("value")


@pytest.fixture
def willing(broker):
    broker.answers[Code.UPDATE_AND_CREATE_TOPIC] = lambda _: response(0)
    return broker


def created(broker):
    return [
        CreateTopicRequest.from_ext(c.ext)
        for c in broker.asked
        if c.code == Code.UPDATE_AND_CREATE_TOPIC
    ]


async def test_update_topic_creates_a_topic_on_every_leader(name_server, willing, make_broker):
    other = await make_broker()
    await other.register(name_server, name="Other")
    other.answers = willing.answers
    follower = await make_broker()
    await follower.register(name_server, 2)

    result = await mqadmin("updateTopic", "-n", name_server, "-c", CLUSTER, "-t", " New ")

    assert result.code == 0, result.err
    assert result.lines == [
        f"create topic to {other.address} success.",
        f"create topic to {willing.address} success.",
        "TopicConfig [topicName=New, readQueueNums=8, writeQueueNums=8, perm=RW-,"
        " topicFilterType=SINGLE_TAG, topicSysFlag=0, order=false]",
    ]
    assert follower.asked == []
    [header] = created(willing)
    assert header.default_topic == "TBW102"
    assert (header.topic, header.read_queue_nums, header.write_queue_nums) == ("New", 8, 8)
    assert (header.perm, header.topic_filter_type, header.order) == (6, "SINGLE_TAG", False)


async def test_update_topic_accepts_a_broker_group_name(name_server, willing, make_broker):
    other = await make_broker()
    await other.register(name_server, name="Other")

    result = await mqadmin("updateTopic", "-n", name_server, "-b", GROUP, "-t", "O", "-o", "true")

    assert result.code == 0
    assert (len(created(willing)), other.asked) == (1, [])
    assert await kv(name_server, "O") == f"{GROUP}:8"


async def test_update_topic_lists_the_broker_groups_for_an_unknown_name(name_server, willing):
    result = await mqadmin("updateTopic", "-n", name_server, "-b", "Typo", "-t", "New")

    assert result.code == 1
    assert "has no broker group Typo" in result.err
    assert GROUP in result.err
    assert created(willing) == []


async def test_update_topic_accepts_every_flag(name_server, willing):
    flags = ["-r", "3", "-w", "2", "-p", "4", "-u", "true", "-s", "true"]

    result = await mqadmin(
        "updateTopic", "-n", name_server, "-b", willing.address, "-t", "New", *flags, "--json"
    )

    assert result.json == {"topic": "New", "brokers": [willing.address]}
    [header] = created(willing)
    assert (header.read_queue_nums, header.write_queue_nums) == (3, 2)
    assert (header.perm, header.topic_sys_flag) == (4, 3)


async def test_update_topic_accepts_the_attributes_of_version_5(name_server, willing):
    arguments = ["updateTopic", "-n", name_server, "-c", CLUSTER, "-t", "New"]

    result = await mqadmin(*arguments, "-a", "+message.type=FIFO")
    await mqadmin(*arguments, "-a", "-message.type")
    await mqadmin(*arguments)

    assert result.lines[-1].endswith(", order=false, attributes={+message.type=FIFO}]")
    sent = [header.attributes for header in created(willing)]
    assert sent == ["+message.type=FIFO", "-message.type", None]


async def test_ordered_topic_is_stored_at_the_name_server(name_server, willing, make_broker):
    other = await make_broker()
    await other.register(name_server, name="Other")
    other.answers = willing.answers
    arguments = ["updateTopic", "-n", name_server, "-t", "O", "-o", "true"]

    cluster_wide = await mqadmin(*arguments, "-c", CLUSTER, "-w", "4")
    assert await kv(name_server, "O") == f"Other:4;{GROUP}:4"
    one = await mqadmin(*arguments, "-b", willing.address, "-w", "9")

    assert await kv(name_server, "O") == f"Other:4;{GROUP}:9"
    assert (
        f"set cluster orderConf. isOrder=true, orderConf=[Other:4;{GROUP}:4]" in cluster_wide.lines
    )
    assert f"set broker orderConf. isOrder=true, orderConf=[Other:4;{GROUP}:9]" in one.lines


async def test_ordered_topic_on_one_broker_creates_the_entry(name_server, willing):
    await mqadmin("updateTopic", "-n", name_server, "-b", willing.address, "-t", "O", "-o", "true")

    assert await kv(name_server, "O") == f"{GROUP}:8"


async def test_ordered_topic_needs_a_registered_broker_address(name_server, willing):
    """Clients parse the entry as NAME:QUEUES and would read "localhost:10911:8" wrongly."""
    address = willing.address.replace("127.0.0.1", "localhost")
    arguments = ["updateTopic", "-n", name_server, "-b", address, "-t", "O"]

    ordered = await mqadmin(*arguments, "-o", "true")

    assert ordered.code == 1
    assert f"has no broker {address}; nothing was changed" in ordered.err
    assert await kv(name_server, "O") is None
    assert created(willing) == []
    assert (await mqadmin(*arguments)).code == 0


async def test_reports_a_name_server_that_did_not_store_the_order(name_server, willing):
    [dead] = free_ports(1)

    result = await mqadmin(
        "updateTopic", "-n", f"{name_server};127.0.0.1:{dead}", "-c", CLUSTER, "-t", "O",
        "-o", "true",
    )  # fmt: skip

    assert result.code == 1
    assert f"the name server 127.0.0.1:{dead} did not accept the change" in result.err


@pytest.mark.parametrize("order", ["false", "true"])
async def test_a_broker_takes_precedence_over_a_cluster(name_server, willing, order):
    where = ("-b", willing.address, "-c", "nobodys")
    result = await mqadmin("updateTopic", "-n", name_server, *where, "-t", "New", "-o", order)

    assert result.code == 0, result.err
    assert len(created(willing)) == 1


async def test_update_topic_needs_a_broker_or_a_cluster(name_server):
    result = await mqadmin("updateTopic", "-n", name_server, "-t", "New")

    assert result.code == 1
    assert "needs either a broker or a cluster" in result.err


async def test_error_for_an_unknown_cluster_lists_the_clusters(name_server, willing):
    result = await mqadmin("updateTopic", "-n", name_server, "-c", "nobodys", "-t", "New")

    assert result.code == 1
    assert f"Its clusters: {CLUSTER}." in result.err
    assert created(willing) == []


async def test_update_topic_without_a_leader_changes_nothing(name_server, willing, make_broker):
    other = await make_broker()
    await other.register(name_server, 2, name="Zed")

    result = await mqadmin("updateTopic", "-n", name_server, "-c", CLUSTER, "-t", "New")

    assert result.code == 1
    assert "no leader: Zed; nothing was changed" in result.err
    assert created(willing) == []


async def test_update_topic_names_the_node_that_a_new_group_lacks(name_server, make_broker):
    gone, node = await make_broker(), await make_broker()
    node.figures["waitingFor"] = "n2 at h:1"
    await gone.register(name_server, 1)
    await node.register(name_server, 2)
    await gone._server.close()

    result = await mqadmin("updateTopic", "-n", name_server, "-c", CLUSTER, "-t", "New")

    assert result.code == 1
    assert "is waiting for n2 at h:1" in result.err


async def test_update_topic_reports_the_brokers_reason(name_server, broker):
    broker.answers[Code.UPDATE_AND_CREATE_TOPIC] = lambda _: response(29, "bad name")

    result = await mqadmin("updateTopic", "-n", name_server, "-c", CLUSTER, "-t", "New")

    assert result.code == 1
    assert f"the broker {broker.address} refused: CODE: 29  DESC: bad name" in result.err
    assert result.out == ""


@pytest.mark.parametrize(
    "flags", [["-r", "0"], ["-w", "x"], ["-p", "7"], ["-o", "perhaps"]], ids=" ".join
)
async def test_invalid_flag_is_a_usage_error(name_server, flags):
    result = await mqadmin("updateTopic", "-n", name_server, "-c", "c", "-t", "New", *flags)

    assert result.code == 2
    assert f"'{flags[0]}'" in result.err


# --- deleteTopic --------------------------------------------------------------------------------


def deleted(broker):
    return [c.ext["topic"] for c in broker.asked if c.code == Code.DELETE_TOPIC_IN_BROKER]


async def topics(name_server):
    return (await mqadmin("topicList", "-n", name_server)).lines


async def test_delete_topic_at_every_leader_and_name_server(name_server, broker, make_broker):
    other = await make_broker()
    await other.register(name_server, name="Other", topics=["T", "U"])
    for leader in (broker, other):
        leader.answers[Code.DELETE_TOPIC_IN_BROKER] = lambda _: response(0)

    result = await mqadmin("deleteTopic", "-n", name_server, "-c", CLUSTER, "-t", " T ")

    assert result.code == 0
    assert "is not known" in result.err, "these brokers do not serve the preview"
    assert result.lines == [
        f"delete topic [T] from cluster [{CLUSTER}] success.",
        "delete topic [T] from NameServer success.",
    ]
    assert deleted(broker) == deleted(other) == ["T"]
    assert await topics(name_server) == ["U"]


async def test_delete_topic_continues_after_a_refusal(name_server, broker):
    await broker.register(name_server, topics=["A", "B", "C", "TBW102"])
    broker.answers[Code.DELETE_TOPIC_IN_BROKER] = lambda command: (
        response(29, "a system topic") if command.ext["topic"] == "TBW102" else response(0)
    )

    result = await mqadmin(
        "deleteTopic", "-n", name_server, "-c", CLUSTER, "-t", "A,TBW102,,B", "-t", "C", "-t", "A",
        "--json",
    )  # fmt: skip

    assert result.code == 1
    assert result.json == [{"topic": t, "brokers": [broker.address]} for t in "ABC"]
    assert "topic TBW102 was not deleted everywhere" in result.err
    assert "a system topic" in result.err
    assert await topics(name_server) == ["T", "TBW102"]


async def test_delete_topic_warns_about_an_unknown_topic(name_server, broker):
    broker.answers[Code.DELETE_TOPIC_IN_BROKER] = lambda _: response(0)

    result = await mqadmin("deleteTopic", "-n", name_server, "-c", CLUSTER, "-t", "Odrers")

    assert result.code == 0
    assert f"the name server {name_server} has no topic Odrers" in result.err


@pytest.mark.parametrize(
    ("flags", "complaint"),
    [
        (["-c", "nobodys", "-t", "T"], f"Its clusters: {CLUSTER}."),
        (["-c", CLUSTER, "-t", ","], "-t has no topic name"),
    ],
    ids=["an unknown cluster", "no topic"],
)
async def test_delete_topic_rejects_invalid_input(name_server, broker, flags, complaint):
    result = await mqadmin("deleteTopic", "-n", name_server, *flags)

    assert result.code == 1
    assert complaint in result.err
    assert deleted(broker) == []
