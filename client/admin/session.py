"""Requests of operators to name servers and brokers, for `Admin` and mqadmin."""

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from ipaddress import ip_address
from typing import Self, TypeGuard

from msgspec.structs import replace

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import (
    ConnectError,
    ConnectionLostError,
    LedgerMQError,
    PeerError,
    RequestTimeoutError,
)
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.client.connection.encryption import Tls, encryption
from ledgermq.client.connection.shared_connections import SharedConnections
from ledgermq.client.errors import AdminError, BrokerRefused, ClientError, TopicNotFound
from ledgermq.client.routing.no_group import why_no_leader
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig, SubscriptionGroupTable
from ledgermq.remoting.bodies.registration import TopicConfig, TopicConfigSerializeWrapper
from ledgermq.remoting.bodies.route import (
    BrokerData,
    ClusterInfo,
    KVTable,
    TopicList,
    TopicRouteData,
)
from ledgermq.remoting.bodies.stats import MessageQueue, TopicOffset, TopicStatsTable
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.base import Header
from ledgermq.remoting.headers.client import GroupRequest
from ledgermq.remoting.headers.namesrv import RouteRequest, TopicsByClusterRequest
from ledgermq.remoting.headers.offset import (
    OffsetResponse,
    SearchOffsetRequest,
    UpdateConsumerOffsetRequest,
)
from ledgermq.remoting.headers.topic import (
    CreateTopicRequest,
    DeleteTopicInNamesrvRequest,
    TopicRequest,
)
from ledgermq.remoting.hedged_requests import ask_in_turn
from ledgermq.remoting.names import DEFAULT_TOPIC, LEADER_ID

DEFAULT_TIMEOUT_MS = 5000
# Short, so that a dead broker does not delay the table.
RUNTIME_INFO_TIMEOUT_MS = 2000
# With more concurrent requests, some would time out in the server's queue.
_MAX_CONCURRENT_REQUESTS = 64
_PAUSE_MS = 100
# Refusals of brokers that a consumer group does not use.
_GROUP_UNKNOWN = frozenset(
    {ResponseCode.CONSUMER_NOT_ONLINE, ResponseCode.SUBSCRIPTION_GROUP_NOT_EXIST}
)

Unreachable = (ConnectError, ConnectionLostError, RequestTimeoutError)


def additions(attributes: Mapping[str, str]) -> list[str]:
    """Return the changes that give a topic these attributes."""
    return [f"+{name.lstrip('+')}={value}" for name, value in attributes.items()]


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
        self._timeout_ms = timeout_ms
        self._wait_ms = wait_ms
        self._client = SharedConnections(keys=keys, tls=encryption(tls))
        self._room = asyncio.Semaphore(_MAX_CONCURRENT_REQUESTS)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the connections; a second call does nothing."""
        await self._client.close()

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
                    "Start one with mqnamesrv, or correct -n, nameserver= or NAMESRV_ADDR",
                )
            await asyncio.sleep(_PAUSE_MS / 1000)
        return answer

    async def _ask_all(
        self, code: int, header: Header | None, body: bytes
    ) -> RemotingCommand | str:
        """Return the response of the first name server that responds, or why none does."""
        problems = []
        asked = ask_in_turn(
            self._name_servers, lambda a: self._request(a, _command(code, header, body))
        )
        async with aclosing(asked) as outcomes:
            async for address, answer in outcomes:
                if isinstance(answer, LedgerMQError):
                    problems.append(str(answer))
                    continue
                self._ask_first(address)
                try:
                    return require_success(answer)
                except PeerError as e:
                    raise BrokerRefused(address, e.code, e.remark) from None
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
                "All other name servers have the change. Repeat the command for the failed ones.",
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
        """Return all brokers (106)."""
        answer = await self.ask_name_server(RequestCode.GET_BROKER_CLUSTER_INFO)
        return ClusterInfo.decode(answer.body)

    async def topics(self) -> list[str]:
        """Return the names of all topics (206), sorted."""
        answer = await self.ask_name_server(RequestCode.GET_ALL_TOPIC_LIST_FROM_NAMESERVER)
        return sorted(TopicList.decode(answer.body).topic_list)

    async def topics_of(self, cluster: str) -> list[str]:
        """Return the names of a cluster's topics (224)."""
        header = TopicsByClusterRequest(cluster=cluster)
        answer = await self.ask_name_server(RequestCode.GET_TOPICS_BY_CLUSTER, header)
        return TopicList.decode(answer.body).topic_list

    async def route(self, topic: str) -> TopicRouteData:
        """Return the route of a topic (105).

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

    async def leaders(self, cluster: str) -> dict[str, str]:
        """Return broker name -> leader's address for a whole cluster.

        Raises:
            AdminError: there is no such cluster, or one of its groups has no leader.
        """
        info = await self.cluster_info()
        names = sorted(info.cluster_addr_table.get(cluster.strip(), []))
        if not names:
            known = ", ".join(sorted(info.cluster_addr_table)) or "none, no broker is registered"
            raise AdminError(
                f"the name server {self.name_server} has no cluster {cluster}",
                f"Its clusters: {known}.",
            )
        leaders = {n: info.broker_addr_table[n].broker_addrs.get(LEADER_ID, "") for n in names}
        leaderless = [n for n, addr in leaders.items() if not addr]
        if leaderless:
            await self.check_leaders()
            raise AdminError(
                f"no leader: {', '.join(leaderless)}; nothing was changed",
                "An election takes about a second. Try again, or check:"
                f" mqadmin clusterList -n {self.name_server}",
            )
        return leaders

    # --- brokers ------------------------------------------------------------------------------

    async def delete_topic(
        self,
        topic: str,
        cluster: str,
        leaders: Mapping[str, str],
        deleted_from: Callable[[str], None] = lambda _where: None,
    ) -> None:
        """Delete a topic at the leaders of a cluster (215), then at every name server (216).

        Args:
            topic: its name.
            cluster: the cluster's name.
            leaders: see `leaders`.
            deleted_from: called after each of the two steps.

        Raises:
            AdminError: it was not deleted everywhere, or one of its broker groups is down.
        """
        with suppress(TopicMissingError, BrokerRefused):
            if absent := sorted((await self.route(topic)).lmq_absent or ()):
                raise AdminError(
                    f"{', '.join(absent)} is down, and would return with the topic {topic};"
                    " nothing was deleted",
                    f"Start it. If it is gone for good: mqadmin retireGroup -b {absent[0]} --lost",
                )
        try:
            for address in leaders.values():
                code = RequestCode.DELETE_TOPIC_IN_BROKER
                await self.call_broker(address, code, TopicRequest(topic=topic))
            deleted_from(f"cluster [{cluster}]")
            header = DeleteTopicInNamesrvRequest(topic=topic, cluster_name=cluster)
            await self.update_name_servers(RequestCode.DELETE_TOPIC_IN_NAMESRV, header)
            deleted_from("NameServer")
        except AdminError as e:
            raise AdminError(
                f"topic {topic} was not deleted everywhere: {e.problem}", e.next_step
            ) from e

    async def topic_config(self, address: str, topic: str) -> TopicConfig | None:
        """Return a topic's settings at one broker; None if it does not have the topic.

        RocketMQ 4 only lists all topics (21), which needs more rights than reading one (351).
        """
        code, header = RequestCode.GET_TOPIC_CONFIG, TopicRequest(topic=topic)
        accept = {ResponseCode.TOPIC_NOT_EXIST, ResponseCode.REQUEST_CODE_NOT_SUPPORTED}
        found = await self.call_broker(address, code, header, accept=accept)
        if found.code == ResponseCode.REQUEST_CODE_NOT_SUPPORTED:
            found = await self.call_broker(address, RequestCode.GET_ALL_TOPIC_CONFIG)
            return TopicConfigSerializeWrapper.decode(found.body).topic_config_table.get(topic)
        return TopicConfig.decode(found.body) if found.code == ResponseCode.SUCCESS else None

    async def put_topic(
        self,
        address: str,
        settings: TopicConfig,
        changes: Iterable[str] = (),
        layout: str | None = None,
    ) -> None:
        """Create or update a topic at one broker (17).

        Args:
            address: of a leader.
            settings: their attributes and layout are not sent.
            changes: of attributes, each "+name=value" or "-name".
            layout: the `layout_text` of all broker groups that get the topic.
        """
        header = CreateTopicRequest(
            topic=settings.topic_name,
            default_topic=DEFAULT_TOPIC,
            read_queue_nums=settings.read_queue_nums,
            write_queue_nums=settings.write_queue_nums,
            perm=settings.perm,
            topic_filter_type=settings.topic_filter_type,
            topic_sys_flag=settings.topic_sys_flag,
            order=settings.order,
            attributes=",".join(changes) or None,
            layout=layout or None,
        )
        await self.call_broker(address, RequestCode.UPDATE_AND_CREATE_TOPIC, header)

    async def put_group(
        self,
        address: str,
        settings: SubscriptionGroupConfig,
        changes: Mapping[str, str] | None = None,
    ) -> None:
        """Like `put_topic`, for a consumer group (200); `changes` has keys "+name" or "-name"."""
        body = replace(settings, attributes=dict(changes or {})).encode()
        await self.call_broker(address, RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, body=body)

    async def group_config(self, address: str, group: str) -> SubscriptionGroupConfig | None:
        """Like `topic_config`, for a consumer group (352, 201); a new one may get defaults."""
        code, header = RequestCode.GET_SUBSCRIPTIONGROUP_CONFIG, GroupRequest(group=group)
        # Java reports an unknown group as SYSTEM_ERROR.
        unsure = {ResponseCode.REQUEST_CODE_NOT_SUPPORTED, ResponseCode.SYSTEM_ERROR}
        accept = {ResponseCode.SUBSCRIPTION_GROUP_NOT_EXIST, *unsure}
        found = await self.call_broker(address, code, header, accept=accept)
        if found.code in unsure:
            found = await self.call_broker(address, RequestCode.GET_ALL_SUBSCRIPTIONGROUP_CONFIG)
            return SubscriptionGroupTable.decode(found.body).subscription_group_table.get(group)
        is_known = found.code == ResponseCode.SUCCESS
        return SubscriptionGroupConfig.decode(found.body) if is_known else None

    async def topic_offsets(
        self, topic: str, on_silent: Callable[[AdminError], None] | None = None
    ) -> dict[MessageQueue, TopicOffset]:
        """Return the first and next offset of each queue of a topic (105, 202).

        Args:
            topic: its name.
            on_silent: called for each broker that does not answer, if another one does.

        Raises:
            AdminError: no broker answers, or one does not and there is no `on_silent`.
        """
        route = await self.route(topic)
        header = TopicRequest(topic=topic)
        answers = await asyncio.gather(
            *(
                self.call_broker(address, RequestCode.GET_TOPIC_STATS_INFO, header)
                for address in filter(None, map(readable_address, route.broker_datas))
            ),
            return_exceptions=on_silent is not None,
        )
        offsets: dict[MessageQueue, TopicOffset] = {}
        are_all_silent = all(isinstance(answer, BaseException) for answer in answers)
        for answer in answers:
            if isinstance(answer, RemotingCommand):
                offsets.update(TopicStatsTable.decode(answer.body).offset_table)
            elif on_silent is None or are_all_silent or not _is_silence(answer):
                raise answer
            else:
                on_silent(answer)
        return offsets

    async def offset_at(self, address: str, topic: str, queue_id: int, timestamp_ms: int) -> int:
        """Return the first offset that was stored at a time, in ms since 1970, or later (29)."""
        header = SearchOffsetRequest(topic=topic, queue_id=queue_id, timestamp=timestamp_ms)
        answer = await self.call_broker(address, RequestCode.SEARCH_OFFSET_BY_TIMESTAMP, header)
        return OffsetResponse.from_ext(answer.ext).offset

    async def put_offset(
        self, address: str, group: str, topic: str, queue_id: int, offset: int
    ) -> None:
        """Store the offset of a consumer group in a queue (15)."""
        header = UpdateConsumerOffsetRequest(
            consumer_group=group, topic=topic, queue_id=queue_id, commit_offset=offset
        )
        await self.call_broker(address, RequestCode.UPDATE_CONSUMER_OFFSET, header)

    async def ask_broker(
        self,
        address: str,
        code: int,
        header: Header | None = None,
        body: bytes = b"",
        timeout_ms: int | None = None,
    ) -> RemotingCommand:
        """Send a request to a broker and return the reply, whatever its code.

        Raises:
            ConnectError, ConnectionLostError, RequestTimeoutError: no reply.
        """
        return await self._request(address, _command(code, header, body), timeout_ms)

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
            raise AdminError(
                f"the broker {address} does not respond: {e}",
                f"See which brokers run: mqadmin clusterList -n {self.name_server}",
            ) from e
        except PeerError as e:
            raise AdminError(
                f"the broker {address} refused: {e}",
                f"Check the command's values and the log of the broker {address}.",
            ) from e

    async def ask_leaders(
        self,
        code: int,
        header: Header | None = None,
        *,
        leave_out: Collection[int] = _GROUP_UNKNOWN,
    ) -> dict[str, RemotingCommand]:
        """Ask every leader; return the successful replies by broker name.

        Args:
            code: the request's code.
            header: its header.
            leave_out: codes of refusals that are no error; by default those of brokers that do not
                know the group or have no member of it.

        Raises:
            AdminError: no broker leads, or one does not answer or refuses for another reason.
        """
        brokers = sorted((await self.cluster_info()).broker_addr_table.items())
        asked = {name: a for name, b in brokers if (a := b.broker_addrs.get(LEADER_ID))}
        if not asked:
            await self.check_leaders()
            raise AdminError("no broker leads", "An election takes about a second. Try again")
        answers = await asyncio.gather(
            *(self.call_broker(a, code, header, accept=leave_out) for a in asked.values())
        )
        pairs = zip(asked, answers, strict=True)
        return {name: answer for name, answer in pairs if answer.code == ResponseCode.SUCCESS}

    async def runtime_infos(
        self, addresses: Sequence[str]
    ) -> dict[str, dict[str, str] | LedgerMQError]:
        """Return the runtime statistics (28) of each broker, or its error; asked concurrently."""
        found = await asyncio.gather(*(self._runtime_info(address) for address in addresses))
        return dict(zip(addresses, found, strict=True))

    async def _runtime_info(self, address: str) -> dict[str, str] | LedgerMQError:
        try:
            answer = await self.ask_broker(
                address,
                RequestCode.GET_BROKER_RUNTIME_INFO,
                timeout_ms=min(self._timeout_ms, RUNTIME_INFO_TIMEOUT_MS),
            )
            return KVTable.decode(require_success(answer).body).table
        except LedgerMQError as e:
            return e

    async def _request(
        self, address: str, command: RemotingCommand, timeout_ms: int | None = None
    ) -> RemotingCommand:
        async with self._room:
            return await self._client.request(address, command, timeout_ms or self._timeout_ms)

    def local_ip(self) -> bytes:
        """Return the local IP of the connection to the name server: 4 or 16 bytes."""
        connection = self._client.peek(self.name_server)
        host = connection.local.rpartition(":")[0].strip("[]") if connection else "127.0.0.1"
        return ip_address(host).packed

    def _ask_first(self, address: str) -> None:
        """Move a name server that answered to the front of the list."""
        self._name_servers.remove(address)
        self._name_servers.insert(0, address)


def _is_silence(error: BaseException) -> TypeGuard[AdminError]:
    return isinstance(error, AdminError) and isinstance(error.__cause__, Unreachable)


def readable_address(group: BrokerData) -> str | None:
    """Return the leader's address, or a follower's if there is no leader; both serve reads."""
    addresses = group.broker_addrs
    return addresses.get(LEADER_ID) or next(iter(addresses.values()), None)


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
