"""Gives a new consumer group the attributes that its consumer needs, and checks an existing one."""

from collections.abc import Mapping
from functools import partial

from msgspec.structs import replace

from ledgermq.client.consumer.queue_calls import QueueCalls
from ledgermq.client.errors import InvalidArgument
from ledgermq.client.result import MessageQueue
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.headers.client import GroupRequest, PutGroupRequest


async def read_group(
    calls: QueueCalls, group: str, source: MessageQueue, timeout_ms: int
) -> SubscriptionGroupConfig:
    """Return the settings of a consumer group at the broker group of a source."""
    code, header = RequestCode.GET_SUBSCRIPTIONGROUP_CONFIG, GroupRequest(group=group)
    reply = await calls.ask("read the consumer group", source, code, header, timeout_ms)
    return SubscriptionGroupConfig.decode(reply.body)


async def ensure_attributes(
    calls: QueueCalls,
    group: str,
    source: MessageQueue,
    wanted: Mapping[str, str],
    timeout_ms: int,
) -> None:
    """Set the attributes at the broker group of a source, unless the consumer group is in use.

    A heartbeat may have created the consumer group, so only its offsets show that it is in use.

    Raises:
        InvalidArgument: it is in use, and has other attributes.
    """
    read = partial(read_group, calls, group, source, timeout_ms)
    settings = await read()
    if wanted.items() <= settings.attributes.items():
        return
    changes = {f"+{name}": value for name, value in wanted.items()}
    if not settings.is_ordered_by_key:
        code = RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP
        header = PutGroupRequest(lmq_if_unused=True)
        body = replace(settings, attributes=changes).encode()
        await calls.ask("create the consumer group", source, code, header, timeout_ms, body)
    if not wanted.items() <= (await read()).attributes.items():
        text = ",".join(map("=".join, changes.items()))
        raise InvalidArgument(
            f"the consumer group {group} exists at {source.broker_name} with other attributes",
            f"Choose a new group, or run: mqadmin updateSubGroup -c CLUSTER -g {group}"
            f" --attributes {text}",
        )
