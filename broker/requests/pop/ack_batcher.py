"""Applies the acks of one loop iteration together, and responds to them after their commit."""

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from functools import partial
from typing import Final

from ledgermq.base.errors import PeerError
from ledgermq.broker.delivery.invisible import Handle
from ledgermq.broker.delivery.popped import PoppedMessages, too_many_requests
from ledgermq.remoting import frame, header_json
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.command import ONEWAY_FLAG, RemotingCommand, response
from ledgermq.remoting.connection import Connection

# Maximum number of requests in one batch, and in all batches that wait for their commit.
_MAX_BATCH: Final = 500
_MAX_PENDING: Final = 10_000
# Template of the response header; the opaque is its only variable.
_SUCCESS: Final = header_json.encode(response(ResponseCode.SUCCESS)).replace(
    b'"opaque":0', b'"opaque":%d'
)

_Requests = dict[Connection, list[RemotingCommand]]


class AckBatcher:
    """Merges acks by their pop, so that the acks of one pop need a single note.

    Attributes:
        checked: pops of the open batch, by the fields that name them in a request. The handler
            caches there the handle and the valid offsets of each.
    """

    def __init__(self, popped: PoppedMessages) -> None:
        self._popped = popped
        self.checked: dict[tuple[object, ...], tuple[Handle, range]] = {}
        self._offsets: dict[Handle, set[int]] = defaultdict(set)
        self._requests: _Requests = defaultdict(list)
        self._count = 0
        self._pending = 0

    def add(
        self,
        connection: Connection,
        command: RemotingCommand,
        acks: Iterable[tuple[Handle, Iterable[int]]],
    ) -> None:
        """Add the acks of one request to the open batch.

        Raises:
            PeerError: 2, too many requests wait.
        """
        if self._pending >= _MAX_PENDING:
            self.checked.clear()
            raise too_many_requests()
        for handle, offsets in acks:
            self._offsets[handle].update(offsets)
        self._requests[connection].append(command)
        self._count += 1
        if self._count == 1:
            asyncio.get_running_loop().call_soon(self._flush)
        elif self._count == _MAX_BATCH:
            self._flush()

    def _flush(self) -> None:
        if not self._count:
            return
        acks, self._offsets = self._offsets, defaultdict(set)
        requests, self._requests = self._requests, defaultdict(list)
        count, self._count = self._count, 0
        self.checked.clear()
        self._pending += count
        self._popped.acknowledge(acks.items(), partial(self._respond, requests, count))

    def _respond(self, requests: _Requests, count: int, error: PeerError | None) -> None:
        self._pending -= count
        for connection, commands in requests.items():
            if error is not None:
                for command in commands:
                    connection.reply(command, response(error.code, error.remark))
            elif opaques := [c.opaque for c in commands if not c.flag & ONEWAY_FLAG]:
                frames = [frame.json_frame(_SUCCESS % opaque, b"") for opaque in opaques]
                connection.send_bytes(b"".join(frames))
