"""Asks the members of a consumer group for their queues and handlers (307)."""

import asyncio
from typing import Final

from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.broker.state.clients import ClientTable, Member
from ledgermq.remoting.bodies.consumer import ConsumerRunningInfo
from ledgermq.remoting.client_versions import RUNNING_INFO_VERSION
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.client import ConsumerRunningInfoRequest

from .facts import MemberFacts
from .pacer import REQUEST_UNITS, Pacer

# The members of a larger group are not asked.
MAX_ASKED: Final = 256
_TIMEOUT_MS: Final = 3000
# A longer report is decoded in a thread, and one of more than about 600 queues not at all.
_LONG_BYTES: Final = 8 << 10
_MAX_BYTES: Final = 256 << 10
# The bytes of a report that take one unit of the `Pacer` to decode.
_UNIT_BYTES: Final = 16


async def ask_members(
    clients: ClientTable[Connection], group: str, pacer: Pacer
) -> list[MemberFacts]:
    """Return each member once; two processes with the same client id are two members."""
    known = clients.consumer_group(group)
    connected = list(known.members.items()) if known else []
    asked = connected if len(connected) <= MAX_ASKED else []
    found = await asyncio.gather(*(_ask(*one, group, pacer) for one in asked))
    # A client has two connections if it dials the group address and the node's own.
    members = {
        (m.client_id, m.info.properties.get("PROP_CONSUMER_START_TIMESTAMP")): m
        for m in found
        if m.info is not None
    }
    others = {client_id: MemberFacts(client_id) for client_id in clients.consumer_ids(group)}
    others |= {m.client_id: m for m in sorted(found, key=lambda m: not m.is_silent)}
    for client_id, _ in members:
        others.pop(client_id, None)
    return [*members.values(), *others.values()]


async def _ask(connection: Connection, member: Member, group: str, pacer: Pacer) -> MemberFacts:
    facts = MemberFacts(member.client_id, member.language)
    if member.version < RUNNING_INFO_VERSION:
        return facts
    await pacer.spend(REQUEST_UNITS)
    header = ConsumerRunningInfoRequest(consumer_group=group, client_id=member.client_id)
    command = request(RequestCode.GET_CONSUMER_RUNNING_INFO, header.to_ext())
    try:
        response = await connection.request(command, _TIMEOUT_MS)
        body = response.body if response.code == ResponseCode.SUCCESS else b""
        if _LONG_BYTES < len(body) <= _MAX_BYTES:
            facts.info = await asyncio.to_thread(ConsumerRunningInfo.decode, body)
        elif 0 < len(body) <= _LONG_BYTES:
            await pacer.spend(len(body) // _UNIT_BYTES)
            facts.info = ConsumerRunningInfo.decode(body)
    except PeerError:
        pass  # a malformed report
    except LedgerMQError:
        facts.is_silent = True
    return facts
