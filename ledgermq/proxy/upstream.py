"""Connections to name servers and brokers, opened when they are first needed."""

import asyncio
from typing import Any

from ledgermq.client.routing.instance import Instance
from ledgermq.client.routing.leader_calls import LeaderCalls
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.tls.contexts import ClientTls

from .config import ProxyConfig


class Upstream:
    """A client of the cluster.

    Attributes:
        instance: its connections, routes and heartbeats.
        calls: sends requests to leaders.
    """

    def __init__(
        self,
        name: str,
        config: ProxyConfig,
        tls: ClientTls | None,
        keys: Credentials | None,
        **options: Any,
    ) -> None:
        """Prepare the connections; `options` are further ones of `Instance`."""
        self.instance = Instance(name, config.name_servers, tls=tls or False, keys=keys, **options)
        self.calls = LeaderCalls(self.instance)
        self._opening: asyncio.Task[None] | None = None

    async def open(self, timeout_ms: int) -> None:
        """Connect, unless that was done; concurrent calls share the attempt.

        Raises:
            NameServerUnreachable: no name server answered in time.
        """
        if self._opening is None or (self._opening.done() and self._opening.exception()):
            self._opening = asyncio.get_running_loop().create_task(
                self.instance.start(timeout_ms=timeout_ms)
            )
        await asyncio.shield(self._opening)

    async def close(self) -> None:
        """Leave the brokers and close the connections."""
        if self._opening is not None:
            self._opening.cancel()
            await asyncio.gather(self._opening, return_exceptions=True)
        await self.instance.close()
