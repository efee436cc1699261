"""NATS with JetStream: three servers in a cluster, streams in files with three replicas.

Usage:

    with NatsGroup(folder, tools.build_nats(), sync_always=True) as peer:
        peer.create_stream("S", ["bench.>"])
        ...  # publish to bench.x at peer.servers; the stream's leader answers each with its number
"""

import json
import os
import shutil
import socket
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

from tests.support.ports import reserve_port

from . import HOST, PeerError, Processes

START_TIMEOUT_S = 30.0
READY_STREAM, READY_SUBJECT = "READY", "ready"
# All other settings are the defaults; without `sync_interval` files are synced every two minutes.
_CONF = """\
server_name: {name}
listen: "{host}:{port}"
jetstream {{
  store_dir: "{folder}/store"
  {sync}
}}
cluster {{
  name: bench
  listen: "{host}:{cluster_port}"
  routes: [{routes}]
  {tls}
}}
{tls}
{access}
"""


class Connection:
    """One connection with NATS's text protocol, for sequential requests.

    Raises:
        OSError: no server listens, or it has closed the connection.
    """

    def __init__(self, address: str, timeout_s: float = 5.0) -> None:
        host, _, port = address.rpartition(":")
        self._socket = socket.create_connection((host, int(port)), timeout_s)
        self._reader = self._socket.makefile("rb")
        self._inbox = f"_INBOX.{os.getpid()}.{id(self)}.{time.monotonic_ns()}"
        self._number = 0
        hello = {"verbose": False, "pedantic": False, "lang": "python", "version": "0"}
        options = json.dumps(hello | {"protocol": 1, "headers": True, "no_responders": True})
        self._say(f"CONNECT {options}\r\nSUB {self._inbox}.* 1\r\n".encode())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._reader.close()
        self._socket.close()

    def request(self, subject: str, payload: bytes = b"") -> bytes:
        """Send a request and return its answer.

        Raises:
            PeerError: the subject has no responder.
        """
        self._number += 1
        inbox = f"{self._inbox}.{self._number}"
        self._say(
            b"PUB %s %s %d\r\n%s\r\n" % (subject.encode(), inbox.encode(), len(payload), payload)
        )
        while True:
            to, headers, answer = self._message()
            if to != inbox:
                continue  # the answer to an earlier request that timed out
            if headers.startswith(b"NATS/1.0 503"):
                raise PeerError(f"no responder for {subject}")
            return answer

    def _say(self, data: bytes) -> None:
        self._socket.sendall(data)

    def _message(self) -> tuple[str, bytes, bytes]:
        """Return subject, headers and payload of the next message; also answers pings."""
        while True:
            line = self._reader.readline()
            if not line:
                raise ConnectionError("the server closed the connection")
            word, *rest = line.decode().split()
            if word == "PING":
                self._say(b"PONG\r\n")
            elif word == "-ERR":
                raise ConnectionError(line.decode().strip())
            elif word in ("MSG", "HMSG"):
                # MSG subject sid [reply] size; HMSG subject sid [reply] headers total
                size = int(rest[-1])
                headers = int(rest[-2]) if word == "HMSG" else 0
                data = self._reader.read(size + 2)[:size]
                return rest[0], data[:headers], data[headers:]


class NatsGroup:
    """Three servers.

    Args:
        folder: everything they write goes here.
        binary: nats-server.
        sync_always: fsync before an answer (`sync_interval: always`).
        tls: the block `tls {…}` for clients and routes.
        access: further lines, which say who may connect.

    Attributes:
        servers: addresses of all three, joined by ",".
        start_s: seconds from the start of the first process to the first message that a stream
            with three replicas has acknowledged.
    """

    def __init__(
        self,
        folder: Path,
        binary: Path,
        *,
        sync_always: bool = False,
        tls: str = "",
        access: str = "",
    ) -> None:
        self.name = f"nats group {'sync always' if sync_always else 'async'}"
        self.start_s = 0.0
        self._folder = folder
        self._binary = binary
        self._tls, self._access = tls, access
        self._sync = "sync_interval: always" if sync_always else ""
        self._addresses = {f"n{i}": f"{HOST}:{reserve_port()}" for i in range(3)}
        self._cluster_ports = {name: reserve_port() for name in self._addresses}
        self._processes = Processes(self.name)

    @property
    def servers(self) -> str:
        """Addresses of all servers, joined by ","."""
        return ",".join(self._addresses.values())

    @property
    def processes(self) -> Mapping[str, int]:
        """Ids of the running processes by name."""
        return self._processes.running

    def leader(self) -> str:
        """Return the name of the server that leads the newest stream.

        Raises:
            PeerError: none does.
        """
        streams = self._api("STREAM.LIST").get("streams") or []
        newest: dict[str, Any] = max(streams, key=lambda s: str(s.get("created")), default={})
        return self.stream_leader(str(newest.get("config", {}).get("name")))

    def leader_address(self) -> str:
        """Return the address of that server."""
        return self._addresses[self.leader()]

    def stream_leader(self, stream: str) -> str:
        """Return the name of the server that leads a stream.

        Raises:
            PeerError: none does.
        """
        info = self._api(f"STREAM.INFO.{stream}")
        leader = info.get("cluster", {}).get("leader")
        if not leader:
            raise PeerError(f"stream {stream} has no leader: {info}")
        return str(leader)

    def create_stream(self, stream: str, subjects: Iterable[str]) -> None:
        """Create a file-based stream with three replicas.

        Raises:
            PeerError: it was refused.
        """
        config = {
            "name": stream,
            "subjects": list(subjects),
            "storage": "file",
            "num_replicas": 3,
            "retention": "limits",
            "discard": "old",
            "max_consumers": -1,
            "max_msgs": -1,
            "max_bytes": -1,
            "max_age": 0,
        }
        answer = self._api(f"STREAM.CREATE.{stream}", config)
        if "error" in answer:
            raise PeerError(f"stream {stream} was refused: {answer['error']}")

    def restart_empty(self, name: str) -> None:
        """Kill a server, and start it again without its store."""
        self._processes.kill9(name)
        shutil.rmtree(self._folder / name / "store")
        self._spawn(name)

    def __enter__(self) -> Self:
        begin = time.monotonic()
        for name in self._addresses:
            self._spawn(name)
        self._processes.wait_until(self._took_a_message, START_TIMEOUT_S)
        self.start_s = time.monotonic() - begin
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        self._processes.close(error)

    def _spawn(self, name: str) -> None:
        folder = self._folder / name
        folder.mkdir(parents=True, exist_ok=True)
        conf = folder / "nats.conf"
        port = self._addresses[name].rpartition(":")[2]
        others = [p for n, p in self._cluster_ports.items() if n != name]
        routes = ", ".join(f'"nats://{HOST}:{p}"' for p in others)
        text = _CONF.format(
            name=name,
            host=HOST,
            port=port,
            folder=folder,
            sync=self._sync,
            cluster_port=self._cluster_ports[name],
            routes=routes,
            tls=self._tls,
            access=self._access,
        )
        conf.write_text(text, "utf-8")
        argv = [str(self._binary), "-c", str(conf)]
        self._processes.start(name, argv, folder / "stdout.log")

    def _took_a_message(self) -> bool:
        """Whether the first stream exists and has acknowledged a message."""
        with suppress(OSError, PeerError, ValueError):
            if not self._has_ready_stream():
                self.create_stream(READY_STREAM, [READY_SUBJECT])
            with Connection(self._some_address(), 2.0) as connection:
                return "seq" in json.loads(connection.request(READY_SUBJECT, b"x"))
        return False

    def _has_ready_stream(self) -> bool:
        return "error" not in self._api(f"STREAM.INFO.{READY_STREAM}")

    def _api(self, call: str, body: dict[str, Any] | None = None) -> dict[str, Any]:
        payload = json.dumps(body).encode() if body else b""
        with Connection(self._some_address()) as connection:
            answer: dict[str, Any] = json.loads(connection.request(f"$JS.API.{call}", payload))
        return answer

    def _some_address(self) -> str:
        """Return the address of a running server; any of them forwards requests."""
        running = self._processes.running
        return next(a for name, a in self._addresses.items() if name in running)
