"""An update keeps the settings that it omits, and reports those that it changes."""

import json
from functools import partial

import pytest
from msgspec.structs import replace

from ledgermq import Admin
from ledgermq.client.admin import updates
from ledgermq.client.admin.updates import Update
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.command import response

from .conftest import CLUSTER, GROUP, SECOND, mqadmin
from .test_topic_change import created, kv

POLICY = '{"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[15000]}}'


async def run(name_server, text, *more):
    """Run a command that must succeed, by default in the whole cluster."""
    where = () if " -b " in text else ("-c", CLUSTER)
    result = await mqadmin(*text.split(), *more, *where, "-n", name_server)
    assert result.code == 0, result.err
    return result


@pytest.fixture
async def apps(groups):
    return [await groups[name].leader() for name in (GROUP, SECOND)]


def topics(apps):
    found = (app.node.metadata.topics["T"] for app in apps)
    return [(t.read_queue_nums, t.write_queue_nums, t.perm, t.order) for t in found]


async def test_topic_keeps_its_settings_at_each_broker_group(name_server, apps, tmp_path):
    admin = partial(run, name_server)
    flags = "-r 16 -w 12 -p 4 -o true -u true -a +message.type=FIFO"
    await admin(f"updateTopic -b {GROUP} -t T {flags}")
    copied = await admin("updateTopic -t T")
    assert (topics(apps), copied.err) == ([(16, 12, 4, True)] * 2, "")
    assert apps[1].node.metadata.topics["T"].attributes == {"message.type": "FIFO"}
    assert await kv(name_server, "T") == f"{GROUP}:12;{SECOND}:12"

    await admin(f"updateTopic -b {SECOND} -t T -w 20 -p 2")
    expected = [(16, 12, 4, True), (20, 20, 2, True)]
    assert await kv(name_server, "T") == f"{GROUP}:12;{SECOND}:20"
    await mqadmin("updateOrderConf", "-n", name_server, "-t", "T", "-m", "put", "-v", f"{GROUP}:1")
    result = await admin("updateTopic -t T -s true -a +message.type=MIXED")
    assert topics(apps) == expected
    assert await kv(name_server, "T") == f"{GROUP}:1"
    assert result.err.splitlines() == [
        f"mqadmin: changed topic T at {app.config.address}: topicSysFlag 1 -> 3,"
        " message.type FIFO -> MIXED"
        for app in apps
    ]

    path = tmp_path / "topics.json"
    path.write_text('[{"topicName": "T", "topicSysFlag": 0}]')
    assert "topicSysFlag 3 -> 0" in (await admin(f"updateTopicList -f {path}")).err
    assert topics(apps) == expected

    async with Admin(nameserver=name_server) as client:
        await client.create_topic("T", attributes={"message.type": "FIFO"})
        assert topics(apps) == expected
        await client.create_topic("T", writable=True)
        assert topics(apps) == [(16, 12, 6, True), (20, 20, 2, True)]
        await client.create_topic("T", queues=8, readable=True)
    assert topics(apps) == [(8, 8, 6, True)] * 2


@pytest.mark.parametrize(
    ("flags", "expected"),
    [("-w 9", (9, 9, 4)), ("-w 1", (2, 1, 4)), ("-r 1", (1, 1, 4)), ("-r 9", (9, 2, 4))],
)
async def test_route_stands_in_for_a_denied_read_and_every_write_queue_is_read(
    name_server, make_broker, flags, expected
):
    broker = await make_broker()
    await broker.register(name_server, topics=["T"], read_queue_nums=2, write_queue_nums=2, perm=4)
    broker.answers[Code.GET_TOPIC_CONFIG] = lambda _: response(ResponseCode.NO_PERMISSION)
    broker.answers[Code.UPDATE_AND_CREATE_TOPIC] = lambda _: response(0)
    await run(name_server, f"updateTopic -t T {flags}")
    [sent] = created(broker)
    assert (sent.read_queue_nums, sent.write_queue_nums, sent.perm) == expected
    assert not sent.order
    await run(name_server, "updateTopic -t T -o true")
    await run(name_server, f"updateTopic -t T {flags}")
    assert created(broker)[-1].order


async def test_failed_read_changes_nothing(name_server, broker):
    for code in (Code.GET_TOPIC_CONFIG, Code.GET_GROUPS_TO_UPDATE):
        broker.answers[code] = lambda _: response(ResponseCode.SYSTEM_BUSY)
    for words in (["updateTopic", "-t", "T"], ["updateSubGroup", "-g", "stock"]):
        assert (await mqadmin(*words, "-c", CLUSTER, "-n", name_server)).code == 1
    assert {command.code for command in broker.asked} <= broker.answers.keys()


async def test_settings_that_cannot_be_read_must_be_given(name_server, broker, tmp_path):
    reads = Code.GET_ALL_SUBSCRIPTIONGROUP_CONFIG, Code.GET_SUBSCRIPTIONGROUP_CONFIG
    for code in (*reads, Code.AUTH_GET_ACL):
        broker.answers[code] = lambda _: response(ResponseCode.NO_PERMISSION)
    for code in (Code.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, Code.AUTH_CREATE_ACL):
        broker.answers[code] = lambda _: response(0)
    path = tmp_path / "groups.json"
    path.write_text(json.dumps([{"groupName": "stock", "consumeEnable": True}]))
    group, rule = (
        "updateSubGroup -g stock -s true",
        "updateAcl -s User:u -r Topic:T -a Pub -d Allow",
    )
    for line, missing in (
        (group, "--consumeBroadcastEnable, --consumeMessageOrderly, --retryQueueNums"),
        (f"updateSubGroupList -f {path}", "consumeBroadcastEnable, consumeMessageOrderly, retry"),
        (rule, "--sourceIp"),
    ):
        result = await mqadmin(*line.split(), "-c", CLUSTER, "-n", name_server)
        assert result.code == 1
        assert f"Give {missing}" in result.err
    writes = {Code.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, Code.AUTH_CREATE_ACL}
    assert not writes & {command.code for command in broker.asked}
    assert "their defaults" in (await run(name_server, f"{group} -d false -o true -q 1")).err
    await run(name_server, rule, "-i", "")
    assert writes <= {command.code for command in broker.asked}


async def test_partly_refused_file_shows_the_stored_changes(name_server, apps, tmp_path):
    path = tmp_path / "topics.json"
    for topic in "TU":
        await run(name_server, f"updateTopic -t {topic}")
    refused = {"topicName": "U", "perm": 2, "attributes": {"+unknown": "1"}}
    path.write_text(json.dumps([{"topicName": "T", "perm": 4}, refused]))
    result = await mqadmin("updateTopicList", "-c", CLUSTER, "-f", str(path), "-n", name_server)
    assert result.code == 1
    for app in apps:
        assert f"T at {app.config.address}: perm 6 -> 4" in result.err
    assert "6 -> 2" not in result.err


async def test_java_broker_with_a_group_table_that_is_too_long(name_server, broker):
    known = SubscriptionGroupConfig(group_name="stock", consume_message_orderly=True)
    broker.answers |= {
        Code.GET_ALL_SUBSCRIPTIONGROUP_CONFIG: lambda _: response(0, body=bytes(17 << 20)),
        Code.GET_SUBSCRIPTIONGROUP_CONFIG: lambda _: response(0, body=known.encode()),
        Code.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP: lambda _: response(0),
    }
    assert "Orderly=true" in (await run(name_server, "updateSubGroup -g stock -r 3")).out


async def test_long_file_is_sent_in_parts(name_server, broker, tmp_path, monkeypatch):
    monkeypatch.setattr(updates, "_PART", 2)
    codes = [Code.GET_GROUPS_TO_UPDATE, Code.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST]
    broker.answers |= dict.fromkeys(codes, lambda _: response(0))
    path = tmp_path / "groups.json"
    path.write_text(json.dumps([{"groupName": name} for name in "abc"]))
    assert len((await run(name_server, f"updateSubGroupList -f {path}")).lines) == 1
    sent = [(command.code, command.body.count(b"groupName")) for command in broker.asked]
    assert sent == [(code, count) for code in codes for count in (2, 1)]


async def test_error_names_the_invalid_entry_of_a_file(tmp_path):
    path = tmp_path / "topics.json"
    path.write_text('[{"topicName": "T"}, {"topicName": "U", "perm": "all"}]')
    result = await mqadmin("updateTopicList", "-c", CLUSTER, "-f", str(path), "-n", "127.0.0.1:1")
    assert f"{path}, entry 2: " in result.err


async def test_consumer_group_keeps_its_settings(name_server, apps, tmp_path):
    admin = partial(run, name_server)
    await admin(f"updateSubGroup -b {apps[0].config.address} -g stock -o true -s false -r 3")
    before = apps[0].node.metadata.groups["stock"]
    assert not before.consume_broadcast_enable

    result = await admin("updateSubGroup -g stock -p", POLICY)
    assert f"stock at {apps[0].config.address}: groupRetryPolicy null -> " in result.err
    path = tmp_path / "groups.json"
    path.write_text(json.dumps([{"groupName": "stock", "retryQueueNums": 2}]))
    assert "retryQueueNums 1 -> 2" in (await admin(f"updateSubGroupList -f {path}")).err
    for app in apps:
        after = app.node.metadata.groups["stock"]
        assert after.group_retry_policy.customized_retry_policy.next == [15000]
        assert replace(after, group_retry_policy=None) == replace(before, retry_queue_nums=2)

    await apps[0].node.create_group(SubscriptionGroupConfig(group_name="automatic"))
    await admin("updateSubGroup -g automatic -r 1")
    assert apps[0].node.metadata.groups["automatic"].consume_broadcast_enable


async def test_rule_keeps_its_source_addresses(name_server, groups):
    admin = partial(run, name_server)
    await admin("createUser -u shop -p long-password")
    await admin("createAcl -s User:shop -r Topic:T -a Pub -d Allow -i 10.0.0.0/8")

    async def addresses():
        rules = (await admin("getAcl -s User:shop --json")).json
        return {rule["resource"]: rule["sourceIps"] for rule in rules}

    result = await admin("updateAcl -s User:shop -r topic:T,Topic:U -a Pub,Sub -d Allow")
    assert await addresses() == {"Topic:T": ["10.0.0.0/8"], "Topic:U": []}
    assert result.err.endswith(f"shop for Topic:T at {CLUSTER}: actions Pub -> Pub,Sub\n")
    result = await admin("updateAcl -s User:shop -r Topic:T -a Pub,Sub -d Deny")
    assert "decision Allow -> Deny, still only for 10.0.0.0/8" in result.err
    result = await admin("updateAcl -s User:shop -r Topic:T -a Pub,Sub -d Allow -i", "")
    assert await addresses() == {"Topic:T": [], "Topic:U": []}
    assert "sourceIps 10.0.0.0/8 -> (all)" in result.err


@pytest.mark.parametrize("change", ["+order.by=key", "order.by=key"])
def test_an_attribute_needs_no_sign(change: str) -> None:
    group = SubscriptionGroupConfig(group_name="G", attributes={"order.by": "queue"})
    assert list(Update(group, group).differences([change])) == ["order.by queue -> key"]
    assert Update(None, group).inherited([change]) == []
