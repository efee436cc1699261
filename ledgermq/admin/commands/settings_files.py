"""`mqadmin exportMetadata`, `exportConfigs`, `updateTopicList`, `updateSubGroupList`: JSON files.

Options, files and texts: the subcommands of the same names of RocketMQ 4.9 and 5.3.
"""

import codecs
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import click
import msgspec

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import BROKER, CLUSTER, chosen_leaders
from ledgermq.base.errors import PeerError
from ledgermq.client.admin.admin import is_own_group
from ledgermq.client.admin.reordering import writable_queues
from ledgermq.client.admin.session import Session
from ledgermq.client.errors import AdminError
from ledgermq.remoting import fastjson
from ledgermq.remoting.bodies.base import Body
from ledgermq.remoting.bodies.group import SubscriptionGroupList, SubscriptionGroupTable
from ledgermq.remoting.bodies.registration import TopicConfigList, TopicConfigSerializeWrapper
from ledgermq.remoting.bodies.route import TopicList
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.names import DLQ_PREFIX, RETRY_PREFIX

from .broker import properties
from .topic_change import warn_of_reordering

_TOPICS, _GROUPS = "topicConfigTable", "subscriptionGroupTable"
_OF_GROUPS = (RETRY_PREFIX, DLQ_PREFIX)
# What `exportConfigs` keeps of a broker's configuration.
_KEYS = (
    *("brokerClusterName", "brokerId", "brokerName", "brokerRole", "fileReservedTime"),
    *("filterServerNums", "flushDiskType", "maxMessageSize", "messageDelayLevel"),
    *("msgTraceTopicName", "slaveReadEnable", "traceOn", "traceTopicEnable", "useTLS"),
    *("autoCreateTopicEnable", "autoCreateSubscriptionGroup"),
)
_FOLDER = click.option(
    "-f",
    "--filePath",
    "folder",
    type=click.Path(path_type=Path, file_okay=False),
    default="/tmp/rocketmq/export",
    show_default=True,
    help="Folder of the file; --json prints it instead.",
)
_FILE = click.option(
    "-f",
    "--filename",
    "path",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    required=True,
    help="A JSON list, or a file of exportMetadata.",
)


# --- export ---------------------------------------------------------------------------------------


@subcommand(
    "exportMetadata",
    help_text="Write the topics and consumer groups of one broker (-b) into a file, or of a cluster"
    " (-c), with the sum of each topic's queues.",
    examples="""
        mqadmin exportMetadata -n 127.0.0.1:9876 -b 127.0.0.1:30911 -f .
        mqadmin exportMetadata -n 127.0.0.1:9876 -c RaftCluster -f . -t   topics only
    """,
)
@BROKER
@CLUSTER
@_FOLDER
@click.option("-t", "--topic", "topics", is_flag=True, help="Only topics.")
@click.option("-g", "--subscriptionGroup", "groups", is_flag=True, help="Only consumer groups.")
@click.option("-s", "--specialTopic", "special", is_flag=True, help="Retry and dead letters too.")
async def export_metadata(
    common: CommonOptions,
    broker_addr: str | None,
    cluster: str | None,
    folder: Path,
    topics: bool,
    groups: bool,
    special: bool,
) -> None:
    """Ask the leaders for their topics (21, 305) and groups (201)."""
    found: dict[str, Any] = {_TOPICS: {}, _GROUPS: {}}
    async with common.session() as session:
        for addr in await chosen_leaders(session, broker_addr, cluster):
            _add(found[_TOPICS], await _topics(session, addr, special=special), "QueueNums")
            _add(found[_GROUPS], await _groups(session, addr), "retryQueueNums")
    name = "metadata.json"
    if topics:
        del found[_GROUPS]
        name = "topic.json"
    elif groups:
        del found[_TOPICS]
        name = "subscriptionGroup.json"
    _write(common, folder / name, found | {"exportTime": int(time.time() * 1000)})


async def _topics(session: Session, addr: str, *, special: bool) -> dict[str, Any]:
    answer = await session.call_broker(addr, RequestCode.GET_SYSTEM_TOPIC_LIST_FROM_BROKER)
    system = set(TopicList.decode(answer.body).topic_list)
    answer = await session.call_broker(addr, RequestCode.GET_ALL_TOPIC_CONFIG)
    table = TopicConfigSerializeWrapper.decode(answer.body).topic_config_table
    return {
        name: msgspec.to_builtins(topic)
        for name, topic in sorted(table.items())
        if name not in system and (special or not name.startswith(_OF_GROUPS))
    }


async def _groups(session: Session, addr: str) -> dict[str, Any]:
    answer = await session.call_broker(addr, RequestCode.GET_ALL_SUBSCRIPTIONGROUP_CONFIG)
    table = SubscriptionGroupTable.decode(answer.body).subscription_group_table
    return {
        name: msgspec.json.decode(group.encode())
        for name, group in sorted(table.items())
        if is_own_group(name)
    }


def _add(known: dict[str, Any], more: Mapping[str, Any], summed: str) -> None:
    """Add the settings of another broker; the numbers whose names end so are added up."""
    for name, settings in more.items():
        before = known.get(name, {})
        sums = {k: v + before.get(k, 0) for k, v in settings.items() if k.endswith(summed)}
        known[name] = settings | sums


@subcommand(
    "exportConfigs",
    help_text="Write the main configuration keys of a cluster's leaders into a file.",
    examples="mqadmin exportConfigs -n 127.0.0.1:9876 -c RaftCluster -f .",
)
@click.option("-c", "--clusterName", "cluster", required=True, help="Every group of this cluster.")
@_FOLDER
async def export_configs(common: CommonOptions, cluster: str, folder: Path) -> None:
    """Ask the leaders (26)."""
    configs = {}
    async with common.session() as session:
        leaders = await session.leaders(cluster)
        for name, addr in leaders.items():
            answer = await session.call_broker(addr, RequestCode.GET_BROKER_CONFIG)
            values = properties(answer.body, addr)
            configs[name] = {key: values[key] for key in _KEYS if key in values}
        table = (await session.cluster_info()).broker_addr_table
    brokers = sum(len(table[name].broker_addrs) for name in leaders if name in table)
    scale = {
        "namesrvSize": len(common.name_servers),
        "masterBrokerSize": len(leaders),
        "slaveBrokerSize": brokers - len(leaders),
    }
    _write(common, folder / "configs.json", {"brokerConfigs": configs, "clusterScale": scale})


def _write(common: CommonOptions, path: Path, value: Mapping[str, Any]) -> None:
    if common.as_json:
        output.show_json(value)
        return
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(msgspec.json.format(msgspec.json.encode(value)) + b"\n")
    except OSError as e:
        raise AdminError(f"{path} cannot be written: {e.strerror}", "Name a folder: -f .") from e
    output.print_line(f"export {path} success")


# --- import ---------------------------------------------------------------------------------------


@subcommand(
    "updateTopicList",
    help_text="Create or change the topics in a file.",
    examples="""
        mqadmin updateTopicList -n 127.0.0.1:9876 -c RaftCluster -f topic.json
    """,
    modifies=True,
)
@BROKER
@CLUSTER
@_FILE
async def update_topic_list(
    common: CommonOptions, broker_addr: str | None, cluster: str | None, path: Path
) -> None:
    """Send the topics to the leaders (18)."""
    body = _read(path, _TOPICS, lambda topics: TopicConfigList(topic_config_list=topics))
    async with common.session() as session:
        leaders = await chosen_leaders(session, broker_addr, cluster)
        with suppress(PeerError):  # the brokers explain what is wrong with the file
            for topic in TopicConfigList.decode(body).topic_config_list:
                queues = writable_queues(topic.write_queue_nums, topic.perm)
                await warn_of_reordering(session, topic.topic_name, leaders, queues)
    code = RequestCode.UPDATE_AND_CREATE_TOPIC_LIST
    await _send(common, broker_addr, cluster, code, body, "topic config")


@subcommand(
    "updateSubGroupList",
    help_text="Create or change the consumer groups in a file.",
    examples="""
        mqadmin updateSubGroupList -n 127.0.0.1:9876 -c RaftCluster -f subscriptionGroup.json
    """,
    modifies=True,
)
@BROKER
@CLUSTER
@_FILE
async def update_sub_group_list(
    common: CommonOptions, broker_addr: str | None, cluster: str | None, path: Path
) -> None:
    """Send the groups to the leaders (225)."""
    body = _read(path, _GROUPS, lambda groups: SubscriptionGroupList(group_config_list=groups))
    code = RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST
    what = "group config" if cluster is None else "subscription group config"
    await _send(common, broker_addr, cluster, code, body, what)


def _read(path: Path, table: str, make: Callable[[list[Any]], Body]) -> bytes:
    """The body of a request with the settings in a file, as a list or in an exported table."""
    try:
        value = fastjson.loads(path.read_bytes().removeprefix(codecs.BOM_UTF8))
    except fastjson.FastJsonError as e:
        raise AdminError(f"{path} is {e.remark}", "Write one: mqadmin exportMetadata -f .") from e
    if isinstance(value, dict) and isinstance(value.get(table), dict):
        value = list(value[table].values())
    if not isinstance(value, list) or not value:
        raise AdminError(
            f"{path} has neither a list nor {table}", "Write one: mqadmin exportMetadata -f ."
        )
    return make(value).encode()


async def _send(
    common: CommonOptions,
    broker_addr: str | None,
    cluster: str | None,
    code: RequestCode,
    body: bytes,
    what: str,
) -> None:
    errors: list[AdminError] = []
    async with common.session() as session:
        leaders = await chosen_leaders(session, broker_addr, cluster)
        for addr in leaders:
            try:
                await session.call_broker(addr, code, body=body)
            except AdminError as e:  # all others are stored, at this broker and at the next ones
                errors.append(e)
                continue
            if not common.as_json:
                output.print_line(
                    f"submit batch of {what} to {addr} success, please check the result later."
                )
    for error in errors[:-1]:
        output.warn(error.problem)
    if errors:
        raise errors[-1]
    if common.as_json:
        output.show_json({"brokers": leaders})
