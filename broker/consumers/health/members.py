"""Asks the members of a consumer group for their queues and handlers (307)."""

import asyncio
from typing import Final

from ledgermq.base import budget
from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.base.tasks import gather
from ledgermq.broker.state.clients import ClientTable
from ledgermq.broker.state.members import Member
from ledgermq.remoting.bodies.consumer import ConsumerRunningInfo, ProcessQueueInfo
from ledgermq.remoting.client_versions import RUNNING_INFO_VERSION
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.client import ConsumerRunningInfoRequest

from .facts import MemberFacts

# The members of a larger group are not asked.
MAX_ASKED: Final = 256
_TIMEOUT_MS: Final = 3000
# A longer report is decoded in a thread, and one of more than about 600 queues not at all.
_LONG_BYTES: Final = 8 << 10
# A larger report of a member is ignored, so causes lack that client and its stack.
_MAX_BYTES: Final = 256 << 10
# A Go handler that fails without a pause is between two deliveries in about one report of five.
_GO_SAMPLES: Final = 30
# Only these properties tell two processes with one id from two connections of one process.
_OF_PROCESS: Final = "PROP_CONSUMER_START_TIMESTAMP", "PROP_CLIENT_VERSION"


async def ask_members(
    clients: ClientTable[Connection], group: str, turn: asyncio.Lock
) -> list[MemberFacts]:
    """Return each member once; two processes with the same client id are two members.

    All inspections share `turn`, so that one loop iteration handles few requests and reports.
    """
    known = clients.consumer_group(group)
    connected = list(known.members.items()) if known else []
    asked = connected if len(connected) <= MAX_ASKED else []
    found = await gather(*(_report_of(*one, group, turn) for one in asked))
    # A client has two connections if it dials the group address and the node's own.
    members = {
        (m.client_id, *map(m.info.properties.get, _OF_PROCESS)): m
        for m in found
        if m.info is not None
    }
    others = {client_id: MemberFacts(client_id) for client_id in clients.consumer_ids(group)}
    # Of two connections with one id, one that has responded replaces a silent one.
    others |= {m.client_id: m for m in sorted(found, key=lambda m: not m.is_silent)}
    for member in members.values():
        others.pop(member.client_id, None)
    # A connection without a report may be a second process with the id of a member.
    others |= {m.client_id: m for m in found if m.may_report_later}
    return [*members.values(), *others.values()]


async def _report_of(
    connection: Connection, member: Member, group: str, turn: asyncio.Lock
) -> MemberFacts:
    """Ask a member; ask Go's again to see whether its ordered handler returns.

    Go reports no failures, and may retry without a pause. But between two deliveries it reports
    the message as waiting again.
    """
    facts = await _ask(connection, member, group, turn)
    queues = facts.info.mq_table if facts.info and member.language == "GO" else {}
    in_handler = {
        q: s.transaction_msg_min_offset for q, s in queues.items() if s.transaction_msg_count
    }
    end_ms = mono_ms() + _TIMEOUT_MS
    for _ in range(_GO_SAMPLES):
        is_open = in_handler and mono_ms() < end_ms
        info = (await _ask(connection, member, group, turn)).info if is_open else None
        if info is None:
            break
        for queue, offset in list(in_handler.items()):
            state = info.mq_table.get(queue, ProcessQueueInfo())
            if not state.transaction_msg_count or state.transaction_msg_min_offset != offset:
                del in_handler[queue]
                if state.cached_msg_count and state.cached_msg_min_offset == offset:
                    queues[queue] = state
    return facts


async def _ask(
    connection: Connection, member: Member, group: str, turn: asyncio.Lock
) -> MemberFacts:
    facts = MemberFacts(member.client_id, member.language)
    if member.version < RUNNING_INFO_VERSION:
        return facts
    async with turn:
        await budget.pause()
    header = ConsumerRunningInfoRequest(consumer_group=group, client_id=member.client_id)
    command = request(RequestCode.GET_CONSUMER_RUNNING_INFO, header.to_ext())
    try:
        response = await connection.request(command, _TIMEOUT_MS)
        body = response.body if response.code == ResponseCode.SUCCESS else b""
        if _LONG_BYTES < len(body) <= _MAX_BYTES:
            facts.info = await asyncio.to_thread(ConsumerRunningInfo.decode, body)
        elif 0 < len(body) <= _LONG_BYTES:
            async with turn:
                await budget.pause()
                facts.info = ConsumerRunningInfo.decode(body)
        facts.may_report_later = response.code == ResponseCode.SUCCESS and not body
    except PeerError:
        facts.may_report_later = True
    except LedgerMQError:
        facts.is_silent = True
    return facts
