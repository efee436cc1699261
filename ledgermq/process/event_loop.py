"""Chooses the event loop of servers and tools."""

import asyncio
import os
import socket
from typing import Any

from ledgermq.base.net.acceptor import Acceptor
from ledgermq.base.net.look_up import address_info
from ledgermq.compiled import wants_pure


async def _look_up(_loop: object, *place: Any, **options: Any) -> Any:
    return await address_info(*place, **options)


class PlainLoop(asyncio.SelectorEventLoop):
    """The event loop of asyncio, for tools and for servers without uvloop."""

    getaddrinfo = _look_up


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Return an event loop of uvloop, or of asyncio where uvloop is missing or unwanted."""
    if wants_pure():
        return PlainLoop()
    try:
        import uvloop  # noqa: PLC0415 - it needs a wheel, which some systems lack
    except ImportError:
        return PlainLoop()

    class Loop(uvloop.Loop):
        """Accepts connections as asyncio does."""

        getaddrinfo = _look_up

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

    return Loop()
