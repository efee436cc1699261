"""The name servers' addresses, and route requests to the first server that answers."""

import asyncio
import os
import random
from collections.abc import Callable, Iterable
from contextlib import aclosing, suppress
from functools import partial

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
from ledgermq.remoting.bodies.route import GROUPS_DOWN
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.namesrv import RouteRequest
from ledgermq.remoting.headers.relay import DIALLED_FIELD, RELAY_FIELD
from ledgermq.remoting.hedged_requests import PATIENCE_S, ask_in_turn

from .no_group import Cause, why_topics_are_unknown

log = get_logger(__name__)

# The addresses of the clusters that `ledgermq.testing` runs in this process.
TEST_CLUSTERS: set[str] = set()
# While a leader is missing every moment counts: the next server is asked after this silence.
_HURRY_S = 0.05
# A server that was silent while another one answered is asked last for this long.
_SILENT_MS = 10_000
# Timeout of each request that looks for the cause of an error.
_EXPLAIN_MS = 1000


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


class TopicDown(TopicNotFound):
    """All broker groups of a topic are down; `detail` names them."""

    def __init__(self, topic: str, detail: str) -> None:
        super().__init__(topic, detail, LEFT_NEXT_STEP)
        self.detail = detail


class LiteTopicDown(TopicDown):
    """The same for a lite topic, which a send must not create at another group."""


def _missing(topic: str, address: str, reply: RemotingCommand) -> TopicNotFound:
    """Return the error for a name server's response that it has no route."""
    remark = reply.remark or f"unknown to {address}"
    if reply.field(LEFT_WITH):
        return LiteTopicDown(topic, remark)
    if names := reply.field(GROUPS_DOWN):
        return TopicDown(topic, f"all its broker groups are down: {', '.join(names.split())}")
    return TopicNotFound(topic, remark)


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
        missing: list[TopicNotFound] = []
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
                    missing.append(_missing(topic, address, reply))
                    limit.reschedule(asyncio.get_running_loop().time() + PATIENCE_S * len(silent))
        if missing:
            self._ask_last(silent)
            # A name server that has restarted does not know which groups are down.
            raise max(
                missing, key=lambda e: isinstance(e, TopicDown) + isinstance(e, LiteTopicDown)
            )
        is_refused = any(isinstance(failure, BrokerRefused) for failure in failures)
        reasons = "; ".join(map(_reason, failures))
        raise NameServerUnreachable(reasons, self.source, is_refused=is_refused)

    def _ask_last(self, silent: Iterable[str]) -> None:
        self._silent_until_ms |= dict.fromkeys(silent, mono_ms() + _SILENT_MS)

    def _is_silent(self, address: str) -> bool:
        return mono_ms() < self._silent_until_ms.get(address, 0)

    async def why_topics_are_unknown(self) -> Cause | None:
        """Return why the name servers may lack an existing topic; None if they show no reason."""
        ask = partial(self._transport.request, timeout_ms=_EXPLAIN_MS)
        responding = [address for address in self.known if not self._is_silent(address)]
        return await why_topics_are_unknown(ask, responding or self.known)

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
