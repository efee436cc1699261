"""Sends requests to the leaders of broker groups, which it finds at the name servers."""

from collections.abc import AsyncGenerator, Collection
from contextlib import aclosing, suppress

from ledgermq.base.errors import ConnectError, LedgerMQError, PeerError
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.remoting.bodies.lite import LEFT_NEXT_STEP, LEFT_WITH
from ledgermq.remoting.bodies.route import ClusterInfo, TopicRouteData
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.connection import Sign
from ledgermq.remoting.headers.namesrv import RouteRequest
from ledgermq.remoting.hedged_requests import ask_in_turn

_TIMEOUT_MS = 1000


class OtherGroups:
    """The leaders of all broker groups and all masters, this broker included."""

    def __init__(self, config: BrokerConfig, tls: ClientTls | None, sign: Sign | None) -> None:
        self._config = config
        self._client = RemotingClient(sign=sign, tls=tls)
        self._leaders: dict[str, str] = {}

    async def ask(
        self, broker_name: str, command: RemotingCommand, accept: Collection[int] = ()
    ) -> RemotingCommand:
        """Return a leader's response, if it is a success or has a code to accept.

        Raises:
            PeerError: 14 if the leader does not respond, else with the code of its response.
        """
        try:
            answer = await self._request_leader(broker_name, command)
        except LedgerMQError as e:
            code = int(ResponseCode.SERVICE_NOT_AVAILABLE)
            problem = e.remark if isinstance(e, PeerError) else str(e)
        else:
            if answer.code == ResponseCode.SUCCESS or answer.code in accept:
                return answer
            code, problem = answer.code, answer.remark or f"code {answer.code}"
        self._leaders.pop(broker_name, None)
        raise PeerError(code, f"request {command.code} to {broker_name} failed: {problem}")

    async def _request_leader(self, broker_name: str, command: RemotingCommand) -> RemotingCommand:
        """Look the leader up again only for a request that was not sent; some must not repeat."""
        if known := self._leaders.get(broker_name):
            with suppress(ConnectError):
                return await self._client.request(known, command, _TIMEOUT_MS)
        return await self._client.request(await self._find(broker_name), command, _TIMEOUT_MS)

    async def request(
        self, address: str, command: RemotingCommand, timeout_ms: int
    ) -> RemotingCommand:
        """Return the response of the broker at an address."""
        return await self._client.request(address, command, timeout_ms)

    async def brokers_of(self, cluster: str) -> dict[str, dict[int, str]] | None:
        """Return a cluster's addresses by broker name and id; None if no name server has any."""
        async with aclosing(self._ask_name_servers(RequestCode.GET_BROKER_CLUSTER_INFO)) as bodies:
            async for body in bodies:
                groups = ClusterInfo.decode(body).broker_addr_table.items()
                if found := {name: g.broker_addrs for name, g in groups if g.cluster == cluster}:
                    return found
        return None

    async def _find(self, broker_name: str) -> str:
        """Return the leader's address from the first name server that has one."""
        async with aclosing(self._ask_name_servers(RequestCode.GET_BROKER_CLUSTER_INFO)) as bodies:
            async for body in bodies:
                group = ClusterInfo.decode(body).broker_addr_table.get(broker_name)
                if group and (address := group.broker_addrs.get(0)):
                    self._leaders[broker_name] = address
                    return address
        raise PeerError(
            ResponseCode.SERVICE_NOT_AVAILABLE, f"no name server knows a leader of {broker_name}"
        )

    @property
    def has_name_servers(self) -> bool:
        """Whether other groups can be found at all."""
        return bool(self._config.namesrv_addr) or self._config.uses_address_server

    async def names(self) -> set[str]:
        """Return the broker names that the first responding name server has."""
        async with aclosing(self._ask_name_servers(RequestCode.GET_BROKER_CLUSTER_INFO)) as bodies:
            async for body in bodies:
                return set(ClusterInfo.decode(body).broker_addr_table)
        return set()

    async def route(self, topic: str) -> TopicRouteData:
        """Return a topic's route from the first name server that has one; remember its leaders.

        Raises:
            PeerError: 29 if only other groups have this lite topic, and they are down; 17 if a name
                server reports that it has no route; else 14.
        """
        code, ext = RequestCode.GET_ROUTEINFO_BY_TOPIC, RouteRequest(topic=topic).to_ext()
        error, down = PeerError(ResponseCode.SERVICE_NOT_AVAILABLE, "no name server responds"), ""
        async with aclosing(self._responses(code, ext)) as answers:
            async for answer in answers:
                if answer.code == ResponseCode.SUCCESS:
                    route = TopicRouteData.decode(answer.body)
                    groups = route.broker_datas
                    self._leaders |= {g.broker_name: g.leader for g in groups if g.leader}
                    return route
                if answer.field(LEFT_WITH) not in {None, self._config.broker_name}:
                    down = f"{answer.remark}. {LEFT_NEXT_STEP}"
                if answer.code == ResponseCode.TOPIC_NOT_EXIST:
                    error = PeerError(answer.code, f"no name server has a route of {topic}")
        raise PeerError(ResponseCode.INVALID_PARAMETER, down) if down else error

    async def _ask_name_servers(self, code: int) -> AsyncGenerator[bytes]:
        """Yield the bodies of their successful responses."""
        async with aclosing(self._responses(code)) as answers:
            async for answer in answers:
                if answer.code == ResponseCode.SUCCESS:
                    yield answer.body

    async def _responses(
        self, code: int, ext: dict[str, str] | None = None
    ) -> AsyncGenerator[RemotingCommand]:
        asked = ask_in_turn(
            self._config.namesrv_addr,
            lambda server: self._client.request(server, request(code, ext), _TIMEOUT_MS),
        )
        async with aclosing(asked) as outcomes:
            async for _, answer in outcomes:
                if isinstance(answer, RemotingCommand):
                    yield answer

    async def close(self) -> None:
        """Close the connections."""
        await self._client.close()
