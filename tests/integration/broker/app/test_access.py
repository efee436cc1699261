"""Who is refused by a broker with aclEnable=true, and what they are told."""

import logging
from pathlib import Path

import msgspec
import pytest
import pytest_asyncio

from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.bodies.acl import RulesBody
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.send import SendMessageRequest, SendMessageRequestV2
from tests.support import until
from tests.support.access import ADMIN, APP, READER, RULES, signed, write_rules
from tests.support.brokers import Brokers
from tests.support.requests import pull_request, send_request, topic_request

pytestmark = pytest.mark.asyncio(loop_scope="module")

STRANGER = Credentials("stranger", "12345678")
WRONG = Credentials(APP.access_key, "another-secret")


def _send_v2(topic: str) -> RemotingCommand:
    """As clients send."""
    fields = SendMessageRequest.of(send_request(topic))
    header = SendMessageRequestV2(**msgspec.structs.asdict(fields))
    return request(Code.SEND_MESSAGE_V2, header.to_ext(), b"x")


def _changed_after_signing() -> RemotingCommand:
    command = signed(APP, send_request("Orders"))
    command.body = b"forged"
    return command


def _claims(signer: Credentials | None, **fields: str) -> RemotingCommand:
    """A request with fields that only a follower may add."""
    command = send_request("Orders")
    command.ext.update(fields)
    return signed(signer, command)


REFUSED = {
    "no keys": (lambda: send_request("Orders"), "No accessKey"),
    "unknown account": (lambda: signed(STRANGER, send_request("Orders")), "No acl config for str"),
    "wrong secret": (lambda: signed(WRONG, send_request("Orders")), "Check signature failed"),
    "changed on the way": (_changed_after_signing, "Check signature failed"),
    "sends to a topic it may only read": (
        lambda: signed(APP, send_request("Bills")), "orders-app: it needs PUB of topic Bills",
    ),
    "reads a denied topic": (
        lambda: signed(READER, pull_request("Secret", 0)), "reader1: it needs SUB of topic Secret",
    ),
    "another group": (
        lambda: signed(APP, pull_request("Orders", 0, consumer_group="others")),
        "SUB of group others",
    ),
    "creates a topic": (lambda: signed(APP, topic_request("New", 1)), "Need admin permission"),
    "changes the configuration": (
        lambda: signed(APP, request(Code.UPDATE_BROKER_CONFIG, {}, b"maxMessageSize=1")),
        "Need admin permission",
    ),
    "changes rules": (
        lambda: signed(APP, request(Code.DELETE_ACL_CONFIG, {"accessKey": "reader1"})),
        "Need admin permission",
    ),
    "claims to be forwarded": (
        lambda: _claims(None, lmqHop="1", lmqClient="127.0.0.1:1"), "No accessKey",
    ),
    "claims to be forwarded, with keys": (
        lambda: _claims(APP, lmqHop="1", lmqClient="127.0.0.1:1"), "which only brokers may",
    ),
    "claims another address": (lambda: _claims(APP, lmqClient="10.0.0.1:1"), "only brokers may"),
    "claims another name": (lambda: _claims(APP, lmqAccount="operator"), "only brokers may"),
}  # fmt: skip
ALLOWED = {
    "sends": lambda: signed(APP, send_request("Orders")),
    "pulls": lambda: signed(APP, pull_request("Orders", 0, consumer_group="orders")),
    "pulls by default": lambda: signed(READER, pull_request("Bills", 0, consumer_group="any")),
    "an operator": lambda: signed(ADMIN, topic_request("New", 1)),
}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def group(tmp_path_factory: pytest.TempPathFactory):
    folder = tmp_path_factory.mktemp("access")
    conf = write_rules(folder)
    async with Brokers(folder, nodes=3, name_servers=1, acl_enable=True, file=conf) as running:
        leader = await running.leader()
        for name in ("Orders", "Bills", "Secret"):
            reply = await running.ask(leader, signed(ADMIN, topic_request(name, 1)))
            assert reply.code == 0, reply.remark
        await running.followers()
        yield running


@pytest.mark.parametrize("case", REFUSED)
@pytest.mark.parametrize("at_follower", [False, True], ids=["leader", "follower"])
async def test_refused(group: Brokers, case: str, at_follower: bool) -> None:
    make, remark = REFUSED[case]
    node = (await group.followers())[0] if at_follower else await group.leader()
    reply = await group.ask(node, make())
    assert reply.code == ResponseCode.NO_PERMISSION
    assert remark in (reply.remark or "")
    assert "secret" not in (reply.remark or "").replace("secretKey", "")


@pytest.mark.parametrize("case", ALLOWED)
@pytest.mark.parametrize("at_follower", [False, True], ids=["leader", "follower"])
async def test_allowed(group: Brokers, case: str, at_follower: bool) -> None:
    node = (await group.followers())[0] if at_follower else await group.leader()
    reply = await group.ask(node, ALLOWED[case]())
    assert reply.code in {ResponseCode.SUCCESS, ResponseCode.PULL_NOT_FOUND}, reply.remark


async def test_plain_sends_take_the_fast_path_and_the_check(group: Brokers) -> None:
    leader = await group.leader()
    fast_path = leader._listener._registry.fast_path
    served: list[int] = []

    def watched(connection: Connection, frames: list[bytes], at: int) -> int:
        served.append(fast_path(connection, frames, at) - at)
        return at + served[-1]

    leader._listener._registry.fast_path = watched
    try:
        for node in (leader, (await group.followers())[0]):
            served.clear()
            assert (await group.ask(node, signed(APP, _send_v2("Orders")))).code == 0
            assert sum(served) == 1  # a node that has just started sends other requests too
            for command in (_send_v2("Orders"), signed(APP, _send_v2("Bills"))):
                reply = await group.ask(node, command)
                assert reply.code == ResponseCode.NO_PERMISSION
            assert sum(served) == 1
    finally:
        leader._listener._registry.fast_path = fast_path


@pytest.mark.parametrize("named", [{}, {"originTopic": "Orders"}, {"originTopic": "Secret"}])
async def test_the_stored_topic_decides_who_may_send_a_message_back(
    group: Brokers, named: dict[str, str]
) -> None:
    """The C++ client names no topic, and Java may omit the topic's namespace."""
    leader = await group.leader()
    for node in (leader, (await group.followers())[0]):
        for topic, code in (("Secret", ResponseCode.NO_PERMISSION), ("Orders", 0)):
            stored = await group.ask(leader, signed(ADMIN, send_request(topic)))
            offset = str(int(stored.ext["msgId"][16:], 16))
            fields = {"group": "orders", "offset": offset, "delayLevel": "0"} | named
            reply = await group.ask(node, signed(APP, request(Code.CONSUMER_SEND_MSG_BACK, fields)))
            assert reply.code == code, reply.remark
            assert not code or "it needs Sub on Topic:Secret" in (reply.remark or "")


async def test_a_message_is_read_by_its_id_with_the_permission_of_its_topic(group: Brokers) -> None:
    leader = await group.leader()
    ids = {}
    for topic in ("Orders", "Secret"):
        for properties in ("", "DELAY\x0118\x02"):
            sent = send_request(topic, properties=properties)
            ids[topic, properties] = (await group.ask(leader, signed(ADMIN, sent))).ext["msgId"]
    for (topic, _), message_id in ids.items():
        for account, may_read in ((APP, topic == "Orders"), (READER, topic != "Secret")):
            fields = {"offset": str(int(message_id[16:], 16))}
            reply = await group.ask(
                leader, signed(account, request(Code.VIEW_MESSAGE_BY_ID, fields))
            )
            assert reply.code == (0 if may_read else ResponseCode.NO_PERMISSION), reply.remark


async def test_the_leader_knows_who_sent_a_forwarded_request(
    group: Brokers, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    follower = (await group.followers())[0]
    assert (await group.ask(follower, signed(ADMIN, topic_request("Named", 1)))).code == 0
    connection = group.client.peek(follower.config.address)
    assert connection is not None
    said = f"request 17 of administrator operator at {connection.local}"
    assert caplog.text.count(said) == 2  # by the follower and the leader


async def test_operators_read_and_change_rules(group: Brokers) -> None:
    node = (await group.followers())[0]

    async def ask(code: int, ext: dict[str, str] | None = None) -> RemotingCommand:
        return await group.ask(node, signed(ADMIN, request(code, ext or {})))

    new = {
        "accessKey": "newcomer",
        "secretKey": "new-secret",
        "topicPerms": "Orders=PUB, Bills=SUB",
    }
    assert (await ask(Code.UPDATE_AND_CREATE_ACL_CONFIG, new)).code == 0
    newcomer = Credentials("newcomer", "new-secret")
    assert (await group.ask(node, signed(newcomer, send_request("Orders")))).code == 0
    rules = await ask(Code.GET_BROKER_CLUSTER_ACL_CONFIG)
    found = {a.access_key: a for a in RulesBody.decode(rules.body).plain_access_configs}
    assert found["newcomer"].topic_perms == ["Orders=PUB", "Bills=SUB"]
    assert b"new-secret" not in rules.body
    version = await ask(Code.GET_BROKER_CLUSTER_ACL_INFO)
    assert '"counter":1' in version.ext["version"]
    assert version.ext["brokerAddr"] == node.config.address

    white = {"globalWhiteAddrs": "127.0.0.1"}
    assert (await ask(Code.UPDATE_GLOBAL_WHITE_ADDRS_CONFIG, white)).code == 0
    assert (await group.ask(node, send_request("Orders"))).code == 0
    assert (await ask(Code.UPDATE_GLOBAL_WHITE_ADDRS_CONFIG, {"globalWhiteAddrs": ""})).code == 0
    assert (await ask(Code.DELETE_ACL_CONFIG, {"accessKey": "newcomer"})).code == 0
    assert (await group.ask(node, signed(newcomer, send_request("Orders")))).code != 0
    # The nodes share the file, and the next test must not meet the white address.
    await until(lambda: all("newcomer" not in a.access.rules.accounts for a in group.apps.values()))


async def test_a_changed_file_counts_without_a_restart(group: Brokers) -> None:
    leader = await group.leader()
    assert leader.config.file is not None
    later = Credentials("later-app", "later-secret")
    more = "  - accessKey: later-app\n    secretKey: later-secret\n    defaultTopicPerm: PUB\n"
    write_rules(leader.config.file.parent, RULES + more)
    await until(lambda: later.access_key in leader.access.rules.accounts, what="the new rules")
    assert (await group.ask(leader, signed(later, send_request("Orders")))).code == 0


async def test_a_running_group_gets_access_control_node_by_node(tmp_path: Path) -> None:
    """Clients that sign are served all the time, by old and new nodes; others only by old ones."""
    conf = write_rules(tmp_path)
    async with Brokers(tmp_path, nodes=3, file=conf) as rolling:
        reply = await rolling.ask(await rolling.leader(), signed(ADMIN, topic_request("Orders", 1)))
        assert reply.code == 0
        for name in rolling.peers:
            await rolling.stop(name)
            rolling._more["acl_enable"] = True
            await rolling.start(name)
            leader = await rolling.leader()
            for node in [leader, *await rolling.followers()]:
                reply = await rolling.ask(node, signed(APP, _send_v2("Orders")))
                assert reply.code == 0, reply.remark
                reply = await rolling.ask(node, _send_v2("Orders"))
                is_open = not (node.config.acl_enable or leader.config.acl_enable)
                assert (reply.code == 0) == is_open
