"""Chooses the event loop of brokers and name servers."""

import asyncio
import os
import socket
from functools import partial
from typing import Any

from ledgermq.base.net.acceptor import Acceptor
from ledgermq.compiled import wants_pure


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Return an event loop of uvloop, or of asyncio where uvloop is missing or unwanted."""
    if wants_pure():
        return asyncio.new_event_loop()
    try:
        import uvloop  # noqa: PLC0415 - it needs a wheel, which some systems lack
    except ImportError:
        return asyncio.new_event_loop()

    class Loop(uvloop.Loop):
        """Looks up names and accepts connections as asyncio does."""

        async def create_server(self, *arguments: Any, **options: Any) -> Any:
            """Listen with an `Acceptor`; uvloop only resolves the host and binds."""
            bound: Any = await super().create_server(*arguments, **options, start_serving=False)
            sockets = [socket.socket(fileno=os.dup(s.fileno())) for s in bound.sockets]
            bound.close()
            acceptor = Acceptor(sockets, factory=arguments[0])
            try:
                for listening in sockets:
                    listening.listen(options.get("backlog", socket.SOMAXCONN))
            except OSError:
                acceptor.close()
                raise
            acceptor.start()
            return acceptor

        async def getaddrinfo(self, *place: Any, **options: Any) -> Any:
            """Look up a name in the executor; arguments and result as of `socket.getaddrinfo`.

            uvloop has only two threads for it: with a silent resolver, two names would block all.
            """
            look_up = partial(socket.getaddrinfo, *place, **options)
            return await self.run_in_executor(None, look_up)

    return Loop()
