"""Opens the relay's connections to brokers and name servers, its *links*."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from ledgermq.base.errors import ConnectError, LedgerMQError
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.base.override import override
from ledgermq.remoting.client import open_connection
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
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
            return "it would give clients the rights of the relay's address. Upgrade that server"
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


async def greet(link: Connection, hello: RelayHelloRequest) -> RemotingCommand:
    """Send the first request of a link, or repeat it; return the response."""
    return await link.request(request(RequestCode.RELAY_HELLO, hello.to_ext()), _HELLO_MS)
