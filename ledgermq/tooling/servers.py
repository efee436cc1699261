"""Asks servers, for example a name server which brokers are registered."""

import re
import socket
import threading
from contextlib import closing, suppress

from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.base.net.addresses import split_address
from ledgermq.base.net.loopback_hosts import host_to_dial
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.client.connection.encryption import encryption
from ledgermq.client.sources import Sources
from ledgermq.remoting import frame
from ledgermq.remoting.acl.credentials import Credentials, find_credentials
from ledgermq.remoting.bodies.route import ClusterInfo, KVTable
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.tooling.errors import CommandError

_TIMEOUT_S = 1.0
# Then comes an empty frame of settings.
_HTTP2_GREETING = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0])

# Group -> broker id -> address. Id 0 is the leader, or a master.
Groups = dict[str, dict[int, str]]


class Server:
    """A server, asked over one connection; a new one each time would occupy many ports.

    `tls` encrypts it if the server takes nothing else, and `keys` sign the requests; by default
    those of the environment, but never of a profile: that is for another cluster.
    """

    def __init__(
        self, address: str, *, tls: ClientTls | None = None, keys: Credentials | None = None
    ) -> None:
        self._address = address
        try:
            self._keys = keys or find_credentials()
            self._tls = tls or encryption(None, Sources.without_profile())
        except LedgerMQError as e:
            raise CommandError(str(e)) from e
        self._socket: socket.socket | None = None
        self._decoder = frame.CommandDecoder()
        self._one_question = threading.Lock()

    def ask(self, command: RemotingCommand) -> RemotingCommand:
        """Return the answer to a request.

        Raises:
            OSError: no answer.
            LedgerMQError: it cannot be read.
        """
        if self._keys is not None:
            self._keys.sign(command)
        with self._one_question:
            try:
                return self._ask(command)
            except OSError, LedgerMQError:
                self.close()
                raise

    def status(self) -> dict[str, str]:
        """Return a broker's status (request 28).

        Raises:
            OSError: no response.
            PeerError: it rejects the request.
            LedgerMQError: the response cannot be read.
        """
        reply = self.ask(request(RequestCode.GET_BROKER_RUNTIME_INFO))
        if reply.code != ResponseCode.SUCCESS:
            raise PeerError(reply.code, reply.remark or f"code {reply.code}")
        return KVTable.decode(reply.body).table

    def speaks_http2(self) -> bool:
        """Return True if the server responds to the HTTP/2 connection preface."""
        with suppress(OSError), closing(self._connect()) as opened:
            opened.sendall(_HTTP2_GREETING)
            return bool(opened.recv(1))
        return False

    def _connect(self) -> socket.socket:
        place = split_address(self._address) or ("", 0)
        opened = socket.create_connection((host_to_dial(*place), place[1]), _TIMEOUT_S)
        if self._tls is not None and self._tls.is_required:
            opened = self._tls.context().wrap_socket(opened, server_hostname=place[0])
        return opened

    def _ask(self, command: RemotingCommand) -> RemotingCommand:
        if self._socket is None:
            self._decoder = frame.CommandDecoder()
            self._socket = self._connect()
        self._socket.sendall(frame.encode(command))
        while data := self._socket.recv(1 << 16):
            for reply in self._decoder.feed(data):
                if reply.opaque == command.opaque:
                    return reply
        raise ConnectionResetError

    def close(self) -> None:
        """Close the connection; the next question opens another one."""
        if self._socket is not None:
            self._socket.close()
            self._socket = None


class NameServer(Server):
    """A name server."""

    def groups(self) -> Groups | None:
        """Return the registered brokers, None without an answer."""
        try:
            reply = self.ask(request(RequestCode.GET_BROKER_CLUSTER_INFO))
            table = ClusterInfo.decode(reply.body).broker_addr_table
        except OSError, LedgerMQError:
            return None
        return {group: data.broker_addrs for group, data in table.items()}

    def tools_port(self) -> int:
        """Return its open port for web consoles; 0 if it has none, or without an answer."""
        try:
            keys = self.ask(request(RequestCode.GET_NAMESRV_CONFIG)).body
        except OSError, LedgerMQError:
            return 0
        found = re.search(rb"^toolsListenPort=(\d+)$", keys, re.MULTILINE)
        return int(found[1]) if found else 0


def port_of(address: str) -> int:
    """Return the port of a registered address."""
    return int(address.rpartition(":")[2])
