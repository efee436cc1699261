"""`mqadmin exportMetadata`, `exportConfigs`, `updateTopicList`, `updateSubGroupList`: JSON files.

Options, files and texts: the subcommands of the same names of RocketMQ 4.9 and 5.3.
"""

import codecs
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import click
import msgspec
from msgspec.structs import replace

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import BROKER, CLUSTER, chosen_leaders
from ledgermq.base.errors import PeerError
from ledgermq.client.admin import previews
from ledgermq.client.admin.brokers import broker_config
from ledgermq.client.admin.groups import group_table, put_groups
from ledgermq.client.admin.hidden_messages import reporting_queues
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.topics import put_topics, system_topics, topic_table
from ledgermq.client.admin.updates import (
    Update,
    as_map,
    group_updates,
    parts_of,
    queues_after,
    require_given,
    topic_updates,
)
from ledgermq.client.errors import AdminError
from ledgermq.remoting import fastjson
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig, SubscriptionGroupList
from ledgermq.remoting.bodies.registration import TopicConfig, TopicConfigList
from ledgermq.remoting.names import DLQ_PREFIX, RETRY_PREFIX, is_broker_group

from .topic_change import FORCE, warn_of_reordering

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
    """Ask the leaders for their topics and groups."""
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
    system = await system_topics(session, addr)
    table = (await topic_table(session, addr)).topic_config_table
    return {
        name: msgspec.to_builtins(topic)
        for name, topic in sorted(table.items())
        if name not in system and (special or not name.startswith(_OF_GROUPS))
    }


async def _groups(session: Session, addr: str) -> dict[str, Any]:
    table = await group_table(session, addr)
    return {
        name: msgspec.json.decode(group.encode())
        for name, group in sorted(table.items())
        if not is_broker_group(name)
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
    """Ask the leaders."""
    configs = {}
    async with common.session() as session:
        leaders = await session.leaders(cluster)
        for name, addr in leaders.items():
            values = await broker_config(session, addr)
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
    help_text="Create or change the topics in a file. An omitted key keeps its setting.",
    examples="""
        mqadmin updateTopicList -n 127.0.0.1:9876 -c RaftCluster -f topic.json
    """,
    modifies=True,
)
@BROKER
@CLUSTER
@_FILE
@FORCE
async def update_topic_list(
    common: CommonOptions, broker_addr: str | None, cluster: str | None, path: Path, force: bool
) -> None:
    """Send the topics to the leaders."""
    entries = _read(path, _TOPICS, TopicConfig)
    async with common.session() as session, AsyncExitStack() as reports:

        async def plan(
            leaders: list[str], *, warns: bool = False
        ) -> dict[str, _Batch[TopicConfig]]:
            batches = {addr: _Batch[TopicConfig]() for addr in leaders}
            for entry in entries:
                name = entry.settings.topic_name
                updates = await topic_updates(
                    session, leaders, name, TopicConfig().write_queue_nums
                )
                entry.add_to(batches, f"topic {name}", updates)
                if warns:
                    if any(update.before for update in updates.values()):
                        changes = as_map(entry.attribute_changes())
                        await common.preview(
                            previews.of_topic_change(session, name, leaders, changes)
                        )
                    await warn_of_reordering(session, name, queues_after(updates))
                    await reports.enter_async_context(
                        reporting_queues(session, updates, output.warn)
                    )
            return batches

        async def put(addr: str, topics: list[TopicConfig]) -> None:
            await put_topics(session, addr, TopicConfigList(topic_config_list=topics), force=force)

        batches = await plan(await chosen_leaders(session, broker_addr, cluster), warns=True)
        await _send(common, batches, plan, put, "topic config")


@subcommand(
    "updateSubGroupList",
    help_text="Create or change the consumer groups in a file. An omitted key keeps its setting.",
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
    """Send the groups to the leaders."""
    entries = _read(path, _GROUPS, SubscriptionGroupConfig)
    names = [entry.settings.group_name for entry in entries]
    async with common.session() as session:

        async def plan(leaders: list[str]) -> dict[str, _Batch[SubscriptionGroupConfig]]:
            batches = {addr: _Batch[SubscriptionGroupConfig]() for addr in leaders}
            new = [SubscriptionGroupConfig(group_name=name) for name in names]
            updates = await group_updates(session, leaders, new)
            for name, entry in zip(names, entries, strict=True):
                entry.add_to(batches, f"consumer group {name}", updates[name])
            return batches

        async def put(addr: str, groups: list[SubscriptionGroupConfig]) -> None:
            await put_groups(session, addr, SubscriptionGroupList(group_config_list=groups))

        what = "group config" if cluster is None else "subscription group config"
        batches = await plan(await chosen_leaders(session, broker_addr, cluster))
        await _send(common, batches, plan, put, what)


@dataclass
class _Batch[S: (TopicConfig, SubscriptionGroupConfig)]:
    """The settings for one broker, and the differences that they make, by subject."""

    settings: list[S] = field(default_factory=list)
    differences: dict[str, list[str]] = field(default_factory=dict)


@dataclass
class _Entry[S: (TopicConfig, SubscriptionGroupConfig)]:
    """The settings of a topic or a consumer group in a file: decoded, and as written."""

    settings: S
    written: Mapping[str, object]

    def attribute_changes(self) -> list[str]:
        """Return the written attributes, each as "+name=value" or "-name"."""
        return [
            name if name.startswith("-") else f"+{name.removeprefix('+')}={value}"
            for name, value in self.settings.attributes.items()
        ]

    def add_to(
        self, batches: Mapping[str, _Batch[S]], subject: str, updates: Mapping[str, Update[S]]
    ) -> None:
        """Apply the written keys to the update of each broker, and add the result to its batch."""
        kind = type(self.settings)
        given = {
            name: getattr(self.settings, name)
            for name, key in zip(kind.__struct_fields__, kind.__struct_encode_fields__, strict=True)
            if self.written.get(key) is not None
        }
        require_given(subject, updates.values(), given)
        own, changes = given.pop("attributes", {}), self.attribute_changes()
        for addr, update in updates.items():
            update.set(**given)
            attributes = as_map(update.inherited(changes)) | own
            batches[addr].settings.append(replace(update.after, attributes=attributes))
            batches[addr].differences[subject] = list(update.differences(changes))


def _read[S: (TopicConfig, SubscriptionGroupConfig)](
    path: Path, table: str, kind: type[S]
) -> list[_Entry[S]]:
    """Return the settings in a file, a list or an exported table; the brokers check the values."""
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
    entries = []
    for number, entry in enumerate(value, 1):
        try:
            entries.append(_Entry(kind.decode(msgspec.json.encode(entry)), entry))
        except PeerError as e:
            raise AdminError(f"{path}, entry {number}: {e.remark}", "Correct that entry") from e
    return entries


async def _made[S: (TopicConfig, SubscriptionGroupConfig)](
    addr: str, batch: _Batch[S], plan: Callable[[list[str]], Awaitable[Mapping[str, _Batch[S]]]]
) -> dict[str, list[str]]:
    """Return the changes of a partly refused batch; its error may not name all refused entries."""
    try:
        left = (await plan([addr]))[addr].differences
    except AdminError as e:
        output.warn(f"the changes at {addr} are unknown: {e.problem}")
        return {}
    return {
        subject: [change for change in changes if change not in left[subject]]
        for subject, changes in batch.differences.items()
    }


async def _send[S: (TopicConfig, SubscriptionGroupConfig)](
    common: CommonOptions,
    batches: Mapping[str, _Batch[S]],
    plan: Callable[[list[str]], Awaitable[Mapping[str, _Batch[S]]]],
    put: Callable[[str, list[S]], Awaitable[None]],
    what: str,
) -> None:
    errors: list[AdminError] = []
    for addr, batch in batches.items():
        count = len(errors)
        for part in parts_of(batch.settings):
            try:
                await put(addr, part)
            except AdminError as e:  # all others are stored, at this broker and at the next ones
                errors.append(e)
        is_whole = len(errors) == count
        if is_whole and not common.as_json:
            output.print_line(
                f"submit batch of {what} to {addr} success, please check the result later."
            )
        made = batch.differences if is_whole else await _made(addr, batch, plan)
        for subject, differences in made.items():
            output.show_changes(subject, addr, differences)
    for error in errors[:-1]:
        output.warn(error.problem)
    if errors:
        raise errors[-1]
    if common.as_json:
        output.show_json({"brokers": list(batches)})
