"""A proxy that only passes SendMessage on; it shows the lowest cost of a gRPC send in Python.

It decodes headers, parses protobuf and checks messages with mqproxy's own code. It has no task per
call, and one connection to the leader. It lacks flow control, deadlines, accounts and retries.

    python -m bench.peers.proxy_floor PORT LEADER_ADDRESS
"""

import asyncio
import struct
import sys
from functools import partial

import uvloop

from ledgermq.base.clock import wall_ms
from ledgermq.client.producer.send_request import send_request
from ledgermq.client.result import MessageQueue
from ledgermq.proxy.config import ProxyConfig
from ledgermq.proxy.http2.header_decoder import HeaderDecoder
from ledgermq.proxy.messages import outgoing
from ledgermq.proxy.schema import pb
from ledgermq.proxy.status import Code
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.outbox import Outbox

from . import HOST

# The start of an HTTP/2 frame: payload size and type, flags, stream.
_FRAME = struct.Struct(">IBI")
_DATA, _HEADERS, _SETTINGS = 0, 1, 4
_END_STREAM, _END_HEADERS = 1, 4
_PREFACE_BYTES, _GRPC_PREFIX_BYTES = 24, 5
# In HPACK: status 200 with the content type, and the status of a successful call.
_RESPONSE_HEADERS = b"\x88\x0f\x10\x10application/grpc"
_TRAILERS = b"\x00\x0bgrpc-status\x010"
# The load first asks for a route and sends its settings.
_FIRST_SEND_STREAM = 5
_QUEUES, _TIMEOUT_MS = 8, 3000
_CONFIG = ProxyConfig()


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return _FRAME.pack(len(payload) << 8 | kind, flags, stream) + payload


class Calls(asyncio.Protocol):
    """The connection of one client. Each call must have one HEADERS and one DATA frame."""

    def __init__(self, leader: Connection) -> None:
        self._leader = leader
        self._outbox, self._decoder = Outbox(), HeaderDecoder()
        self._rest, self._skip = b"", _PREFACE_BYTES

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the server's settings."""
        self._outbox.transport = transport  # type: ignore[assignment]
        self._outbox.send(_frame(_SETTINGS, 0, 0, b""))

    def data_received(self, data: bytes) -> None:
        """Handle all whole frames of the chunk."""
        data, at, self._skip = self._rest + data, self._skip, 0
        while (start := at + _FRAME.size) <= len(data):
            size_and_kind, _, stream = _FRAME.unpack_from(data, at)
            size, kind = divmod(size_and_kind, 256)
            if start + size > len(data):
                break
            at = start + size
            if kind == _HEADERS:
                self._decoder.decode(data[start:at])
            elif kind == _DATA and stream < _FIRST_SEND_STREAM:
                flags = _END_STREAM | _END_HEADERS
                self._outbox.send(_frame(_HEADERS, flags, stream, _RESPONSE_HEADERS + _TRAILERS))
            elif kind == _DATA:
                self._send(stream, data[start + _GRPC_PREFIX_BYTES : at])
        self._rest = data[at:]

    def _send(self, stream: int, request: bytes) -> None:
        out = outgoing(pb.SendMessageRequest.FromString(request).messages[0], _CONFIG, wall_ms())
        send = send_request(out.topic, out, MessageQueue(out.topic, "bench", stream // 2 % _QUEUES))
        respond = partial(self._respond, stream, out.msg_id)
        self._leader.call_encoded(send, _TIMEOUT_MS, respond, reads_fields=True)

    def _respond(self, stream: int, message_id: str, reply: object) -> None:
        response = pb.SendMessageResponse()
        response.status.code = Code.INTERNAL_SERVER_ERROR
        if isinstance(reply, RemotingCommand) and not reply.code:
            offset = int(reply.ext["queueOffset"])
            entry = response.entries.add(message_id=message_id, offset=offset)
            response.status.code = entry.status.code = Code.OK
        body = response.SerializeToString()
        self._outbox.send(
            _frame(_HEADERS, _END_HEADERS, stream, _RESPONSE_HEADERS)
            + _frame(_DATA, 0, stream, len(body).to_bytes(_GRPC_PREFIX_BYTES) + body)
            + _frame(_HEADERS, _END_HEADERS | _END_STREAM, stream, _TRAILERS)
        )


async def serve(port: int, leader_address: str) -> None:
    """Serve until killed."""
    leader = await RemotingClient().connect(leader_address)
    server = await asyncio.get_running_loop().create_server(lambda: Calls(leader), HOST, port)
    await server.serve_forever()


if __name__ == "__main__":
    uvloop.run(serve(int(sys.argv[1]), sys.argv[2]))
