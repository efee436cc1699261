"""Gives a new consumer group the attributes that its consumer needs, and checks an existing one."""

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from ledgermq.client.errors import InvalidArgument
from ledgermq.client.result import MessageQueue
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.headers.base import Header
from ledgermq.remoting.headers.client import GroupRequest

from .queue_calls import QueueCalls


async def ensure_attributes(
    calls: QueueCalls,
    group: str,
    queues: Iterable[MessageQueue],
    wanted: Mapping[str, str],
    timeout_ms: int,
) -> None:
    """Set the attributes at the broker group of these queues, unless the consumer group is in use.

    A heartbeat may have created the consumer group, so only its offsets show that it is in use.

    Raises:
        InvalidArgument: it is in use, and has other attributes.
    """
    first, *_ = queues = sorted(queues)

    async def read() -> SubscriptionGroupConfig:
        code, header = RequestCode.GET_SUBSCRIPTIONGROUP_CONFIG, GroupRequest(group=group)
        reply = await calls.ask("read the consumer group", first, code, header, timeout_ms)
        return SubscriptionGroupConfig.decode(reply.body)

    settings = await read()
    if wanted.items() <= settings.attributes.items():
        return
    changes = {f"+{name}": value for name, value in wanted.items()}
    offsets = [await calls.committed(queue, timeout_ms) for queue in queues]
    if not settings.is_ordered_by_key and all(offset is None for offset in offsets):
        code = RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP
        body = replace(settings, attributes=changes).encode()
        await calls.ask("create the consumer group", first, code, Header(), timeout_ms, body)
    elif not wanted.items() <= (await read()).attributes.items():  # another member was faster
        text = ",".join(map("=".join, changes.items()))
        raise InvalidArgument(
            f"the consumer group {group} exists at {first.broker_name} with other attributes",
            f"Choose a new group, or run: mqadmin updateSubGroup -c CLUSTER -g {group}"
            f" --attributes {text}",
        )
