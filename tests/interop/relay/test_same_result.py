"""Java's mqadmin and ours have the same effect and output with and without the relay."""

import asyncio
import re
from contextlib import asynccontextmanager

import pytest

from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.registry import ProcessorRegistry
from tests.integration.admin.conftest import mqadmin
from tests.integration.proxy.relay.relays import OwnFiles, relaying
from tests.interop import java_client
from tests.support import until
from tests.support.access import ADMIN, signed
from tests.support.brokers import CLUSTER, GROUP, HOST
from tests.support.ports import reserve_port
from tests.support.requests import heartbeat_request, send_request, topic_request

pytestmark = [pytest.mark.interop, pytest.mark.timeout(300)]

KEY = "7F000001ABCD00000000000000000001"
COMMON = f"""
    queryMsgByKey -t T -k order | queryMsgByUniqueKey -t T -i {KEY}
    queryMsgByOffset -t T -b {GROUP} -i 0 -o 0 | resetOffsetByTime -g CG -t T -s 1000
    topicStatus -t T | consumerProgress -g CG | consumerConnection -g CG | topicClusterList -t T
    updateTopic -c -t New -r 2 -w 2 | updateTopic -c -t Gone | deleteTopic -c -t Gone
    updateSubGroup -c -g New -r 3 | updateSubGroup -c -g Gone | deleteSubGroup -c -g Gone
    cleanUnusedTopic -c | cleanExpiredCQ -c
"""
ACCOUNTS = """
    updateAclConfig -c -a newcomer -s newcomer-secret | deleteAccessConfig -c -a orders-app
    updateGlobalWhiteAddr -c -g 192.0.2.7
"""
SETTING = "updateBrokerConfig -c -k fileReservedTime -v 99"
COMMANDS = {
    "4.9.5": COMMON + ACCOUNTS,
    "5.3.3": f"{COMMON}{SETTING} -a true",
    "ours": COMMON + ACCOUNTS + SETTING,
}
# Addresses, offset ids, physical offsets, times, and the hash of a Java object.
VARYING = re.compile(
    r"127\.0\.0\.1( via 127\.0\.0\.1)?:\d+|7F0000010000\w{20}|CommitLog Offset: +\d+"
    r"|\d{4}-\d\d-\d\d \d\d:\d\d:\d\d(,\d+)?|Config@\w+"
)


@asynccontextmanager
async def cluster(folder, has_address):
    """Yield a group with a message and a consumer, its relay, and the resets of that consumer."""
    folder.mkdir()
    shared = {"group_address": f"{HOST}:{reserve_port(-2)}", "group_address_socket_dir": folder}
    async with (
        OwnFiles(folder, nodes=3, name_servers=1, **shared if has_address else {}) as group,
        relaying(await group.name_server()) as relayed,
    ):
        table, resets, handlers = group.name_servers[0].server.table, [], ProcessorRegistry()
        handlers.add(RequestCode.RESET_CONSUMER_CLIENT_OFFSET, lambda _, c: resets.append(c.body))
        relayed.client = RemotingClient(registry=handlers)
        await until(lambda: len(table.member_group(GROUP).broker_addrs) == 3)
        await until(lambda: bool(table.group_addresses(GROUP)) == has_address)
        for command in (
            topic_request("T", 1),
            send_request("T", properties=f"KEYS\x01order\x02UNIQ_KEY\x01{KEY}"),
            heartbeat_request("member", "CG", "T", pops=False),
        ):
            assert (await relayed.ask(signed(ADMIN, command))).code == 0
        await until(lambda: table.route("T") and table.route("%RETRY%CG"))
        yield group, relayed, resets


async def run(tool, address, home):
    """Return the output of each command; a line that each node gets is listed once."""
    lines = [line.strip() for line in re.split(r"[|\n]", COMMANDS[tool]) if line.strip()]
    lines = [line.replace(" -c", f" -c {CLUSTER}") for line in lines]
    if tool == "ours":
        env = {"ROCKETMQ_HOME": str(home)}
        results = [await mqadmin(*line.split(), "-n", address, env=env) for line in lines]
        texts = [result.out + result.err for result in results]
    else:
        texts = await asyncio.to_thread(java_client.mqadmin, tool, address, home, *lines)
    found = {}
    for line, text in zip(lines, texts, strict=True):
        assert not re.search("Exception|[Uu]sage|Error|not exist", text), f"{line}\n{text}"
        rows = [" ".join(row.split()) for row in VARYING.sub("*", text).splitlines()]
        hides_followers = tool != "ours" and " -c " in line
        found[line] = list(dict.fromkeys(rows)) if hides_followers else rows
    return found


def state_of(app):
    topics = {name: (t.write_queue_nums, t.perm) for name, t in app.metadata.topics.items()}
    groups = {name: group.retry_max_times for name, group in app.metadata.groups.items()}
    topics.pop("%RETRY%TOOLS_CONSUMER", None)  # from the heartbeat of a command that takes a second
    return topics, groups, app.node.query_offset("CG", "T", 0), app.config.file.read_text()


@pytest.mark.parametrize("has_address", [False, True], ids=["aliases", "group address"])
@pytest.mark.parametrize("tool", COMMANDS)
async def test_commands_have_the_same_result(jdk, tmp_path, tool, has_address):
    (tmp_path / "conf").mkdir()
    (keys := tmp_path / "conf/tools.yml").touch(0o600)
    keys.write_text(f"accessKey: {ADMIN.access_key}\nsecretKey: {ADMIN.secret_key}\n")
    outputs, states = [], []
    for way in "direct", "relayed":
        async with cluster(tmp_path / way, has_address) as (group, relayed, resets):
            address = relayed.address if way == "relayed" else await group.name_server()
            # Some commands change only the leader, and each cluster elects its own.
            leader = await group.leader()
            apps = sorted(group.apps.values(), key=lambda app: app is not leader)
            outputs.append(await run(tool, address, tmp_path))
            await group.same_metadata()
            accounts = [re.sub(r"\d{13}", "*", text) for text in group.accounts()]
            states.append((accounts, [*map(state_of, apps)], resets))
            assert len(resets) == 1
    assert outputs[1] == outputs[0]
    assert states[1] == states[0]
    assert str(outputs[1]["queryMsgByKey -t T -k order"]).count(KEY) == 1
