"""Serves the slaves of a master: sends them the log, and records how much each has stored."""

import asyncio
import logging
from contextlib import suppress

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.log_once import LogOnce
from ledgermq.base.net.listening import Listener, listen, stop_listening
from ledgermq.base.net.tls.gate import TlsGate
from ledgermq.base.tasks import Tasks, cancel_all, start_task
from ledgermq.broker.config.log_names import BROKER_NAMES
from ledgermq.broker.standalone.engine import StandaloneEngine
from ledgermq.broker.standalone.known_slaves import Slave
from ledgermq.dledger.rpc.security import (
    PeerSecurity,
    StrangerError,
    names_host,
    no_secret,
    other_secret,
)

from .greeting import GREETING, greet_slave
from .protocol import (
    HEARTBEAT_S,
    PART_BYTES,
    POSITION_BYTES,
    READS_PARCELS,
    SILENCE_S,
    ReplicationError,
    decode_position,
    encode_part,
    first_to_send,
)

log = logging.getLogger(__name__)

# How long a master that stops waits for its slaves.
_LAST_COPIES_S = 2.0


class SlaveServer:
    """Listens on haListenPort."""

    def __init__(
        self, master: StandaloneEngine, host: str, port: int, security: PeerSecurity
    ) -> None:
        """Nothing is open before `start`; port 0 selects a free one."""
        self._master = master
        self._security = security
        self._gate: TlsGate | None = None
        self._host = host
        self.port = port
        self._servers: list[Listener] = []
        self._serving = Tasks()
        # Replaced whenever the log has grown.
        self._grown = asyncio.Event()
        # When a slave was last refused for lack of parcels (steady clock), and the reason.
        self._refused = 0, ""
        self._once = LogOnce(log)

    @property
    def refusal(self) -> str:
        """Why a slave that keeps connecting is refused; "" if there is none."""
        at_ms, reason = self._refused
        return reason if mono_ms() - at_ms < SILENCE_S * 1000 else ""

    async def start(self) -> None:
        """Listen. A port that is taken is logged: the master can work without slaves."""
        loop = asyncio.get_running_loop()

        def make() -> asyncio.StreamReaderProtocol:
            return asyncio.StreamReaderProtocol(asyncio.StreamReader(loop=loop), self._connected)

        if self._security.server:
            self._gate = TlsGate(self._security.server, make)
        try:
            self._servers = await listen(self._gate or make, self._host, self.port)
        except OSError as e:
            log.error(
                "no slave can connect: port %d (haListenPort) cannot be opened: %s. See who uses"
                " it: lsof -i:%d",
                self.port,
                e.strerror or e,
                self.port,
            )
            return
        self.port = self._servers[0].sockets[0].getsockname()[1]

    def grown(self) -> None:
        """Send the records that were added to the log."""
        self._grown.set()
        self._grown = asyncio.Event()

    def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._serving.start(self._serve(reader, writer))

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        host, port, *_ = writer.get_extra_info("peername") or ("?", 0)
        name, master = f"{host}:{port}", self._master
        sending: asyncio.Task[None] | None = None
        try:
            held, broker_id = await self._greet(reader, writer)
            if self._refuses(slave := Slave(host, port, broker_id)):
                return
            pos = first_to_send(held, master.begin_pos, master.dispatched_pos)
            log.info("slave %s gets the log from %d on", name, pos)
            sending = start_task(self._send(writer, slave, pos))
            sending.add_done_callback(lambda _: writer.close())
            master.slaves.connected(slave)
            while True:
                self._note(name, held)
                held = await _position(reader)
        except (ReplicationError, StrangerError, OSError, EOFError, TimeoutError) as e:
            log.warning("slave %s is disconnected: %s", name, e or "it was silent, or has closed")
        finally:
            master.copies.lost(name)
            if sending is not None:
                master.slaves.lost(slave, min(max(held, pos), master.dispatched_pos))
            await cancel_all(sending)
            writer.close()

    async def _greet(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> tuple[int, int | None]:
        """Return the position from which a slave needs the log, and its `Slave.broker_id`.

        Raises:
            StrangerError: it does not prove who it is.
        """
        security = self._security
        security.check_connection(writer.transport, BROKER_NAMES)
        async with asyncio.timeout(SILENCE_S):
            first = await reader.readexactly(POSITION_BYTES)
            problem = no_secret(security.names) if security.secret else ""
            if security.secret and first == GREETING:
                is_proven = await greet_slave(reader, writer, security.secret)
                problem = "" if is_proven else other_secret(security.names)
                first = await reader.readexactly(POSITION_BYTES)
            broker_id = await _position(reader) if first == READS_PARCELS else None
            if broker_id is not None:
                first = await reader.readexactly(POSITION_BYTES)
        host = writer.get_extra_info("peername")[0]
        encrypted = writer.get_extra_info("ssl_object")
        if security.needs_certificate and not names_host(encrypted, host):
            lacks = f"it has no certificate for its address {host} (peerNeedsCertificate)"
            security.object_to("a slave", lacks)
        security.check_proof("a slave", problem)
        return decode_position(first), broker_id

    def _note(self, slave: str, held: int) -> None:
        # A Java slave also reports the blank that ends a file, which is no record.
        end = self._master.dispatched_pos
        if held > end:
            raise ReplicationError(f"it has the log up to {held}, which ends at {end}")
        self._master.copies.has(slave, held)

    def _refuses(self, slave: Slave) -> bool:
        """Whether a slave would skip the messages that this master has carried."""
        if slave.broker_id is not None or not self._master.metadata.has_parcels:
            return False
        reason = (
            f"the slave at {slave.host} is refused: it runs Java or an old ledgermq, and would"
            " skip the unread messages that its master has carried to the end of the log. Install"
            " the master's release of ledgermq there"
        )
        self._refused = mono_ms(), reason
        self._once.error("%s", reason)
        return True

    async def _send(self, writer: asyncio.StreamWriter, slave: Slave, pos: int) -> None:
        with suppress(LedgerMQError, OSError):
            while True:
                grown = self._grown
                data = await self._master.read_log(pos, PART_BYTES)
                if self._refuses(slave):
                    return
                if not data and pos < self._master.dispatched_pos:
                    log.warning("a slave needs byte %d, which was removed or is damaged", pos)
                    return
                if data:
                    writer.write(encode_part(pos, data))
                    pos += len(data)
                else:
                    with suppress(TimeoutError):
                        async with asyncio.timeout(HEARTBEAT_S):
                            await grown.wait()
                        continue
                    writer.write(encode_part(pos))
                await writer.drain()

    async def close(self) -> None:
        """Let the connected slaves copy the end of the log, then disconnect them."""
        await stop_listening(self._servers)
        if self._gate:
            self._gate.close()
        await self._master.copies.wait_for_all(self._master.dispatched_pos, _LAST_COPIES_S)
        serving = list(self._serving)
        await cancel_all(*serving)


async def _position(reader: asyncio.StreamReader) -> int:
    async with asyncio.timeout(SILENCE_S):
        return decode_position(await reader.readexactly(POSITION_BYTES))
