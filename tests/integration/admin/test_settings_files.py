"""Topics, consumer groups and configurations in JSON files."""

import json

import pytest

from ledgermq.remoting.bodies.group import (
    SubscriptionGroupConfig,
    SubscriptionGroupList,
    SubscriptionGroupTable,
)
from ledgermq.remoting.bodies.registration import (
    TopicConfig,
    TopicConfigList,
    TopicConfigSerializeWrapper,
)
from ledgermq.remoting.bodies.route import TopicList
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.command import response

from .conftest import CLUSTER, mqadmin

TOPICS = [
    TopicConfig(topic_name="T", read_queue_nums=2, write_queue_nums=2),
    TopicConfig(topic_name="%RETRY%stock"),
    TopicConfig(topic_name="SELF_TEST_TOPIC"),
]
GROUPS = [
    SubscriptionGroupConfig(group_name=name)
    for name in ("stock", "TOOLS_CONSUMER", "CID_RMQ_SYS_X")
]


@pytest.fixture
def broker(broker):
    topics = TopicConfigSerializeWrapper(topic_config_table={t.topic_name: t for t in TOPICS})
    groups = SubscriptionGroupTable(subscription_group_table={g.group_name: g for g in GROUPS})
    system = TopicList(topic_list=["SELF_TEST_TOPIC"])
    config = b"brokerName=RaftNode00\nbrokerId=0\nlistenPort=1\n"
    broker.answers |= {
        Code.GET_ALL_TOPIC_CONFIG: lambda _: response(0, body=topics.encode()),
        Code.GET_SYSTEM_TOPIC_LIST_FROM_BROKER: lambda _: response(0, body=system.encode()),
        Code.GET_ALL_SUBSCRIPTIONGROUP_CONFIG: lambda _: response(0, body=groups.encode()),
        Code.GET_BROKER_CONFIG: lambda _: response(0, body=config),
        Code.UPDATE_AND_CREATE_TOPIC_LIST: lambda _: response(0),
        Code.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST: lambda _: response(0),
    }
    return broker


async def test_exported_settings_can_be_imported(name_server, broker, tmp_path):
    where = ("-n", name_server, "-c", CLUSTER)
    result = await mqadmin("exportMetadata", *where, "-f", str(tmp_path))
    path = tmp_path / "metadata.json"
    assert result.out == f"export {path} success\n", result.err

    for command, code, sent, table in (
        ("updateTopicList", Code.UPDATE_AND_CREATE_TOPIC_LIST, TopicConfigList, TOPICS),
        (
            "updateSubGroupList",
            Code.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST,
            SubscriptionGroupList,
            GROUPS,
        ),
    ):
        result = await mqadmin(command, *where, "-f", str(path))
        assert f"to {broker.address} success, please check the result later" in result.out
        (put,) = (asked for asked in broker.asked if asked.code == code)
        (found,) = (list(getattr(sent.decode(put.body), f)) for f in sent.__struct_fields__)
        assert found == table[:1]


async def test_reads_files_with_comments_and_a_last_comma(name_server, broker, tmp_path):
    path = tmp_path / "topics.json"
    path.write_text('// orders\n[\n  {"topicName": "Orders", "perm": 4},\n]\n')
    result = await mqadmin("updateTopicList", "-n", name_server, "-c", CLUSTER, "-f", str(path))
    assert result.code == 0, result.err
    (sent,) = TopicConfigList.decode(broker.asked[-1].body).topic_config_list
    assert (sent.topic_name, sent.perm) == ("Orders", 4)


@pytest.mark.parametrize(
    ("flags", "topics", "groups"),
    [("-t", ["T"], None), ("-t -s", ["%RETRY%stock", "T"], None), ("-g", None, ["stock"])],
)
async def test_exports_what_the_flags_say(name_server, broker, flags, topics, groups):
    where = ("-n", name_server, "-b", broker.address)
    found = (await mqadmin("exportMetadata", *where, *flags.split(), "--json")).json
    assert isinstance(found.pop("exportTime"), int)
    names = {table: list(settings) for table, settings in found.items()}
    wanted = {"topicConfigTable": topics, "subscriptionGroupTable": groups}
    assert names == {table: known for table, known in wanted.items() if known}


async def test_a_cluster_has_the_sum_of_the_queues(name_server, broker, make_broker):
    other = await make_broker()
    other.answers = broker.answers
    await other.register(name_server, name="RaftNode01")
    found = (await mqadmin("exportMetadata", "-n", name_server, "-c", CLUSTER, "--json")).json
    topic = found["topicConfigTable"]["T"]
    assert (topic["readQueueNums"], topic["writeQueueNums"], topic["perm"]) == (4, 4, 6)


async def test_exports_the_main_keys_of_the_configuration(name_server, broker, tmp_path):
    await mqadmin("exportConfigs", "-n", name_server, "-c", CLUSTER, "-f", str(tmp_path / "new"))
    assert json.loads((tmp_path / "new" / "configs.json").read_bytes()) == {
        "brokerConfigs": {"RaftNode00": {"brokerName": "RaftNode00", "brokerId": "0"}},
        "clusterScale": {"namesrvSize": 1, "masterBrokerSize": 1, "slaveBrokerSize": 0},
    }


@pytest.mark.parametrize(
    ("text", "says"),
    [("{", "is not JSON"), ("[]", "neither a list nor"), ('{"a":1}', "neither a list nor")],
)
async def test_a_file_without_topics_is_refused(name_server, broker, tmp_path, text, says):
    path = tmp_path / "topic.json"
    path.write_text(text)
    result = await mqadmin("updateTopicList", "-n", name_server, "-c", CLUSTER, "-f", str(path))
    assert result.code == 1
    assert says in result.err
    assert broker.asked == []


async def test_a_refused_topic_stops_no_other_broker(name_server, broker, make_broker, tmp_path):
    second = await make_broker()
    second.answers = dict(broker.answers)
    await second.register(name_server, name="RaftNode01")
    broker.answers[Code.UPDATE_AND_CREATE_TOPIC_LIST] = lambda _: response(29, "refused: B")
    path = tmp_path / "topics.json"
    path.write_text('[{"topicName": "B"}, {"topicName": "T"}]')
    result = await mqadmin("updateTopicList", "-n", name_server, "-c", CLUSTER, "-f", str(path))
    assert result.code == 1
    assert f"{broker.address} refused: " in result.err
    assert f"to {second.address} success" in result.out
