"""Connection attempts and listeners of the simulated network."""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from .sim_loop import Callback
from .transport import SimTransport

if TYPE_CHECKING:
    from .machine import Machine
    from .process import Process


class Dial:
    """A connection attempt."""

    def __init__(
        self,
        process: Process,
        future: asyncio.Future[SimTransport],
        machine: Machine,
        address: tuple[str, int],
    ) -> None:
        self.process = process
        self.future = future
        self.machine = machine
        self.address = address
        self.tries = 0
        self.end: SimTransport | None = None

    def succeed(self, _: object) -> None:
        """The answer arrived; the process gets the connection in a turn of its loop."""
        self._settle(None)

    def fail(self, error: OSError) -> None:
        """The attempt failed."""
        self._settle(error)

    def _settle(self, error: OSError | None) -> None:
        self.process.io(Callback(self._resolve, (error,)))

    def _resolve(self, error: OSError | None) -> None:
        if self.future.done():
            return
        if error is not None:
            self.future.set_exception(error)
        elif self.end is not None:
            self.future.set_result(self.end)

    def give_up(self) -> None:
        """Cancel the attempt; close the connection if there is one."""
        self.future.cancel()
        if self.end is not None:
            self.end.abort()


class Listener:
    """A listening socket, as `create_server` returns it."""

    def __init__(
        self, process: Process, factory: Callable[[], Any], address: tuple[str, int]
    ) -> None:
        self.process = process
        self.factory = factory
        self.address = address
        self.open = True

    @property
    def sockets(self) -> tuple[Listener, ...]:
        """The socket, from which callers read the port; () after `close`."""
        return (self,) if self.open else ()

    def getsockname(self) -> tuple[str, int]:
        """Return address and port."""
        return self.address

    def fileno(self) -> int:
        """Return a number for `SimLoop.remove_reader`."""
        return -1

    def close(self) -> None:
        """Stop listening."""
        if self.open:
            self.open = False
            self.process.world.net.forget_listener(self)

    async def wait_closed(self) -> None:
        """Return at once, as there is nothing to wait for."""

    def is_serving(self) -> bool:
        """Return whether the socket is open."""
        return self.open
