"""Relays one client's requests for the name servers, for a named node, and for each node."""

import asyncio
from collections.abc import Collection
from contextlib import aclosing, suppress
from functools import partial
from typing import Final

from ledgermq.base.errors import ConnectError, LedgerMQError
from ledgermq.base.net.addresses import join_address, split_address
from ledgermq.remoting.bodies.route import (
    BrokerData,
    ClusterInfo,
    TopicList,
    TopicRouteData,
    group_of,
)
from ledgermq.remoting.codes import RequestCode, ResponseCode, permission_of
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.confirmed_rights import ask_brokers
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.forwarding import max_fields_bytes
from ledgermq.remoting.headers.relay import (
    DIALLED_FIELD,
    NODE_FIELD,
    RELAY_FIELD,
    SENT_FIELD,
)
from ledgermq.remoting.hedged_requests import PATIENCE_S, ask_in_turn
from ledgermq.remoting.relay_links import LinkPool
from ledgermq.remoting.shared_limits import SMALL_BYTES

from .addresses import merge_names, readdress_brokers
from .context import Context, ip_of
from .group import Group
from .requests import FILE_ACCOUNTS

# Java's client closes a connection after 3 s without a route, and loses its held pulls.
_NAME_SERVERS_MS: Final = 1400
_NODE_MS: Final = 120_000
# For each node. Java's mqadmin waits 5 s for all.
_CHANGE_S: Final = 2.0


class Lookups:
    """A client shares the relay's links while it asks only for routes.

    Then it needs its own, because a name server adapts routes to a connection's earlier requests.
    """

    def __init__(self, relay: Context, client: Connection) -> None:
        self._relay = relay
        self._client = client
        self._own = LinkPool(relay.dialler, ip_of(client.remote))
        self._links = relay.route_links

    async def ask_node(self, address: str, command: RemotingCommand) -> RemotingCommand:
        """Return the response of a registered node; the relay dials no other address."""
        directory = self._relay.directory
        if address not in directory.group_names:
            await directory.refresh()
        if (group := directory.group_names.get(address)) is None:
            return _unreachable(ConnectError(address, "no broker has registered this address"))
        try:
            return await self._own.ask(command, _NODE_MS, group, address)
        except LedgerMQError as e:
            return _unreachable(e)

    async def ask_each_node(self, group: Group, change: RemotingCommand) -> RemotingCommand:
        """Change the nodes in turn, because they may share a file; an error names those missed."""
        await self._relay.directory.refresh()
        done: dict[str, RemotingCommand] = {}
        failed: dict[str, RemotingCommand] = {}
        for address in dict.fromkeys([*group.nodes, *group.watched]):
            try:
                async with asyncio.timeout(_CHANGE_S):
                    reply = await self._own.ask(change, _NODE_MS, group.name, address)
            except (LedgerMQError, TimeoutError) as e:
                reply = response(ResponseCode.SYSTEM_ERROR, str(e) or "no response in time")
            (failed if reply.code else done)[address] = reply
        error = max(failed.values(), key=lambda reply: reply.code, default=None)
        if not (done or (error and error.code == ResponseCode.SYSTEM_ERROR)):
            return error or response(ResponseCode.SERVICE_NOT_AVAILABLE, group.why_unavailable)
        missed = [f"{address} ({reply.remark})" for address, reply in failed.items()]
        if change.code in FILE_ACCOUNTS:  # a member that is down would restore a deleted account
            absent = (pair for pair in group.members.items() if pair[1] not in done | failed)
            missed += [f"{node} at {at or 'an unknown address'} (down)" for node, at in absent]
        if not missed:
            return next(iter(done.values()))
        remark = (
            f"these nodes of {group.name} may lack the change: {', '.join(missed)}. {len(done)}"
            " others have it. Repeat it when they respond, also for any further broker groups"
        )
        return response(ResponseCode.SYSTEM_ERROR, remark)

    async def ask_name_servers(self, command: RemotingCommand) -> RemotingCommand:
        """Return a name server's response, with the relay's addresses.

        Name servers do not replicate to each other, so all get an operator's change.
        """
        # A name server would close the shared link after an oversized request.
        is_small = max_fields_bytes(command) + len(command.body) < SMALL_BYTES
        if command.code != RequestCode.GET_ROUTEINFO_BY_TOPIC or command.remark or not is_small:
            self._links = self._own
        if command.code in FILE_ACCOUNTS:  # a name server with accounts checks the rights itself
            return await self._ask_all(command)
        if permission_of(command.code).is_audited:
            return await self._rejection(command) or await self._ask_all(command)
        reply = await self._ask_any(command)
        if reply.code == ResponseCode.SUCCESS:
            reply.body = await self._readdressed(command, reply.body)
        reply.ext[RELAY_FIELD] = "true"
        return reply

    async def _ask_any(self, command: RemotingCommand) -> RemotingCommand:
        """Return the first success: a name server that has just started lacks topics."""
        ask = partial(self._links.ask, command, _NAME_SERVERS_MS, None)
        asked = ask_in_turn(self._relay.directory.name_servers, ask)
        rejection, problem = None, "none responds in time"
        with suppress(TimeoutError):
            async with asyncio.timeout(_NAME_SERVERS_MS / 1000) as limit, aclosing(asked):
                async for _, outcome in asked:
                    if isinstance(outcome, LedgerMQError):
                        problem = str(outcome)
                    elif outcome.code == ResponseCode.SUCCESS:
                        return outcome
                    else:
                        rejection = outcome
                        limit.reschedule(asyncio.get_running_loop().time() + PATIENCE_S)
        remark = f"the relay reaches no name server: {problem}. Check its namesrvAddr"
        return rejection or response(ResponseCode.SYSTEM_ERROR, remark)

    async def _rejection(self, change: RemotingCommand) -> RemotingCommand | None:
        """Return an error unless the brokers allow a change; a name server may be open."""
        if reply := await ask_brokers(self._own, change, self._relay.directory.group_names):
            return reply if reply.code else None
        remark = "no broker has confirmed your rights to the relay. Try again, or use a name server"
        return response(ResponseCode.SERVICE_NOT_AVAILABLE, remark)

    async def _ask_all(self, command: RemotingCommand) -> RemotingCommand:
        ask = partial(self._own.ask, command, _NAME_SERVERS_MS, None)
        replies = [
            response(ResponseCode.SYSTEM_ERROR, f"a name server lacks the change: {outcome}")
            if isinstance(outcome, LedgerMQError)
            else outcome
            async for _, outcome in ask_in_turn(self._relay.directory.name_servers, ask, 0)
        ]
        return max(replies, key=lambda reply: reply.code)

    async def _readdressed(self, command: RemotingCommand, data: bytes) -> bytes:
        is_tool = NODE_FIELD in command.ext
        body: TopicRouteData | ClusterInfo | TopicList
        if command.code == RequestCode.GET_BROKER_CLUSTER_INFO:
            body = ClusterInfo.decode(data)
            addresses = await self._readdress(command, body.broker_addr_table.values())
            if is_tool:
                port = int(self._client.local.rpartition(":")[2])
                body.lmq_relay_local = join_address(self._relay.own_ip(self._client), port)
                body.lmq_relay_addresses = addresses
        elif command.code == RequestCode.GET_ROUTEINFO_BY_TOPIC:
            body = TopicRouteData.decode(data)
            addresses = await self._readdress(command, body.broker_datas)
            if command.language == "JAVA" and not is_tool:
                merge_names(body, addresses)
        elif command.code == RequestCode.GET_SYSTEM_TOPIC_LIST_FROM_NS and not is_tool:
            body = TopicList.decode(data)
            group = self._relay.directory.group_names.get(body.broker_addr or "", "")
            body.broker_addr = self._relay.addresses(self._client, None).get(group)
        else:
            return data
        wants_standard = command.ext.get("acceptStandardJsonOnly") == "true"
        return body.encode(standard=wants_standard or command.reads_standard_json)

    async def _readdress(
        self, command: RemotingCommand, brokers: Collection[BrokerData]
    ) -> dict[str, str]:
        """Replace the brokers' addresses, except for a tool; return the relay's by broker group."""
        directory = self._relay.directory
        known = {*directory.groups, *directory.group_names.values()}
        if any(group_of(broker.broker_name, known) not in known for broker in brokers):
            await directory.refresh()
        dialled = split_address(command.ext.get(DIALLED_FIELD, ""))
        addresses = self._relay.addresses(self._client, dialled)
        if NODE_FIELD not in command.ext:
            down = {name for name, group in directory.groups.items() if group.is_down}
            readdress_brokers(brokers, addresses, down)
        return addresses

    def close(self) -> None:
        """Close the client's own links."""
        self._own.close()


def _unreachable(error: LedgerMQError) -> RemotingCommand:
    sent = "false" if isinstance(error, ConnectError) else "true"
    return response(ResponseCode.SYSTEM_ERROR, f"at the relay, {error}", {SENT_FIELD: sent})
