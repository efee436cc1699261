"""Applies the acks of one loop iteration together, and responds to them after their commit."""

import struct
from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from ledgermq.base.errors import PeerError
from ledgermq.broker.delivery.pop.invisible import Handle
from ledgermq.broker.delivery.pop.popped import PoppedMessages, too_many_requests
from ledgermq.remoting import header_json
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.pop import AckMessageRequest, BatchAckHeader

# Maximum number of requests in one batch, and in all batches that wait for their commit.
_MAX_BATCH: Final = 500
# Further requests get SYSTEM_BUSY.
_MAX_PENDING: Final = 10_000
# Template of the response header; the opaque is its only variable.
_SUCCESS: Final = header_json.encode(response(ResponseCode.SUCCESS)).replace(
    b'"opaque":0', b'"opaque":%d'
)
# Length of the rest of the frame, length of the header.
_lengths: Final = struct.Struct(">II").pack

_Requests = dict[Connection, list[RemotingCommand]]
_Opaques = dict[Connection, list[int]]


class AckBatcher:
    """Merges acks by their pop, so that the acks of one pop need a single note.

    Attributes:
        checked: pops of the open batch, by the fields that name them in a request. The handler
            caches there the handle and the valid offsets of each.
    """

    def __init__(self, popped: PoppedMessages, flush_soon: Callable[[], None]) -> None:
        """`flush_soon` must have `flush` called at the end of this loop iteration."""
        self._flush_soon = flush_soon
        self._popped = popped
        self.checked: dict[tuple[object, ...], tuple[Handle, range]] = {}
        self._offsets: dict[Handle, set[int]] = defaultdict(set)
        self._requests: _Requests = defaultdict(list)
        # Of the two-way requests that were never decoded as commands.
        self._opaques: _Opaques = defaultdict(list)
        self._count = 0
        self._pending = 0
        self._may_linger = True

    @property
    def is_full(self) -> bool:
        """Whether too many requests wait for their commit."""
        return self._pending >= _MAX_PENDING

    def add_one(
        self, connection: Connection, opaque: int, handle: Handle, ack: AckMessageRequest
    ) -> None:
        """Add a two-way request with one ack; the batcher must not be full."""
        self._offsets[handle].add(ack.offset)
        self._opaques[connection].append(opaque)
        self._count_request(ack)

    def add(
        self,
        connection: Connection,
        command: RemotingCommand,
        acks: Iterable[tuple[Handle, Iterable[int]]],
        header: AckMessageRequest | BatchAckHeader,
    ) -> None:
        """Add the acks of one request to the open batch.

        Raises:
            PeerError: 2, too many requests wait.
        """
        if self.is_full:
            self.checked.clear()
            raise too_many_requests()
        for handle, offsets in acks:
            self._offsets[handle].update(offsets)
        self._requests[connection].append(command)
        self._count_request(header)

    def _count_request(self, header: AckMessageRequest | BatchAckHeader) -> None:
        self._may_linger &= bool(header.lmq_linger)
        self._count += 1
        if self._count == 1:
            self._flush_soon()
        elif self._count == _MAX_BATCH:
            self.flush()

    def flush(self) -> None:
        """Apply the acks of the open batch."""
        if not self._count:
            return
        acks, self._offsets = self._offsets, defaultdict(set)
        requests, self._requests = self._requests, defaultdict(list)
        opaques, self._opaques = self._opaques, defaultdict(list)
        count, self._count = self._count, 0
        self.checked.clear()
        self._pending += count
        may_linger, self._may_linger = self._may_linger, True
        respond = partial(self._respond, requests, opaques, count)
        self._popped.acknowledge(acks.items(), respond, may_linger=may_linger)

    def _respond(
        self, requests: _Requests, opaques: _Opaques, count: int, error: PeerError | None
    ) -> None:
        self._pending -= count
        if error is not None:
            for connection, numbers in opaques.items():
                code = RequestCode.ACK_MESSAGE
                requests[connection] += [RemotingCommand(code, opaque=n) for n in numbers]
            for connection, commands in requests.items():
                for command in commands:
                    connection.reply(command, response(error.code, error.remark))
            return
        for connection, commands in requests.items():
            opaques[connection] += [c.opaque for c in commands if not c.is_oneway]
        for connection, numbers in opaques.items():
            if numbers:
                connection.send_bytes(b"".join(map(_success, numbers)))


def _success(opaque: int) -> bytes:
    header = _SUCCESS % opaque
    return _lengths(4 + len(header), len(header)) + header
