"""Operations on connected consumers and producers."""

from functools import partial

from msgspec.structs import replace

from ledgermq.base.errors import LedgerMQError
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.consumer import (
    Connection,
    ConsumerConnection,
    ConsumerRunningInfo,
    ProducerConnection,
    ProducerInfo,
    ProducerTable,
)
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.client import (
    ConsumerConnectionRequest,
    ConsumerRunningInfoRequest,
    ProducerConnectionRequest,
)

from .groups import GROUP_UNKNOWN, groups_of
from .session import Session, readable_address


async def consumers_at(session: Session, address: str, group: str) -> ConsumerConnection | None:
    """Return the consumers of a group that are connected to one broker; None if there is none."""
    code = RequestCode.GET_CONSUMER_CONNECTION_LIST
    header = ConsumerConnectionRequest(consumer_group=group)
    return await session.find(address, code, ConsumerConnection, header, *GROUP_UNKNOWN)


async def connections_of(session: Session, group: str) -> list[ConsumerConnection]:
    """Return a group's connected consumers from each leader that has some."""
    return list((await session.at_leaders(partial(consumers_at, group=group))).values())


async def connected_consumers(
    session: Session, group: str, address: str | None = None
) -> ConsumerConnection | None:
    """Return a group's consumers at one broker or at all leaders, sorted; None if there is none."""
    if address is None:
        parts = await connections_of(session, group)
    else:
        parts = list(filter(None, [await consumers_at(session, address, group)]))
    if not parts:
        return None
    clients = {client.client_id: client for part in parts for client in part.connection_set}
    return replace(
        parts[0],
        connection_set=[client for _, client in sorted(clients.items())],
        subscription_table={t: s for part in parts for t, s in part.subscription_table.items()},
    )


async def consumers_of(
    session: Session, group: str, address: str | None = None
) -> ConsumerConnection:
    """Like `connected_consumers`, but raise AdminError if there is none."""
    if found := await connected_consumers(session, group, address and address.strip()):
        return found
    raise AdminError(
        f"no consumer of the group {group} is connected",
        "Start one, or list the groups: mqadmin consumerProgress",
    )


async def is_broadcasting(session: Session, group: str) -> bool:
    """Whether a consumer group has connected members that keep their offsets themselves."""
    return any(c.message_model == "BROADCASTING" for c in await connections_of(session, group))


async def clustering_groups_of(session: Session, topic: str) -> list[str]:
    """Like `groups_of`, but only those whose offsets the brokers keep."""
    return [g for g in await groups_of(session, topic) if not await is_broadcasting(session, g)]


async def running_info(
    session: Session, group: str, client_id: str, *, jstack: bool = False
) -> ConsumerRunningInfo:
    """Return what a consumer reports of itself.

    Raises:
        AdminError: it is not connected, or does not respond.
    """
    code = RequestCode.GET_CONSUMER_RUNNING_INFO
    header = ConsumerRunningInfoRequest(
        consumer_group=group, client_id=client_id, jstack_enable=jstack
    )
    # A consumer is connected only to the brokers of its topics; others refuse with this code.
    found = await session.at_leaders(
        lambda s, address: s.find(
            address, code, ConsumerRunningInfo, header, ResponseCode.SYSTEM_ERROR
        )
    )
    if not found:
        raise AdminError(
            f"no consumer {client_id} of the group {group} is connected",
            f"List them: mqadmin consumerConnection -g {group}",
        )
    return next(iter(found.values()))


async def is_orderly(session: Session, group: str, client_id: str) -> bool | None:
    """Whether a consumer has an orderly listener; None if it does not respond."""
    try:
        info = await running_info(session, group, client_id)
    except LedgerMQError:
        return None
    return info.properties.get("PROP_CONSUMEORDERLY") == "true"


async def producers_of(session: Session, group: str, topic: str) -> list[Connection]:
    """Return the producers of a group that are connected to a topic's brokers, sorted."""
    code = RequestCode.GET_PRODUCER_CONNECTION_LIST
    header = ProducerConnectionRequest(producer_group=group)
    clients: dict[str, Connection] = {}
    for address in filter(None, map(readable_address, (await session.route(topic)).broker_datas)):
        absent = ResponseCode.SYSTEM_ERROR
        if found := await session.find(address, code, ProducerConnection, header, absent):
            clients |= {client.client_id: client for client in found.connection_set}
    return [client for _, client in sorted(clients.items())]


async def producers_at(session: Session, address: str) -> dict[str, list[ProducerInfo]]:
    """Return the producers that are connected to one broker, by group."""
    return (await session.read(address, RequestCode.GET_ALL_PRODUCER_INFO, ProducerTable)).data
