"""Serves pulls straight from their frames; consecutive pulls of one subscription are checked once.

Without a filter, a pull at the end of its queue is held here, and one whose records are in memory
gets its response here. Other accepted pulls continue as a `Pull`. Rejected pulls and unusual frames
are left to the handler. Invariant: the response is the one that the handler would send.
"""

from functools import partial

import msgspec

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.broker.queues.consume_queue import ConsumeQueue
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.state.topics import find_group
from ledgermq.remoting.acl.credentials import decode_head
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.header_json import language_name
from ledgermq.remoting.headers.bodiless import Bodiless, decoder_of, read_bodiless
from ledgermq.remoting.headers.pull import PullMessageRequest
from ledgermq.remoting.shared_limits import SMALL_BYTES

from .long_polling import HeldPull
from .pulls import Pull
from .response import send_response
from .rules import SUSPEND_BIT, CheckedPull, check_pull, commit_offset, hold_ms

_CODES = frozenset({RequestCode.PULL_MESSAGE, RequestCode.LITE_PULL_MESSAGE})
# After so many pulls the connection checks whether its share of the loop iteration is used up.
_MAX_PULLS = 64
# Larger responses are left to `Pull`, because they may have to wait for memory.
_MAX_MESSAGES = 64
_SUCCESS = int(ResponseCode.SUCCESS)


_Request = Bodiless[PullMessageRequest]
_decode = decoder_of(PullMessageRequest)


class PullBatcher:
    """The batched path of pulls."""

    def __init__(self, broker: RequestContext) -> None:
        self._broker = broker
        self._admits = broker.access.admits

    def serve(self, connection: Connection, frames: list[bytes], at: int) -> int:
        """Serve pulls from frame `at` on; return the position of the first unserved frame."""
        subscription = checked = None
        end = min(len(frames), at + _MAX_PULLS)
        while (
            at < end and (request := read_bodiless(_decode, frames[at])) and request.code in _CODES
        ):
            h, frame = request.extFields, frames[at]
            if self._admits is not None and not self._admits(connection.remote, frame):
                break
            its_subscription = (
                request.code, h.consumer_group, h.topic, h.sys_flag, h.subscription,
                h.expression_type, h.sub_version,
            )  # fmt: skip
            if its_subscription != subscription:
                subscription, checked = its_subscription, self._check(request)
            if checked is None or not 0 <= h.queue_id < checked.topic.read_queue_nums:
                break
            commit_offset(self._broker, h)
            at += 1
            if not self._respond_or_hold(connection, request, frame, checked):
                command = self._command_of(request, frame)
                connection.serve(command, Pull(self._broker, connection, command, h, checked).run)
                break  # that may have taken long
        return at

    def _check(self, request: _Request) -> CheckedPull | None:
        """Return None if the pull is rejected, or creates its consumer group."""
        broker, header = self._broker, request.extFields
        if not find_group(broker.metadata.groups, header.consumer_group):
            return None
        try:
            return check_pull(broker, header, request.code)
        except PeerError:
            return None

    def _respond_or_hold(
        self, connection: Connection, request: _Request, frame: bytes, checked: CheckedPull
    ) -> bool:
        broker, h = self._broker, request.extFields
        if checked.codes is not None or checked.sql is not None or broker.node.service.refuses:
            return False
        queue = broker.reader.queue(h.topic, h.queue_id)
        if checked.topic.stored_layout is not msgspec.UNSET and self._has_limit(h):
            return False
        if h.queue_offset != queue.max_offset or not h.sys_flag & SUSPEND_BIT:
            return self._respond(connection, request, checked, queue)
        broker.clients.pulled(h.consumer_group, h.topic, h.queue_id, h.queue_offset)
        deadline_ms = mono_ms() + hold_ms(broker.config, h)
        wake = partial(self._wake, connection, request, frame, checked)
        held = HeldPull(
            deadline_ms,
            None,
            wake,
            connection.lost.is_set,
            h.consumer_group,
            lambda: (connection, self._command_of(request, frame)),
        )
        return broker.polling.hold(h.topic, h.queue_id, held)

    def _wake(
        self,
        connection: Connection,
        request: _Request,
        frame: bytes,
        checked: CheckedPull,
        time_is_over: bool,
    ) -> None:
        broker, h = self._broker, request.extFields
        queue = broker.reader.queue(h.topic, h.queue_id)
        topic = broker.metadata.topics.get(h.topic, checked.topic)
        if (
            broker.node.service.refuses
            or (topic.stored_layout is not msgspec.UNSET and self._has_limit(h))
            or not self._respond(connection, request, checked, queue)
        ):
            Pull(broker, connection, self._command_of(request, frame), h, checked).wake(
                time_is_over
            )

    def _command_of(self, request: _Request, frame: bytes) -> RemotingCommand:
        """Return the request; only a new check of its account needs the header fields."""
        fields = decode_head(frame[4:]).extFields if self._admits else None
        language = language_name(request.language)
        return RemotingCommand(request.code, fields, opaque=request.opaque, language=language)

    def _has_limit(self, h: PullMessageRequest) -> bool:
        """Whether the pull must stop at a cut."""
        return self._broker.layouts.pull_limit(h.consumer_group, h.topic, h.queue_id) is not None

    def _respond(
        self, connection: Connection, request: _Request, checked: CheckedPull, queue: ConsumeQueue
    ) -> bool:
        """Respond with the next messages; return False, with nothing done, in all other cases."""
        broker, h = self._broker, request.extFields
        config, available = broker.config, queue.max_offset - h.queue_offset
        count = min(h.max_msg_nums, config.max_transfer_count_in_memory, available)
        if not 0 < count <= _MAX_MESSAGES or connection.closed or not connection.serves_now():
            return False
        max_bytes = min(config.max_transfer_bytes_in_memory, SMALL_BYTES)
        found = broker.reader.find_recent(queue, h.queue_offset, count, max_bytes)
        body = found and broker.reader.read_nowait(h.topic, h.queue_id, found)
        if not found or not body:
            return False
        send_response(broker, connection, request.opaque, h, checked, _SUCCESS, found, body)
        return True
