"""Decides which sends of a gRPC client may be retries; its requests do not show that. No I/O.

Message ids consist of MAC address, process id, second and a counter, so those of different clients
can be equal. Each message therefore gets a property that names its sender, which brokers compare.
"""

import math
import secrets
from dataclasses import dataclass
from hashlib import blake2b
from typing import Final, NamedTuple

from ledgermq.base.last_entries import LastEntries
from ledgermq.client.result import MessageQueue
from ledgermq.remoting.message.properties import GRPC_SENDER, encode_properties

from .traits import Traits

# The first sends of a connection may be retries of calls to an mqproxy that has died. Their
# lookup multiplies the leader's CPU time for a send.
_FIRST_MS, _FIRST_SENDS = 5000, 4096
_MAX_CONNECTIONS: Final = 64
_MAX_IDS, _MAX_ID_CHARS = 1024, 128
_SENDER_BYTES: Final = 8


class RetryFields(NamedTuple):
    """The header fields of a send's first attempt; see `SendMessageRequest`.

    Attributes:
        sender: the encoded property to append to those of the message.
    """

    once: bool
    again: bool
    sender: str = ""


_SHARED_ID: Final = RetryFields(once=False, again=False)


@dataclass(slots=True)
class _Connection:
    """The fields of its new sends, and until when and how many more sends may be retries."""

    fields: RetryFields
    until_ms: int
    left: int


class SendHistory:
    """What mqproxy remembers of one client's sends.

    Attributes:
        unsure: by message id, the queue in which a failed call may have stored its message.
    """

    def __init__(self, client_id: str, traits: Traits) -> None:
        self.unsure = LastEntries[str, MessageQueue](_MAX_IDS)
        self._has_own_ids = traits.has_own_ids
        # A load balancer can pass the calls of clients with one id over one connection.
        self._may_share_ids = traits.may_share_ids or traits.may_share_client_id
        digest = blake2b(ascii(client_id).encode(), digest_size=_SENDER_BYTES).hexdigest()
        # None: each connection counts as another sender.
        self._sender = None if traits.may_share_client_id else digest
        self._connections = LastEntries[str, _Connection](_MAX_CONNECTIONS)
        # By connection and message id: until when a further call cannot be a retry.
        self._deadlines = LastEntries[tuple[str, str], float](_MAX_IDS)

    def client_started(self, remote: str) -> None:
        """Record that a connection is the client's first, so that it begins with no retries."""
        if not self._connections:
            self._add_connection(remote, 0).left = 0

    def _add_connection(self, remote: str, now_ms: int) -> _Connection:
        sender = encode_properties({GRPC_SENDER: self._sender or secrets.token_hex(_SENDER_BYTES)})
        fields = RetryFields(once=True, again=False, sender=sender)
        added = _Connection(fields, now_ms + _FIRST_MS, _FIRST_SENDS if self._sender else 0)
        self._connections.put(remote, added)
        return added

    def common_fields(self, remote: str) -> RetryFields | None:
        """Return the fields of a connection's sends that are not `unsure`; None: call `start`."""
        if not self._has_own_ids:
            return _SHARED_ID
        known = self._connections.get(remote)
        return None if known is None or known.left or self._may_share_ids else known.fields

    def start(self, remote: str, msg_id: str, now_ms: int, deadline_ms: int) -> RetryFields:
        """Record a call on the connection from `remote`; the client waits until the deadline."""
        if not self._has_own_ids or len(msg_id) > _MAX_ID_CHARS:
            return _SHARED_ID
        if self._may_share_ids and self._is_shared((remote, msg_id), now_ms, deadline_ms):
            return _SHARED_ID
        known = self._connections.get(remote) or self._add_connection(remote, now_ms)
        if known.left:
            known.left = known.left - 1 if now_ms < known.until_ms else 0
        may_be_retry = known.left or msg_id in self.unsure
        return known.fields._replace(again=True) if may_be_retry else known.fields

    def _is_shared(self, call: tuple[str, str], now_ms: int, deadline_ms: int) -> bool:
        """Whether another call has this id, and has neither failed nor timed out."""
        deadlines = self._deadlines
        while deadlines and next(iter(deadlines.values())) <= now_ms:
            deadlines.popitem(last=False)
        is_shared = now_ms < deadlines.get(call, 0)
        deadlines.put(call, math.inf if is_shared else deadline_ms)
        return is_shared

    def failed(self, remote: str, msg_id: str, queue: MessageQueue | None) -> None:
        """Record that a call has failed, although its message may be stored in `queue`."""
        if self._deadlines.get((remote, msg_id), math.inf) != math.inf:
            del self._deadlines[remote, msg_id]
        if queue is not None and self._has_own_ids and len(msg_id) <= _MAX_ID_CHARS:
            self.unsure.put(msg_id, queue)
