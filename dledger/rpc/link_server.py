"""Accepts the connections of the other members; see `link`."""

import asyncio
import contextlib
import errno
import logging
from collections.abc import Callable
from functools import partial

from ledgermq.base.errors import FrameError, shortened
from ledgermq.base.log_once import LogOnce
from ledgermq.base.net.listening import EVERY_ADDRESS, Listener, listen, stop_listening
from ledgermq.base.net.tls.gate import TlsGate
from ledgermq.dledger import forks
from ledgermq.dledger.ids import NodeId
from ledgermq.dledger.names import NODE_GROUP, NODE_NAMES, Names

from . import codec
from .codec import Channel, Frame, Hello, Kind, Refusal
from .greetings import announced
from .link import HANDSHAKE_S, MAX_HELLO_BYTES, MAX_REASON_CHARS
from .security import (
    NO_DEMANDS,
    Greeting,
    PeerSecurity,
    StrangerError,
    no_secret,
    other_secret,
)
from .wire import Wire

log = logging.getLogger(__name__)

_PORT_RETRY_S = 5.0
_PORT_PAUSE_S = 0.1
# Most connections of nodes that have not identified themselves.
_MAX_UNIDENTIFIED = 256


class LinkServer:
    """Accepts the connections of the other members.

    Callbacks: `check(hello, wire) -> Refusal or None`, `answer(hello, host) -> hello of
    this node` with the host from which it came, `on_frame(peer, frame)`, and `report(hello) ->
    payload of the reply`, which a stranger does not get.
    Invariant: for each peer and channel, only the newest connection is open.

    Attributes:
        take: gets the undecoded frames of members first; returns whether it has processed one.
    """

    def __init__(
        self,
        *,
        check: Callable[[Hello, Wire], Refusal | None],
        answer: Callable[[Hello, str], Hello],
        on_frame: Callable[[NodeId, Frame], None],
        report: Callable[[Hello], bytes] = lambda _hello: b"",
        security: PeerSecurity = NO_DEMANDS,
    ) -> None:
        self._security = security
        self._gate = TlsGate(security.server, self._make_wire) if security.server else None
        self._check = check
        self._answer = answer
        self._report = report
        self._on_frame = on_frame
        self.take: Callable[[NodeId, bytes], bool] | None = None
        self._servers: list[Listener] = []
        self._wires: dict[Wire, None] = {}
        # Connections without a HELLO yet, oldest first.
        self._unidentified: dict[Wire, None] = {}
        # Connections that must prove that they know the group's secret.
        self._greetings: dict[Wire, Greeting] = {}
        self._current: dict[tuple[str, int], Wire] = {}
        # (host, problem) of each problem that was logged.
        self._once = LogOnce(log)

    async def start(self, host: str, port: int) -> None:
        """Listen; OSError if the port is taken.

        The default ports are in the range from which the system takes ports for outgoing
        connections. Such a connection may use the port without listening on it, so retry for some
        seconds.
        """
        loop = asyncio.get_running_loop()
        end_s = loop.time() + _PORT_RETRY_S
        while not self._servers:
            try:
                self._servers = await listen(self._gate or self._make_wire, host, port)
            except OSError as e:
                late = loop.time() > end_s
                if late or e.errno != errno.EADDRINUSE or await _is_listening(host, port):
                    raise
                await asyncio.sleep(_PORT_PAUSE_S)
        for fd in self._listening_fds():
            forks.keep_from_children(fd)

    def _listening_fds(self) -> list[int]:
        return [opened.fileno() for server in self._servers for opened in server.sockets]

    def _make_wire(self) -> Wire:
        peer: NodeId | None = None

        def on_frame(frame: Frame) -> None:
            nonlocal peer
            if peer is not None:
                self._on_frame(peer, frame)
                return
            peer = self._greet(wire, frame)
            if wire not in self._greetings:
                timeout.cancel()

        def on_lost(problem: str) -> None:
            timeout.cancel()
            self._log_problem(wire, problem)
            self._drop(wire)

        wire = Wire(on_frame, on_lost, MAX_HELLO_BYTES, self._security.names)
        timeout = asyncio.get_running_loop().call_later(HANDSHAKE_S, self._give_up, wire)
        self._wires[wire] = None
        self._unidentified[wire] = None
        if len(self._unidentified) > _MAX_UNIDENTIFIED:
            # Close the oldest one: a member sends HELLO immediately.
            next(iter(self._unidentified)).abort()
        return wire

    def _give_up(self, wire: Wire) -> None:
        """End a connection without a HELLO, also one whose TLS handshake has failed."""
        wire.abort()
        if wire.transport is None:
            self._drop(wire)

    def _greet(self, wire: Wire, frame: Frame) -> NodeId | None:
        """Reply to HELLO, PROOF or a probe of `stalls`; return the peer once it is welcomed."""
        greeting = self._greetings.pop(wire, None)
        if greeting is not None:
            hello, problem = greeting.hello, None if greeting.accepts(frame) else other_secret
        elif frame.kind is Kind.PROBE:
            wire.send_receipt()
            wire.close()
            return None
        elif frame.kind is not Kind.HELLO:
            raise FrameError(f"the first frame is {frame.kind.name}, not HELLO")
        else:
            hello = codec.hello_of(frame)
            problem = no_secret if self._security.secret else None
            if self._security.secret and announced(hello).has_nonce:
                greeting = self._greetings[wire] = Greeting(self._security.secret, hello)
                wire.send(greeting.challenge())
                return None
        self._unidentified.pop(wire, None)
        try:
            refusal, payload = self._refusal(wire, hello, problem), self._report(hello)
        except StrangerError as e:
            refusal, payload = Refusal(e.remark), b""
        if refusal is not None:
            self._log_problem(wire, f"refused: {refusal.reason}")
            wire.send(codec.encode(Kind.REFUSE, refusal, payload))
            wire.close()
            return None
        host = _host(wire)
        self._once.reset(lambda key: key[0] == host)
        # First, because it may drop the connections that this peer had before.
        welcome = self._answer(hello, host)
        key = (hello.sender, hello.channel)
        older = self._current.get(key)
        self._current[key] = wire
        if older is not None:
            older.abort()
        wire.counted_bytes, wire.owes_receipt = wire.received_bytes, True
        wire.decoder.allow(codec.MAX_FRAME_BYTES)
        if self.take is not None:
            wire.take = partial(self.take, NodeId(hello.sender))
        wire.send(codec.encode_hello(Kind.WELCOME, welcome, payload))
        return NodeId(hello.sender)

    def _refusal(
        self, wire: Wire, hello: Hello, problem: Callable[[Names], str] | None
    ) -> Refusal | None:
        """Return why a node is refused, or None; StrangerError if it has not proved who it is."""
        # A `Node` can reach a broker by mistake.
        names = NODE_NAMES if hello.group == NODE_GROUP else self._security.names
        if wire.transport:
            self._security.check_connection(wire.transport, names)
        if self._security.secret:
            self._security.check_proof(hello.sender, problem(names) if problem else "")
        return self._check(hello, wire)

    def _log_problem(self, wire: Wire, problem: str) -> None:
        """Log a problem of a connection, once for each host, which may connect again and again."""
        if problem := shortened(problem, MAX_REASON_CHARS):
            key = _host(wire), problem
            self._once.error("peer connection from %s closed: %s", wire.remote, problem, key=key)

    def _drop(self, wire: Wire) -> None:
        self._wires.pop(wire, None)
        self._unidentified.pop(wire, None)
        self._greetings.pop(wire, None)
        for key, current in list(self._current.items()):
            if current is wire:
                del self._current[key]

    def has_connection_from(self, peer: NodeId) -> bool:
        """Return whether `peer` has a control connection to this node."""
        return (peer, Channel.CONTROL) in self._current

    def take_received_bytes(self, peer: NodeId) -> int:
        """Return how much has arrived on the data connection from `peer` since the last call."""
        if (wire := self._current.get((peer, Channel.DATA))) is None:
            return 0
        count, wire.counted_bytes = wire.received_bytes - wire.counted_bytes, wire.received_bytes
        return count

    def drop_peer(self, peer: NodeId, channel: Channel) -> None:
        """Close the connection from `peer` on `channel`; the peer connects again."""
        wire = self._current.get((peer, channel))
        if wire is not None:
            wire.abort()

    async def close(self) -> None:
        """Stop listening and close every connection."""
        for fd in self._listening_fds():
            forks.forget(fd)
        await stop_listening(self._servers)
        if self._gate:
            self._gate.close()
        for wire in list(self._wires):
            wire.abort()
        await asyncio.sleep(0)


def _host(wire: Wire) -> str:
    return wire.remote.rpartition(":")[0]


async def _is_listening(host: str, port: int) -> bool:
    try:
        _, writer = await asyncio.open_connection(
            "127.0.0.1" if host in EVERY_ADDRESS else host, port
        )
    except OSError:
        return False
    writer.close()
    with contextlib.suppress(OSError):
        await writer.wait_closed()
    return True
