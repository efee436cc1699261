"""Opens *links*: connections on which a relay or a name server passes a client's requests on."""

from collections.abc import Callable
from copy import copy
from dataclasses import dataclass
from functools import partial
from typing import Final, override

from ledgermq.base.budget import Budget
from ledgermq.base.errors import ConnectError, LedgerMQError
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.base.shared_tasks import SharedTasks
from ledgermq.base.tasks import shielded
from ledgermq.remoting.client import open_connection
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, next_opaque, request
from ledgermq.remoting.connection import Connection, FastPath, Handler
from ledgermq.remoting.headers.relay import RelayHelloRequest, RelayHelloResponse
from ledgermq.remoting.shared_limits import SharedLimits

_HELLO_MS: Final = 5000


@dataclass(slots=True)
class OneHandler:
    """Serves all request codes with the same handler."""

    handler: Handler | None = None
    fast_path: FastPath | None = None

    def get(self, code: int) -> Handler | None:  # noqa: ARG002 (the code does not matter)
        """Return the handler."""
        return self.handler


class WholeReads(Budget):
    """Defers no frames. The size of a read bounds its work, and a timer would cost an iteration."""

    @override
    def is_over(self) -> bool:
        return False


class _Link(Connection):
    """Its fast path gets every response, also while the server reads no requests."""

    @override
    def serves_now(self) -> bool:
        return True


@dataclass(frozen=True, slots=True)
class Dialler:
    """Opens links.

    Attributes:
        limits: for the responses that have partly arrived.
        needs_accounts: mqproxy has accounts, so the relay must not lead to unprotected brokers.
    """

    tls: ClientTls | None
    limits: SharedLimits
    needs_accounts: bool

    async def open(
        self,
        address: str,
        hello: RelayHelloRequest,
        group: str | None,
        handler: Handler | None = None,
        on_close: Callable[[Connection], None] | None = None,
    ) -> Connection:
        """Connect to a server, and tell it that the connection is relayed.

        Args:
            address: the server's.
            hello: the first request.
            group: the broker group to which the server must belong; None for a name server.
            handler: serves the server's requests.
            on_close: gets the link when it is lost.

        Raises:
            ConnectError: the server is unreachable, or must not get clients' requests.
        """
        make = partial(
            _Link,
            OneHandler(handler),
            on_close=on_close,
            reads_while_blocked=True,
            limits=self.limits,
        )
        link = await open_connection(address, make, self.tls)
        try:
            problem = self._problem(await greet(link, hello), group)
        except LedgerMQError as e:
            problem = str(e)
        except BaseException:
            link.abort()
            raise
        if problem or link.closed:
            link.abort()
            raise ConnectError(address, problem or "closed by the other side")
        return link

    def _problem(self, reply: RemotingCommand, group: str | None) -> str:
        if reply.code == ResponseCode.REQUEST_CODE_NOT_SUPPORTED:
            return "it would give clients the rights of the relay's address. Replace it by ledgermq"
        if reply.code != ResponseCode.SUCCESS:
            return reply.remark or f"code {reply.code}"
        if group is None:
            return ""
        node = RelayHelloResponse.of(reply)
        if node.broker_name != group:
            return f"it belongs to {node.broker_name}, not to {group}"
        if self.needs_accounts and not node.checks_access:
            return "mqproxy has accounts, but this broker checks none. See docs/security.md"
        return ""


class LinkPool:
    """A link to each server that is asked; `client` is the IP address that the links name."""

    def __init__(self, dialler: Dialler, client: str = "") -> None:
        self._dialler = dialler
        self._hello = RelayHelloRequest(client=client, merges_names=True)
        self._links: dict[str, Connection] = {}
        self._opening: SharedTasks[str, Connection] = SharedTasks()
        self._is_closed = False

    async def ask(
        self, command: RemotingCommand, timeout_ms: int, group: str | None, address: str
    ) -> RemotingCommand:
        """Return a server's response to a client's request; for `group` see `Dialler.open`."""
        if self._is_closed:
            raise ConnectError(address, "the client has disconnected")
        link = self._links.get(address)
        if link is None or link.closed:
            opening = self._opening.running(address)
            opening = opening or self._opening.start(address, self._open(address, group))
            link = await shielded(opening)
        own = copy(command)
        own.opaque, own.flag = next_opaque(), 0
        return await link.request(own, timeout_ms)

    async def _open(self, address: str, group: str | None) -> Connection:
        link = self._links[address] = await self._dialler.open(address, self._hello, group)
        return link

    def close(self) -> None:
        """Close the links."""
        self._is_closed = True
        self._opening.cancel()
        while self._links:
            self._links.popitem()[1].abort()


async def greet(link: Connection, hello: RelayHelloRequest) -> RemotingCommand:
    """Send the first request of a link, or repeat it; return the response."""
    return await link.request(request(RequestCode.RELAY_HELLO, hello.to_ext()), _HELLO_MS)
