"""The name servers' addresses, and route requests to the first server that answers."""

import asyncio
import os
import random
from collections.abc import Awaitable, Callable, Iterable
from contextlib import aclosing, suppress

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.logger import get_logger
from ledgermq.base.net import address_server
from ledgermq.base.net.addresses import URL_SCHEMES, address_server_url, without_password
from ledgermq.base.outage import Outage
from ledgermq.client.arguments import DEFAULT_ADDRESS, name_servers
from ledgermq.client.connection.transport import Transport
from ledgermq.client.errors import (
    BrokerRefused,
    InvalidArgument,
    NameServerUnreachable,
    TopicNotFound,
    WrongType,
)
from ledgermq.client.sources import NAME_SERVERS_VARIABLE, Sources
from ledgermq.remoting.bodies.lite import LEFT_NEXT_STEP, LEFT_WITH
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.namesrv import RouteRequest
from ledgermq.remoting.headers.relay import DIALLED_FIELD, RELAY_FIELD
from ledgermq.remoting.hedged_requests import PATIENCE_S, ask_in_turn

from .no_group import why_no_leader

log = get_logger(__name__)

# The addresses of the clusters that `ledgermq.testing` runs in this process.
TEST_CLUSTERS: set[str] = set()
# While a leader is missing every moment counts: the next server is asked after this silence.
_HURRY_S = 0.05
# A server that was silent while another one answered is asked last for this long.
_SILENT_MS = 10_000
# Timeout of each request that looks for the cause of an error; the minimum applies at a deadline.
_EXPLAIN_MIN_MS, _EXPLAIN_MAX_MS = 200, 1000


# What `nameserver=` takes, see `Producer`.
NameServer = str | Iterable[str] | None


def _joined(configured: str | Iterable[str]) -> str:
    """Return one text for a list of addresses."""
    if isinstance(configured, str):
        return configured
    addresses = list(configured) if isinstance(configured, Iterable) else [configured]
    if not all(isinstance(address, str) for address in addresses):
        raise WrongType(f"nameserver={configured!r}", 'Give "host:port", or a list of such texts')
    return ";".join(addresses)


def endpoint_url(text: str) -> str:
    """Return the full URL of an HTTP endpoint; port and path default to upstream's."""
    try:
        return address_server_url(text)
    except ValueError as e:
        problem, _, next_step = str(e).rpartition(". ")
        raise InvalidArgument(f"the address server {problem}", next_step) from None


def _reason(failure: LedgerMQError) -> str:
    if (
        isinstance(failure, BrokerRefused)
        and failure.code == ResponseCode.REQUEST_CODE_NOT_SUPPORTED
    ):
        return f"{failure.address} is a broker"
    return str(failure)


class LiteTopicDown(TopicNotFound):
    """All broker groups of a lite topic are down, and a send must not create it at another one."""


class NameServers:
    """Asks the name server that answered last; if it fails or is silent, the others in turn.

    Attributes:
        known: the addresses in use; none before the first response of an endpoint.
        source: where they are from, for errors.
        follows_environment: the program has not named them.

    Args:
        transport: sends the requests.
        configured: "host:port;…", a list of addresses, or the "http://…" URL of an endpoint that
            returns such a text; None means those of `sources`, else localhost:9876.
        sources: by default the variables, and the files that they name.
        fetch: returns the text at a URL within a timeout in seconds; runs in a thread.
    """

    def __init__(
        self,
        transport: Transport,
        configured: NameServer,
        sources: Sources | None = None,
        *,
        fetch: Callable[[str, float], str] | None = None,
    ) -> None:
        self._transport = transport
        self._fetch = fetch
        self._endpoint: str | None = None
        self.known: list[str] = []
        self._refresh_after_ms = 0
        self._outage = Outage(log, f"address server of {transport.name}")
        sources = sources or Sources()
        self.follows_environment = configured is None and not sources.is_given
        self._at_creation = os.environ.get(NAME_SERVERS_VARIABLE)
        if configured is not None:
            self._use(_joined(configured), "nameserver=")
        else:
            named = sources.name_servers()
            self._use(named.text or DEFAULT_ADDRESS, named.place)
        self._silent_until_ms: dict[str, int] = {}
        self._relays: set[str] = set()
        # A random first server spreads the clients over the name servers.
        self._current = random.randrange(1 << 16)

    def _use(self, text: str, source: str) -> None:
        self.source = source
        self._endpoint = endpoint_url(text) if text.startswith(URL_SCHEMES) else None
        self.known = [] if self._endpoint else name_servers(text, source)

    def read_environment(self) -> None:
        """Choose the servers for a start, unless the program has named them.

        The client keeps the $NAMESRV_ADDR of its creation. It takes the current one if it had none,
        or if only the current one names a test's cluster: a test must not reach a real cluster.

        Raises:
            InvalidArgument: the variable has no valid address.
        """
        if not self.follows_environment:
            return
        text, current = self._at_creation, os.environ.get(NAME_SERVERS_VARIABLE)
        if not text or (current in TEST_CLUSTERS and text not in TEST_CLUSTERS):
            text = current
        elif current and current != text:
            log.warning(
                "%s keeps %s: $%s has changed to %s since its creation. To choose a cluster, give"
                " nameserver=",
                self._transport.name,
                without_password(text),
                NAME_SERVERS_VARIABLE,
                without_password(current),
            )
        if text:
            self._use(text, f"${NAME_SERVERS_VARIABLE}")

    @property
    def text(self) -> str:
        """The addresses in use, in the format of mqadmin's `-n`; before the first, the endpoint."""
        return ";".join(self.known) or without_password(self._endpoint or "")

    async def addresses(self, timeout_ms: int) -> list[str]:
        """Return the addresses of all name servers.

        Raises:
            NameServerUnreachable: the endpoint that lists them does not answer.
        """
        await self._refresh_endpoint(timeout_ms)
        return list(self.known)

    async def route(self, topic: str, timeout_ms: int, *, rotate: bool = False) -> bytes:
        """Return the route of a topic as JSON.

        A topic counts as missing only if no name server that is not silent has it: one that has
        just started does not know the topics yet.

        Args:
            topic: the topic's name.
            timeout_ms: for all name servers together.
            rotate: for a failover: start with the server after the last one, and hurry. A server
                that the brokers cannot reach would otherwise return the old leader forever.

        Raises:
            TopicNotFound: no name server that answered has the topic.
            NameServerUnreachable: none answered.
        """
        deadline_ms = mono_ms() + timeout_ms
        await self._refresh_endpoint(timeout_ms)
        # Local to this call: concurrent calls keep their own order.
        addresses = self.known
        first = (self._current + rotate) % len(addresses)
        order = sorted(addresses[first:] + addresses[:first], key=self._is_silent)
        failures: list[LedgerMQError] = []
        missing = down = ""
        ext = RouteRequest(topic=topic, accept_standard_json_only=True).to_ext()
        silent = set(order)
        asked = ask_in_turn(
            order,
            lambda a: self._ask(a, ext, max(deadline_ms - mono_ms(), 1)),
            _HURRY_S if rotate else PATIENCE_S,
        )
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as limit, aclosing(asked) as outcomes:
                async for address, reply in outcomes:
                    silent.discard(address)
                    if isinstance(reply, LedgerMQError):
                        failures.append(reply)
                        continue
                    self._current = addresses.index(address)
                    if reply.code == ResponseCode.SUCCESS:
                        self._ask_last(silent.intersection(order[: order.index(address)]))
                        return reply.body
                    missing = reply.remark or f"unknown to {address}"
                    down = missing if reply.field(LEFT_WITH) else down
                    limit.reschedule(asyncio.get_running_loop().time() + PATIENCE_S * len(silent))
        if missing:
            self._ask_last(silent)
            if down:
                raise LiteTopicDown(topic, down, LEFT_NEXT_STEP)
            raise TopicNotFound(topic, missing)
        is_refused = any(isinstance(failure, BrokerRefused) for failure in failures)
        reasons = "; ".join(map(_reason, failures))
        raise NameServerUnreachable(reasons, self.source, is_refused=is_refused)

    def _ask_last(self, silent: Iterable[str]) -> None:
        self._silent_until_ms |= dict.fromkeys(silent, mono_ms() + _SILENT_MS)

    def _is_silent(self, address: str) -> bool:
        return mono_ms() < self._silent_until_ms.get(address, 0)

    async def explained(
        self, missing: TopicNotFound, left_ms: int = _EXPLAIN_MAX_MS
    ) -> TopicNotFound:
        """Return the error for a missing topic, with the cause if no broker leads."""
        deadline_ms = mono_ms() + left_ms

        def ask(address: str, command: RemotingCommand) -> Awaitable[RemotingCommand]:
            timeout_ms = min(max(deadline_ms - mono_ms(), _EXPLAIN_MIN_MS), _EXPLAIN_MAX_MS)
            return self._transport.request(address, command, timeout_ms)

        cause = await why_no_leader(ask, self.known[self._current % len(self.known)])
        return TopicNotFound(missing.topic, *cause) if cause else missing

    async def _ask(self, address: str, ext: dict[str, str], timeout_ms: int) -> RemotingCommand:
        # A relay cannot see a port that was changed on the way to it.
        dialled = {DIALLED_FIELD: address} if address in self._relays else {}
        command = request(RequestCode.GET_ROUTEINFO_BY_TOPIC, ext | dialled)
        deadline_ms = mono_ms() + timeout_ms
        reply = await self._transport.request(address, command, timeout_ms)
        if not dialled and reply.field(RELAY_FIELD):
            self._relays.add(address)
            return await self._ask(address, ext, max(deadline_ms - mono_ms(), 1))
        if reply.code not in {ResponseCode.SUCCESS, ResponseCode.TOPIC_NOT_EXIST}:
            raise BrokerRefused(address, reply.code, reply.remark)
        return reply

    async def _refresh_endpoint(self, timeout_ms: int) -> None:
        if self._endpoint is None or (self.known and mono_ms() < self._refresh_after_ms):
            return
        self._refresh_after_ms = mono_ms() + address_server.REFRESH_MS
        try:
            self.known = await address_server.fetch(self._endpoint, timeout_ms / 1000, self._fetch)
        except OSError as e:
            if not self.known:
                raise NameServerUnreachable(str(e), self.source) from e
            self._outage.failed(f"name server list not refreshed from {e}")
        else:
            self._outage.over()
