"""A client without retries, so that the history has the outcome of each attempt.

Our own client and Java's send a message again after a lost answer and may store it twice. Like
them, this client gets the leader's address from the name servers.
"""

import asyncio

from ledgermq.base.clock import wall_ms
from ledgermq.base.errors import ConnectError, LedgerMQError
from ledgermq.base.tasks import shielded
from ledgermq.client.routing.failure import classify_outcome
from ledgermq.remoting.acl.credentials import find_credentials
from ledgermq.remoting.bodies.route import TopicRouteData
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.namesrv import RouteRequest
from ledgermq.remoting.headers.send import SendMessageRequestV2, SendMessageResponse
from ledgermq.remoting.message import BatchItem, encode_batch
from tests.support import requests

from .history import Outcome, Queue

TIMEOUT_MS = 1000
# Time between two queries for the leader: while there is none, and while there is one.
_PAUSE_S, _PERIOD_S = 0.05, 0.2


class Caller:
    """A client with one connection per server; it signs with the keys in the environment.

    Args:
        name_servers: "host:port;host:port".
    """

    def __init__(self, name_servers: str) -> None:
        self._name_servers = name_servers.split(";")
        keys = find_credentials()
        self._client = RemotingClient(sign=keys.sign if keys else None)
        self._leader = ""
        self._search: asyncio.Task[None] | None = None
        self._look_after_s = 0.0

    async def close(self) -> None:
        """Close every connection."""
        if self._search is not None:
            self._search.cancel()
        await self._client.close()

    async def leader(self) -> str:
        """Return the address of the leader; wait until one is known.

        The address is updated regularly, because a paused leader does not refuse requests.
        """
        now_s = asyncio.get_running_loop().time()
        while True:
            if self._search is None or self._search.done():
                if self._leader and now_s < self._look_after_s:
                    return self._leader
                self._search = asyncio.create_task(self._look())
                self._look_after_s = now_s + _PERIOD_S
            if self._leader:
                return self._leader
            await shielded(self._search)

    def doubt(self, address: str) -> None:
        """Query the leader again, because this address refused a request."""
        if address == self._leader:
            self._leader = ""

    async def _look(self) -> None:
        """Query each name server once and save the leader; pause if there is none."""
        ext = RouteRequest(topic=requests.DEFAULT_TOPIC, accept_standard_json_only=True).to_ext()
        for server in self._name_servers:
            command = request(RequestCode.GET_ROUTEINFO_BY_TOPIC, ext)
            try:
                reply = await self._client.request(server, command, 300)
            except LedgerMQError:
                continue
            if reply.code == 0:
                brokers = TopicRouteData.decode(reply.body).broker_datas
                found = [b.broker_addrs[0] for b in brokers if 0 in b.broker_addrs]
                if found:
                    self._leader = found[0]
                    return
        # Begin with another one next time, as this one may be cut off from the brokers.
        self._name_servers.append(self._name_servers.pop(0))
        await asyncio.sleep(_PAUSE_S)

    async def ask(
        self, address: str, command: RemotingCommand, timeout_ms: int = TIMEOUT_MS
    ) -> RemotingCommand | LedgerMQError:
        """Send a request; return the answer or the error."""
        try:
            return await self._client.request(address, command, timeout_ms)
        except LedgerMQError as e:
            if isinstance(e, ConnectError):
                # Refused connections fail at once; the pause prevents a busy loop.
                await asyncio.sleep(_PAUSE_S)
            return e

    async def send(
        self, address: str, command: RemotingCommand
    ) -> tuple[Outcome, SendMessageResponse | None]:
        """Send messages once; return the outcome, and the header of a good answer."""
        answer = await self.ask(address, command)
        failure = classify_outcome(address, answer)
        if failure is None and isinstance(answer, RemotingCommand):
            return Outcome.OK, SendMessageResponse.of(answer)
        self.doubt(address)
        unsure = failure is None or failure.maybe_stored
        return Outcome.UNKNOWN if unsure else Outcome.FAILED, None

    async def tell(self, address: str, command: RemotingCommand) -> bool:
        """Send a one-way request; return whether it was written."""
        try:
            await self._client.oneway(address, command)
        except LedgerMQError:
            await asyncio.sleep(_PAUSE_S)
            return False
        return True


def send_request(
    queue: Queue, values: list[str], properties: str = "", *, sys_flag: int = 0
) -> RemotingCommand:
    """Create a request that stores one message, or several as a batch."""
    is_batch = len(values) > 1
    header = SendMessageRequestV2(
        producer_group="chaos",
        topic=queue.topic,
        default_topic=requests.DEFAULT_TOPIC,
        default_topic_queue_nums=4,
        queue_id=queue.queue_id,
        sys_flag=sys_flag,
        born_timestamp=wall_ms(),
        flag=0,
        properties=properties,
        batch=is_batch,
    )
    if not is_batch:
        return request(RequestCode.SEND_MESSAGE_V2, header.to_ext(), values[0].encode())
    body = encode_batch(BatchItem(0, value.encode(), b"") for value in values)
    return request(RequestCode.SEND_BATCH_MESSAGE, header.to_ext(), body)


def pull_request(queue: Queue, offset: int, most: int) -> RemotingCommand:
    """Create a pull request that is answered at once, even without messages."""
    return requests.pull_request(
        queue.topic,
        offset,
        queue_id=queue.queue_id,
        max_msg_nums=most,
        consumer_group="TOOLS_CONSUMER",
        suspend_timeout_millis=0,
    )
