"""A group address on one machine: all nodes share its listening sockets, and the leader accepts.

The sockets stay open while any node runs. So during an election new connections wait in the
kernel; a refused one would use up all three attempts of a client's send at once. The first node
binds the sockets. Every node then passes them to nodes that start later, over a Unix socket that
only its own user can open.
"""

import asyncio
import logging
import os
import select
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, chdir, contextmanager, suppress
from pathlib import Path
from typing import override

from ledgermq.base.errors import CallerError
from ledgermq.base.net.acceptor import Acceptor
from ledgermq.base.net.listening import BACKLOG, EVERY_ADDRESS, cannot_listen
from ledgermq.base.tasks import start_task
from ledgermq.broker.config.fields import BrokerConfig

from .holder import Holder
from .mqaddress.sockets import offer_name

log = logging.getLogger(__name__)

# A follower accepts connections that have waited this long: the group may have no majority.
# Clients can then read, and their sends get a clear error.
_UNCLAIMED_S = 1.0
# Another node may have bound the sockets a moment before it offers them.
_OFFER_S = 2.0
_RECEIVE_S = 0.5
_PAUSE_S = 0.05


class SharedSocket(Holder):
    """This node's share of the listening sockets."""

    kind = "shared socket"

    def __init__(
        self,
        config: BrokerConfig,
        folder: Path,
        serve: Callable[[socket.socket], Acceptor],
        on_problem: Callable[[bool], None],
    ) -> None:
        """Prepare the holder.

        Args:
            folder: where the nodes have their Unix sockets.
            serve: returns a stopped acceptor that hands a socket's connections to the broker.
        """
        super().__init__(on_problem)
        host, port = config.group_place
        self._family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self._host = config.host
        if self._host in EVERY_ADDRESS:
            self._host = EVERY_ADDRESS[self._family == socket.AF_INET6]
        # Java clients up to 4.4 send to the port - 2.
        self._ports = (port, port - 2)
        self._folder = folder
        self._group = config.broker_name
        self._prefix = f"group-{port}-"
        self._own_name = f"{self._prefix}{config.dleger_self_id}.sock"
        self._serve = serve
        self._loop = asyncio.get_running_loop()
        self._ports_held: list[_Port] = []
        self._leads = False
        self._obtaining: asyncio.Task[None] | None = None
        self._cleanup = ExitStack()

    @override
    async def start(self) -> None:
        """Obtain the sockets; keep trying in the background if their owners are stalled.

        Raises:
            CallerError: another program has a port, or the folder is unusable.
        """
        try:
            deadline = self._loop.time() + _OFFER_S
            while trouble := await self._obtain():
                if isinstance(trouble, TimeoutError):
                    self._obtaining = start_task(self._obtain_later())
                    return
                if self._loop.time() > deadline:
                    advice = cannot_listen(self._host, self._ports[0], trouble)
                    raise CallerError(
                        f"groupAddress, or its port - 2: {advice}. If that is another node of this"
                        f" group, its Unix socket is missing in {self._folder}"
                        " (groupAddressSocketDir): stop all nodes of the group, then start them"
                    )
                await asyncio.sleep(_PAUSE_S)
        except OSError as e:
            raise CallerError(self._unusable_folder(e)) from e

    def _unusable_folder(self, error: OSError) -> str:
        return (
            f"groupAddressSocketDir: cannot use {self._folder}: {error.strerror or error}. Name a"
            " folder in which all nodes of the broker group can write"
        )

    async def _obtain_later(self) -> None:
        self._report("the node that has the sockets of groupAddress does not pass them on")
        log.warning("%s; waiting for it", self.problem)
        try:
            while await self._obtain():  # noqa: ASYNC110 (a stalled process reports nothing)
                await asyncio.sleep(_RECEIVE_S)
        except OSError as e:
            self._report(self._unusable_folder(e))
            log.error("%s", self.problem)
        else:
            self._report("")

    async def _obtain(self) -> OSError | None:
        """Bind or receive the sockets; else return the cause (TimeoutError: a stalled node)."""
        try:
            sockets = self._bind()
        except OSError as e:
            try:
                sockets = await self._receive()
            except TimeoutError as stalled:
                return stalled
            if not sockets:
                return e
        self._hold(sockets)
        self._offer(sockets)
        return None

    def _hold(self, sockets: list[socket.socket]) -> None:
        self._cleanup.callback(self._ports_held.clear)
        for listening in sockets:
            port = _Port(listening, self._serve(listening.dup()))
            self._cleanup.callback(port.close)
            self._ports_held.append(port)
        self.lead(self._leads)

    def _bind(self) -> list[socket.socket]:
        with ExitStack() as opened:
            sockets = [
                opened.enter_context(
                    socket.create_server((self._host, port), family=self._family, backlog=BACKLOG)
                )
                for port in self._ports
            ]
            opened.pop_all()
        return sockets

    async def _receive(self) -> list[socket.socket]:
        """Return the sockets from another node of the group, or none if no node offers them.

        Raises:
            TimeoutError: a node offers them, but does not respond.
        """
        is_stalled = False
        for path in sorted(self._folder.glob(f"{self._prefix}*.sock")):
            with socket.socket(socket.AF_UNIX) as link:
                try:
                    group, sockets = await self._receive_from(link, path)
                except TimeoutError, BlockingIOError:
                    is_stalled = True
                    continue
                except OSError:  # the file of a killed node
                    continue
            if group == self._group.encode() and len(sockets) == len(self._ports):
                return sockets
            for received in sockets:
                received.close()
        if is_stalled:
            raise TimeoutError
        return []

    async def _receive_from(
        self, link: socket.socket, path: Path
    ) -> tuple[bytes, list[socket.socket]]:
        link.settimeout(_RECEIVE_S)
        with _short_name(path) as name:
            link.connect(name)
        text, descriptors, *_ = await asyncio.to_thread(
            socket.recv_fds, link, 1024, len(self._ports)
        )
        sockets = [socket.socket(fileno=descriptor) for descriptor in descriptors]
        for received in sockets:
            received.set_inheritable(False)
        return text, sockets

    def _offer(self, sockets: list[socket.socket]) -> None:
        self._folder.mkdir(parents=True, exist_ok=True)
        path = self._folder / self._own_name
        path.unlink(missing_ok=True)
        offering = self._cleanup.enter_context(socket.socket(socket.AF_UNIX))
        with _short_name(path) as name:
            offering.bind(name)
        self._cleanup.callback(path.unlink, missing_ok=True)
        path.chmod(0o600)
        offering.listen()
        offering.settimeout(0)

        def pass_on() -> None:
            with suppress(OSError), offering.accept()[0] as link:
                socket.send_fds(link, [self._group.encode()], [s.fileno() for s in sockets])

        self._loop.add_reader(offering.fileno(), pass_on)
        self._cleanup.callback(self._loop.remove_reader, offering.fileno())

    @override
    def lead(self, ready: bool) -> None:
        self._leads = ready
        for port in self._ports_held:
            port.lead(ready)

    @override
    async def close(self) -> None:
        if self._obtaining is not None:
            self._obtaining.cancel()
            await asyncio.wait([self._obtaining])
        self._cleanup.close()


class ExternalSocket(SharedSocket):
    """The sockets of `mqaddress socket`, which may start later than this node, and restart.

    They are useless after its end, because its container gets a new network.
    """

    @override
    async def start(self) -> None:
        self._obtaining = start_task(self._follow())

    async def _follow(self) -> None:
        path = self._folder / offer_name(self._ports[0])
        while True:
            cause = "it has ended"
            try:
                with self._cleanup, socket.socket(socket.AF_UNIX) as link:
                    _, sockets = await self._receive_from(link, path)
                    self._hold(sockets)
                    if len(sockets) == len(self._ports):
                        self._report("")
                        link.settimeout(0)
                        await self._loop.sock_recv(link, 1)
            except OSError as e:
                cause = e.strerror or str(e)
            problem = (
                f"`mqaddress socket` passes no sockets at {path}: {cause}. Start it; with Compose"
                " it is the service `network`"
            )
            if not self.problem:
                log.warning("groupAddress: %s", problem)
            self._report(problem)
            await asyncio.sleep(_RECEIVE_S)


class _Port:
    """One listening socket: the leader accepts at once, a follower only after a timeout."""

    def __init__(self, listening: socket.socket, acceptor: Acceptor) -> None:
        self._socket = listening
        self._acceptor = acceptor
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None

    def lead(self, ready: bool) -> None:
        self._stop()
        if ready:
            self._acceptor.start()
        else:
            self._loop.add_reader(self._socket.fileno(), self._on_connection)

    def close(self) -> None:
        self._stop()
        self._acceptor.close()
        self._socket.close()

    def _stop(self) -> None:
        self._acceptor.stop()
        self._loop.remove_reader(self._socket.fileno())
        if self._timer is not None:
            self._timer.cancel()

    def _on_connection(self) -> None:
        self._stop()
        self._wait_for_leader(self._loop.time() + _UNCLAIMED_S)

    def _wait_for_leader(self, deadline: float) -> None:
        """Accept at the deadline, unless the socket's backlog is empty at some time before."""
        waiting = select.poll()
        waiting.register(self._socket, select.POLLIN)
        if not waiting.poll(0):
            self.lead(ready=False)
        elif self._loop.time() < deadline:
            self._timer = self._loop.call_later(_PAUSE_S, self._wait_for_leader, deadline)
        else:
            self._acceptor.start()
            self._timer = self._loop.call_later(_PAUSE_S, self.lead, False)


@contextmanager
def _short_name(path: Path) -> Iterator[str]:
    """Yield a name of a Unix socket that fits into an address, which has at most 103 bytes."""
    if len(os.fsencode(path)) <= 103:
        yield str(path)
    else:
        with chdir(path.parent):
            yield path.name
