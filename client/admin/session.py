"""The connections of an operator's command, and how it finds routes and leaders.

The operations on top of it are in the modules beside this one.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from ipaddress import ip_address
from typing import Self

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import (
    ConnectError,
    ConnectionLostError,
    LedgerMQError,
    PeerError,
    RequestTimeoutError,
)
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.base.tasks import gather, wait_up_to
from ledgermq.client.connection.encryption import Tls, encryption
from ledgermq.client.connection.shared_connections import SharedConnections
from ledgermq.client.errors import (
    RELAY_ADVICE,
    AdminError,
    BrokerRefused,
    ClientError,
    TopicNotFound,
)
from ledgermq.client.routing.no_group import why_no_leader
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.bodies.base import Body
from ledgermq.remoting.bodies.route import (
    LEADER,
    BrokerData,
    ClusterInfo,
    KVTable,
    TopicList,
    TopicRouteData,
)
from ledgermq.remoting.codes import RequestCode, ResponseCode, Where
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.base import Header
from ledgermq.remoting.headers.namesrv import RouteRequest, TopicsByClusterRequest
from ledgermq.remoting.headers.relay import NODE_FIELD, RELAY_FIELD, SENT_FIELD
from ledgermq.remoting.hedged_requests import ask_in_turn
from ledgermq.remoting.response_codes import NOT_LEADER

DEFAULT_TIMEOUT_MS = 5000
# With more concurrent requests, some would time out in the server's queue.
_MAX_CONCURRENT_REQUESTS = 64
# The wait for the end of TLS connections.
_CLOSE_MS = 200
_PAUSE_MS = 100
# Followers forward these requests.
_FOR_LEADERS = frozenset(
    code for code in RequestCode if code.row.where & (Where.LEADER | Where.LEADER_WITHOUT_LEASE)
)
_FOR_NAME_SERVERS = frozenset(code for code in RequestCode if code.row.where is Where.NAME_SERVER)
_STATUS_MS = 1000
# A relay responds within this time even if its name servers do not.
_DETECTION_S = 2.0


Unreachable = (ConnectError, ConnectionLostError, RequestTimeoutError)


class TopicMissingError(AdminError, TopicNotFound):
    """The name server has no route for a topic."""

    def __init__(self, topic: str, name_server: str) -> None:
        ClientError.__init__(
            self,
            f"the name server {name_server} has no topic {topic}",
            f"List topics: mqadmin topicList -n {name_server}. Create it: mqadmin updateTopic"
            f" -n {name_server} -c <cluster> -t {topic}",
        )
        self.topic = topic


class Session:
    """The connections of one command; use it with `async with`.

    Args:
        name_servers: "host:port" each; asked in order until one answers.
        timeout_ms: per request.
        tls: see `Producer`.
        keys: sign the requests.
        wait_ms: ask again for so long while no name server can be reached.
    """

    def __init__(
        self,
        name_servers: Sequence[str],
        timeout_ms: int = DEFAULT_TIMEOUT_MS,
        keys: Credentials | None = None,
        *,
        tls: Tls | ClientTls = None,
        wait_ms: int = 0,
    ) -> None:
        self._name_servers = list(name_servers)
        self.timeout_ms = timeout_ms
        self._wait_ms = wait_ms
        self._client = SharedConnections(keys=keys, tls=encryption(tls))
        self._room = asyncio.Semaphore(_MAX_CONCURRENT_REQUESTS)
        # The follower that gets the requests for each unreachable leader.
        self._stand_ins: dict[str, str] = {}
        # The name servers that are relays; they also carry the requests for brokers.
        self._relays: set[str] = set()
        self._needs_detection = bool(name_servers)
        self._detecting = asyncio.Lock()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the connections; a second call does nothing."""
        await self._client.close(_CLOSE_MS)

    @property
    def is_connected(self) -> bool:
        """Whether a connection is open."""
        return bool(self._client.connections())

    @property
    def name_server(self) -> str:
        """The name server that is asked first; for use in error texts."""
        return self._name_servers[0]

    # --- name servers -------------------------------------------------------------------------

    async def ask_name_server(
        self, code: int, header: Header | None = None, body: bytes = b""
    ) -> RemotingCommand:
        """Return the reply of the first name server that answers.

        Raises:
            AdminError: none can be reached.
            BrokerRefused: it refused the request.
        """
        deadline_ms = mono_ms() + self._wait_ms
        while isinstance(answer := await self._ask_all(code, header, body), str):
            if mono_ms() + _PAUSE_MS >= deadline_ms:
                raise AdminError(
                    f"no name server can be reached: {answer}",
                    "Start a cluster with `ledgermq start`, or correct -n, nameserver= or"
                    " NAMESRV_ADDR",
                )
            await asyncio.sleep(_PAUSE_MS / 1000)
        return answer

    async def _ask_all(
        self, code: int, header: Header | None, body: bytes
    ) -> RemotingCommand | str:
        """Return the response of the first name server that serves us, or why none responds."""
        problems, refusal = [], None
        asked = ask_in_turn(
            self._name_servers, lambda a: self._request(a, _command(code, header, body))
        )
        async with aclosing(asked) as outcomes:
            async for address, answer in outcomes:
                if isinstance(answer, LedgerMQError):
                    problems.append(str(answer))
                    continue
                if answer.code == ResponseCode.NO_PERMISSION:  # another one may be open
                    refusal = refusal or BrokerRefused(address, answer.code, answer.remark)
                    continue
                self.ask_first(address)
                try:
                    return require_success(answer)
                except PeerError as e:
                    raise BrokerRefused(address, e.code, e.remark) from None
        if refusal:
            raise refusal
        return "; ".join(problems)

    async def update_name_servers(
        self, code: int, header: Header | None = None, body: bytes = b""
    ) -> dict[str, RemotingCommand]:
        """Send a change to every name server; name servers do not replicate to each other.

        Returns:
            The replies by address.

        Raises:
            AdminError: some name servers did not accept the change; the others did.
        """
        answers, problems = await self.ask_name_servers(code, header, body)
        if problems:
            raise AdminError(
                "; ".join(
                    f"the name server {address} did not accept the change: {e}"
                    for address, e in problems.items()
                ),
                "All other name servers have the change. Repeat the command for the failed ones."
                if answers
                else "Remove that cause, and repeat the command.",
            )
        return answers

    async def ask_name_servers(
        self, code: int, header: Header | None = None, body: bytes = b""
    ) -> tuple[dict[str, RemotingCommand], dict[str, LedgerMQError]]:
        """Ask every name server; return the successful replies and the errors, by address."""
        answers: dict[str, RemotingCommand] = {}
        problems: dict[str, LedgerMQError] = {}
        for address in self._name_servers:
            try:
                answer = await self._request(address, _command(code, header, body))
                answers[address] = require_success(answer)
            except (*Unreachable, PeerError) as e:
                problems[address] = e
        return answers, problems

    async def cluster_info(self) -> ClusterInfo:
        """Return all brokers."""
        answer = await self.ask_name_server(RequestCode.GET_BROKER_CLUSTER_INFO)
        return ClusterInfo.decode(answer.body)

    async def topics(self) -> list[str]:
        """Return the names of all topics, sorted."""
        answer = await self.ask_name_server(RequestCode.GET_ALL_TOPIC_LIST_FROM_NAMESERVER)
        return sorted(TopicList.decode(answer.body).topic_list)

    async def topics_of(self, cluster: str) -> list[str]:
        """Return the names of a cluster's topics."""
        header = TopicsByClusterRequest(cluster=cluster)
        answer = await self.ask_name_server(RequestCode.GET_TOPICS_BY_CLUSTER, header)
        return TopicList.decode(answer.body).topic_list

    async def route(self, topic: str) -> TopicRouteData:
        """Return the route of a topic.

        Raises:
            TopicMissingError: the name server does not have the topic.
            AdminError: no broker leads, so none can have topics.
        """
        header = RouteRequest(topic=topic, accept_standard_json_only=True)
        try:
            answer = await self.ask_name_server(RequestCode.GET_ROUTEINFO_BY_TOPIC, header)
        except BrokerRefused as e:
            if e.code == ResponseCode.TOPIC_NOT_EXIST:
                await self.check_leaders()
                raise TopicMissingError(topic, self.name_server) from e
            raise
        return TopicRouteData.decode(answer.body)

    async def check_leaders(self) -> None:
        """Check that a broker leads, if the cause is known when none does.

        Raises:
            AdminError: no broker is registered, or a new group waits for some of its nodes.
        """
        if cause := await why_no_leader(self._request, self.name_server):
            raise AdminError(*cause)

    # --- leaders ------------------------------------------------------------------------------

    async def leaders(self, cluster: str | None = None) -> dict[str, str]:
        """Return broker name -> leader's address for one cluster, or for all.

        Raises:
            AdminError: there is no such cluster, or one of its groups has no leader.
        """
        info = await self.cluster_info()
        if cluster is None:
            return await self._require_leaders(info.broker_addr_table.values())
        names = info.cluster_addr_table.get(cluster.strip())
        if not names:
            known = ", ".join(sorted(info.cluster_addr_table)) or "none, no broker is registered"
            raise AdminError(
                f"the name server {self.name_server} has no cluster {cluster}",
                f"Its clusters: {known}.",
            )
        return await self._require_leaders([info.broker_addr_table[name] for name in names])

    async def leaders_of(self, topic: str) -> dict[str, str]:
        """Like `leaders`, for the broker groups that have a topic."""
        return await self._require_leaders((await self.route(topic)).broker_datas)

    async def _require_leaders(self, groups: Collection[BrokerData]) -> dict[str, str]:
        if leaderless := sorted(group.broker_name for group in groups if not group.leader):
            await self.check_leaders()
            raise AdminError(
                f"no leader: {', '.join(leaderless)}; nothing was changed",
                "An election takes about a second. Try again, or check:"
                f" mqadmin clusterList -n {self.name_server}",
            )
        return present_leaders(groups)

    async def broker_group(self, name: str) -> BrokerData | None:
        """Return the addresses of a broker group; None if it is not registered."""
        return (await self.cluster_info()).broker_addr_table.get(name)

    async def at_leaders[T](
        self, operation: Callable[[Self, str], Awaitable[T | None]]
    ) -> dict[str, T]:
        """Run an operation at every present leader; return its results but None, by broker name.

        Raises:
            AdminError: no broker leads, or the operation fails at one.
        """
        leaders = present_leaders((await self.cluster_info()).broker_addr_table.values())
        if not leaders:
            await self.check_leaders()
            raise AdminError("no broker leads", "An election takes about a second. Try again")
        results = await gather(*(operation(self, address) for address in leaders.values()))
        return {name: r for name, r in zip(leaders, results, strict=True) if r is not None}

    # --- brokers ------------------------------------------------------------------------------

    async def ask_broker(
        self,
        address: str,
        code: int,
        header: Header | None = None,
        body: bytes = b"",
        timeout_ms: int | None = None,
    ) -> RemotingCommand:
        """Send a request to a broker and return the reply, whatever its code.

        If a leader accepts no connection, one of its followers forwards the request.

        Raises:
            ConnectError, ConnectionLostError, RequestTimeoutError: no reply.
        """
        await self._detect_relay()
        if code not in _FOR_LEADERS:
            return await self._request(address, _command(code, header, body), timeout_ms)
        if (follower := self._stand_ins.get(address)) is None:
            try:
                return await self._request(address, _command(code, header, body), timeout_ms)
            except ConnectError:
                if (follower := await self._follower_of(address)) is None:
                    raise
                self._stand_ins[address] = follower
        try:
            return await self._request(follower, _command(code, header, body), timeout_ms)
        except Unreachable:
            self._stand_ins.pop(address, None)
            raise

    async def _detect_relay(self) -> None:
        """Ask a name server before the first broker, whose address may lead elsewhere from here."""
        async with self._detecting:
            if self._needs_detection:
                probe = self._ask_all(RequestCode.GET_BROKER_CLUSTER_INFO, None, b"")
                with suppress(LedgerMQError):
                    await wait_up_to(_DETECTION_S, probe)
                self._needs_detection = False

    async def _follower_of(self, leader: str) -> str | None:
        """Return a node that reports that it follows this leader; a slave never does."""
        groups: Iterable[BrokerData] = ()
        with suppress(LedgerMQError):
            groups = (await self.cluster_info()).broker_addr_table.values()
        nodes = {
            a for group in groups if group.leader == leader for a in group.broker_addrs.values()
        }
        for address in sorted(nodes - {leader}):
            with suppress(LedgerMQError):
                command = request(RequestCode.GET_BROKER_RUNTIME_INFO)
                status = require_success(await self._request(address, command, _STATUS_MS))
                if KVTable.decode(status.body).table.get(LEADER) == leader:
                    return address
        return None

    async def call_broker(
        self,
        address: str,
        code: int,
        header: Header | None = None,
        body: bytes = b"",
        *,
        accept: Collection[int] = (),
    ) -> RemotingCommand:
        """Send a request to a broker and return its successful reply, or one with a code to accept.

        Raises:
            AdminError: the broker cannot be reached, or it refused the request.
        """
        try:
            answer = await self.ask_broker(address, code, header, body)
            return answer if answer.code in accept else require_success(answer)
        except Unreachable as e:
            advice = f"See which brokers run: mqadmin clusterList -n {self.name_server}"
            advice += self.address_advice(e)
            raise AdminError(f"the broker {address} does not respond: {e}", advice) from e
        except PeerError as e:
            if e.remark.startswith(NOT_LEADER):
                raise AdminError(
                    f"the group of the broker {address} has no leader: {e}",
                    "A group elects one when a majority of its nodes runs. Start those that are"
                    f" missing in: mqadmin clusterList -n {self.name_server}",
                ) from e
            raise AdminError(
                f"the broker {address} refused: {e}",
                f"Check the command's values and the log of the broker {address}.",
            ) from e

    def address_advice(self, error: Exception) -> str:
        """Return sentences to append to an error's advice if a broker accepts no connection."""
        if isinstance(error, ConnectError) and not self._relays:
            return f". If it runs, this machine cannot reach its brokerIP1. {RELAY_ADVICE}"
        return ""

    async def read[B: Body](
        self, address: str, code: int, kind: type[B], header: Header | None = None
    ) -> B:
        """Like `call_broker`; return the response's body."""
        return kind.decode((await self.call_broker(address, code, header)).body)

    async def find[B: Body](
        self, address: str, code: int, kind: type[B], header: Header, *absent: int
    ) -> B | None:
        """Like `read`; return None if the response has one of the codes `absent`."""
        response = await self.call_broker(address, code, header, accept=absent)
        return None if response.code in absent else kind.decode(response.body)

    async def _request(
        self, address: str, command: RemotingCommand, timeout_ms: int | None = None
    ) -> RemotingCommand:
        is_broker = address not in self._name_servers
        relay = self.name_server if is_broker and self._relays else address
        is_relayed = relay in self._relays
        if is_relayed and (is_broker or command.code in _FOR_NAME_SERVERS):
            command.ext[NODE_FIELD] = address if is_broker else ""
        async with self._room:
            dialled = relay if is_relayed else address
            reply = await self._client.request(dialled, command, timeout_ms or self.timeout_ms)
        if not (is_relayed or is_broker) and reply.field(RELAY_FIELD):
            self._relays.add(address)
            return await self._request(address, command, timeout_ms)
        self._needs_detection = False
        if sent := reply.field(SENT_FIELD):
            error = ConnectionLostError if sent == "true" else ConnectError
            raise error(address, reply.remark or "")
        return reply

    def local_ip(self) -> bytes:
        """Return the local IP of the connection to the name server: 4 or 16 bytes."""
        connection = self._client.peek(self.name_server)
        host = connection.local.rpartition(":")[0].strip("[]") if connection else "127.0.0.1"
        return ip_address(host).packed

    def ask_first(self, address: str) -> None:
        """Move a name server to the front of the list."""
        self._name_servers.remove(address)
        self._name_servers.insert(0, address)


async def in_turn(
    leaders: Mapping[str, str], change: Callable[[str, str], Awaitable[object]]
) -> None:
    """Call `change` with each broker name and its leader's address.

    Raises:
        AdminError: a later one has failed; the error says which broker groups have the change.
    """
    names = list(leaders)
    for done, name in enumerate(names):
        try:
            await change(name, leaders[name])
        except ClientError as e:
            if not done:
                raise
            raise AdminError(
                f"the change is made at {', '.join(names[:done])}, but not at"
                f" {', '.join(names[done:])}: {e.problem}",
                f"Repeat it. {e.next_step}",
            ) from e


def present_leaders(groups: Iterable[BrokerData]) -> dict[str, str]:
    """Return broker name -> leader's address, sorted, without the groups that have no leader."""
    return dict(sorted((group.broker_name, group.leader) for group in groups if group.leader))


def readable_address(group: BrokerData) -> str | None:
    """Return the leader's address, or a follower's if there is no leader; both serve reads."""
    return group.leader or next(iter(group.broker_addrs.values()), None)


def _command(code: int, header: Header | None, body: bytes = b"") -> RemotingCommand:
    return request(code, header.to_ext() if header else {}, body)


def require_success(answer: RemotingCommand) -> RemotingCommand:
    """Return the reply if it is a success.

    Raises:
        PeerError: the server refused the request.
    """
    if answer.code != ResponseCode.SUCCESS:
        raise PeerError(answer.code, answer.remark or "no reason given")
    return answer
