"""Follows a master: copies its log, and acknowledges what is stored."""

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import NamedTuple

from ledgermq.base.clock import wall_ms
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.log_once import LogOnce
from ledgermq.base.net.addresses import split_address
from ledgermq.base.net.dial import dial
from ledgermq.base.tasks import cancel_all, start_task
from ledgermq.broker.log.record_head import START
from ledgermq.broker.standalone.engine import StandaloneEngine
from ledgermq.dledger.rpc.security import PeerSecurity, no_secret, other_secret
from ledgermq.remoting.bodies.route import PEER_SECRET, KVTable
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from ledgermq.remoting.connection import Sign

from .greeting import greet_master
from .incoming import Bounds, IncomingLog, overlap_begin
from .protocol import (
    ANNOUNCE,
    HEARTBEAT_S,
    READS_PARCELS,
    SILENCE_S,
    DifferentLogError,
    PartDecoder,
    ReplicationError,
    encode_position,
)

log = logging.getLogger(__name__)

_RETRY_S = 1.0
_ROOM_POLL_S = 0.02
_ASK_TIMEOUT_MS = 3000
_READ_BYTES = 256 << 10
_FULL = "the disk of this slave is full"


class MasterAddress(NamedTuple):
    """Where a master serves clients, and where slaves."""

    clients: str
    slaves: str


class Follower:
    """Keeps a connection to the master.

    Attributes:
        master: its addresses, from the name servers; None: not known yet.
        heard_ms: when it last sent something, ms since 1970; 0: not yet.
    """

    def __init__(
        self,
        slave: StandaloneEngine,
        *,
        find_master: Callable[[], None],
        on_connected: Callable[[], None],
        on_failure: Callable[[Exception], None],
        security: PeerSecurity,
        sign: Sign | None = None,
    ) -> None:
        """Nothing happens before `start`.

        Args:
            slave: the log that is written.
            find_master: ask the name servers again; the answer leads to `found`.
            on_connected: the master is there, for the first time or again.
            on_failure: the logs differ: the broker must stop.
            security: what the master must prove.
            sign: signs requests to the master.
        """
        self._security = security
        self.master: MasterAddress | None = None
        self.heard_ms = 0
        self._slave = slave
        self._find_master = find_master
        self._on_connected = on_connected
        self._on_failure = on_failure
        self._client = RemotingClient(sign=sign, tls=security.client)
        self._writer: asyncio.StreamWriter | None = None
        self._found = asyncio.Event()
        self._once = LogOnce(log)
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Connect to the master, and again whenever the connection is lost."""
        self._task = start_task(self._run())

    def found(self, master: MasterAddress) -> None:
        """Follow this master from the next connection on."""
        if master != self.master:
            self.master = master
            self._found.set()

    def stored(self) -> None:
        """Acknowledge the records that were stored."""
        if self._writer is not None and not self._writer.is_closing():
            self._writer.write(encode_position(self._slave.dispatched_pos))

    async def _run(self) -> None:
        while True:
            try:
                if self.master is not None:
                    await self._follow(self.master)
            except DifferentLogError as e:
                self._on_failure(e)
                return
            except (LedgerMQError, OSError, EOFError, TimeoutError) as e:
                self._tell(f"the master is not followed: {e or 'it is silent, or has closed'}")
                self._slave.gauge.hurry()  # other files may have taken the room since the last look
            self._found.clear()
            self._find_master()
            try:
                async with asyncio.timeout(_RETRY_S):
                    await self._found.wait()
            except TimeoutError:
                if self.master is None:
                    self._tell("no name server lists a master with this slave's brokerName")

    def _tell(self, what: str) -> None:
        self._once.warning("%s; trying again", what)

    async def _follow(self, master: MasterAddress) -> None:
        slave = self._slave
        # What was received over the last connection is stored first.
        while slave.dispatched_pos < slave.end_pos:  # noqa: ASYNC110 (a few turns of the loop)
            await asyncio.sleep(0.01)
        own, info = Bounds(slave.begin_pos, slave.end_pos), await self._ask(master.clients)
        theirs = _bounds(master.clients, info)
        begin = overlap_begin(own, theirs, slave.segment_bytes)
        overlap = b""
        if own.begin < own.end:
            overlap = await slave.read_log(begin, own.end - begin)
        elif begin != own.begin:
            slave.begin_at(begin)
        # A master waits for a connected slave, so a full one stays away.
        await self._await_room(slave.slave_room.wanted_bytes, 0)
        incoming = IncomingLog(begin, overlap, slave.segment_bytes, is_new=not theirs.end)
        async with asyncio.timeout(_ASK_TIMEOUT_MS / 1000):
            reader, writer = await self._connect(master.slaves)
        try:
            async with asyncio.timeout(_ASK_TIMEOUT_MS / 1000):
                await self._greet(reader, writer, info.get(PEER_SECRET))
            if ANNOUNCE in info:
                writer.write(READS_PARCELS + encode_position(slave.broker_id()))
            writer.write(encode_position(incoming.asked))
            log.info("following the master at %s from byte %d on", master.slaves, own.end)
            self._once.reset()
            self._on_connected()
            await self._copy(reader, writer, incoming)
        finally:
            self._writer = None
            writer.close()

    async def _ask(self, address: str) -> Mapping[str, str]:
        reply = await self._client.request(
            address, request(RequestCode.GET_BROKER_RUNTIME_INFO), _ASK_TIMEOUT_MS
        )
        if reply.code != ResponseCode.SUCCESS:
            raise ReplicationError(f"{address} refuses to serve: {reply.remark}")
        return KVTable.decode(reply.body).table

    async def _connect(self, address: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        loop = asyncio.get_running_loop()
        host, port = split_address(address) or ("", 0)
        reader = asyncio.StreamReader(loop=loop)
        transport, protocol = await dial(
            lambda: asyncio.StreamReaderProtocol(reader),
            host,
            port,
            host=host,
            tls=self._security.client,
        )
        return reader, asyncio.StreamWriter(transport, protocol, reader, loop)

    async def _greet(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, master_mode: str | None
    ) -> None:
        """Exchange proofs; `master_mode` is the peerAuthMode of a master that has a secret.

        Raises:
            LedgerMQError: the master must not be followed, or refuses slaves without a secret.
        """
        secret = self._security.secret
        if secret is None:
            if master_mode == "enforcing":
                raise ReplicationError(
                    "it demands a secret. Give this slave its keys or peerSecretFile"
                )
            return
        security, problem = self._security, no_secret(self._security.names)
        if master_mode is not None:
            is_proven = await greet_master(reader, writer, secret)
            problem = "" if is_proven else other_secret(security.names)
        security.check_proof("the master", problem)
        if security.rollout:
            security.rollout.complete_if_proven(["the master"])

    async def _copy(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, incoming: IncomingLog
    ) -> None:
        parts = PartDecoder()
        loop = asyncio.get_running_loop()
        heard_s = loop.time()
        while True:
            data = None
            with suppress(TimeoutError):
                async with asyncio.timeout(HEARTBEAT_S):
                    data = await reader.read(_READ_BYTES)
            if data is None:
                self.stored()
                if loop.time() - heard_s > SILENCE_S:
                    raise ReplicationError("it is silent")
                continue
            if not data:
                raise ReplicationError("it has closed the connection")
            heard_s, self.heard_ms = loop.time(), wall_ms()
            end = 0
            for pos, part in parts.feed(data):
                for records in incoming.feed(pos, part):
                    await self._await_room(len(records), HEARTBEAT_S)
                    await self._slave.before_copy(records)
                    if self._slave.gauge.room.staged_pos < end:  # a write has failed meanwhile
                        raise ReplicationError(_FULL)
                    self._slave.copy(records)
                    end = START.unpack_from(records)[2] + len(records)
                if self._writer is None and incoming.is_compared:
                    self._writer = writer
                    self.stored()
            # The log writes at the end of this loop iteration.
            await asyncio.sleep(0)
            if self._slave.end_pos < end:
                raise ReplicationError(f"{_FULL}, or this slave stops")

    async def _await_room(self, size: int, timeout_s: float) -> None:
        """Wait until removals have made room for records of so many bytes.

        Raises:
            ReplicationError: they have not.
        """
        gauge, room, now_s = (
            self._slave.gauge,
            self._slave.slave_room,
            asyncio.get_running_loop().time,
        )
        room.wanted_bytes, end_s = size, now_s() + timeout_s
        if gauge.end_pos >= gauge.due_pos or room.is_full:
            gauge.measure()
        while room.is_full:
            if now_s() >= end_s:
                raise ReplicationError(gauge.refusal() or _FULL)
            gauge.measure_soon()
            await asyncio.sleep(_ROOM_POLL_S)
        room.wanted_bytes = 0

    async def close(self) -> None:
        """Stop copying."""
        await cancel_all(self._task)
        await self._client.close()


def _bounds(address: str, info: Mapping[str, str]) -> Bounds:
    """Where the log of a master begins and ends, from its runtime information."""
    try:
        begin, end = (int(info[f"commitLog{name}Offset"]) for name in ("Min", "Max"))
    except (KeyError, ValueError) as e:
        raise ReplicationError(f"{address} does not say where its log begins and ends") from e
    return Bounds(max(begin, 0), end)
