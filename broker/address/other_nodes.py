"""Requests to the client ports of the other nodes of the group."""

from collections.abc import Callable, Iterable

from ledgermq.base.errors import LedgerMQError
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.base.tasks import gather
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from ledgermq.remoting.connection import Sign

TIMEOUT_MS = 1000


class OtherNodes:
    """Sends requests to other nodes. A node that is down or does not know a request is skipped."""

    def __init__(
        self, addresses: Callable[[], Iterable[str]], tls: ClientTls | None, sign: Sign
    ) -> None:
        """`addresses` returns the nodes to which this node has a Raft connection."""
        self._addresses = addresses
        self._client = RemotingClient(tls=tls, sign=sign)

    async def ask(
        self, address: str, code: RequestCode, ext: dict[str, str] | None = None
    ) -> bytes | None:
        """Return the body of a node's response; None unless the request has succeeded."""
        try:
            reply = await self._client.request(address, request(code, ext), TIMEOUT_MS)
        except LedgerMQError:
            return None
        return reply.body if reply.code == ResponseCode.SUCCESS else None

    async def ask_all(self, code: RequestCode, ext: dict[str, str] | None = None) -> list[bytes]:
        """Return the bodies of all successful responses."""
        bodies = await gather(*(self.ask(a, code, ext) for a in self._addresses()))
        return [body for body in bodies if body is not None]

    async def close(self) -> None:
        """Close the connections."""
        await self._client.close()
