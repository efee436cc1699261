"""Serves pulls straight from their frames; consecutive pulls of one subscription are one batch.

A batch is checked once. Without a filter, its pulls at the end of a queue are held here. Those
whose records are in memory are read together and get their responses here, also when new messages
wake them. Other accepted pulls continue as a `Pull`. Rejected pulls and unusual frames are left to
the handler. Invariant: the response is the one that the handler would send.
"""

from functools import partial

from msgspec import UNSET

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.state.topics import find_group
from ledgermq.remoting.acl.credentials import decode_head
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.header_json import language_name
from ledgermq.remoting.headers.bodiless import Bodiless, decoder_of, read_bodiless
from ledgermq.remoting.headers.pull import PullMessageRequest
from ledgermq.remoting.shared_limits import SMALL_BYTES

from .long_polling import HeldPull
from .pulls import Pull
from .response import send_found
from .rules import SUSPEND_BIT, CheckedPull, check_pull, commit_offsets, hold_ms

_CODES = frozenset({RequestCode.PULL_MESSAGE, RequestCode.LITE_PULL_MESSAGE})
# After so many pulls the connection checks whether its share of the loop iteration is used up.
_MAX_PULLS = 64
# Larger responses are left to `Pull`, because they may have to wait for memory.
_MAX_MESSAGES = 64

_decode = decoder_of(PullMessageRequest)
# A request, and its frame.
_Accepted = tuple[Bodiless[PullMessageRequest], bytes]


def serve_pulls(
    broker: RequestContext, connection: Connection, frames: list[bytes], at: int
) -> int:
    """Serve a batch from frame `at` on; return the position of the first unserved frame."""
    admits, subscription, checked = broker.access.admits, None, None
    pulls: list[_Accepted] = []
    for frame in frames[at : at + _MAX_PULLS]:
        request = read_bodiless(_decode, frame)
        if request is None:
            break
        h = request.extFields
        its_subscription = (
            request.code, h.consumer_group, h.topic, h.sys_flag, h.subscription, h.expression_type,
            h.sub_version, h.max_msg_nums, h.suspend_timeout_millis,
        )  # fmt: skip
        if pulls and its_subscription != subscription:
            break
        if admits is not None and not admits(connection.remote, frame):
            break
        if not pulls:
            subscription, checked = its_subscription, _check(broker, request)
        if checked is None or not 0 <= h.queue_id < checked.topic.read_queue_nums:
            break
        pulls.append((request, frame))
        if checked.has_filter:
            break  # it may take long
    if pulls and checked is not None:
        _Batch(broker, connection, pulls[0][0].extFields, checked).serve(pulls)
    return at + len(pulls)


def _check(broker: RequestContext, request: Bodiless[PullMessageRequest]) -> CheckedPull | None:
    """Return None if the request is no pull, is rejected, or creates its consumer group."""
    header = request.extFields
    if request.code not in _CODES or not find_group(broker.metadata.groups, header.consumer_group):
        return None
    try:
        return check_pull(broker, header, request.code)
    except PeerError:
        return None


class _Batch:
    """Pulls that differ from `header` only in their queues and offsets."""

    __slots__ = ("_broker", "_checked", "_connection", "_header", "_woken")

    def __init__(
        self,
        broker: RequestContext,
        connection: Connection,
        header: PullMessageRequest,
        checked: CheckedPull,
    ) -> None:
        self._broker = broker
        self._connection = connection
        self._header = header
        self._checked = checked
        self._woken: list[_Accepted] = []

    def serve(self, pulls: list[_Accepted]) -> None:
        """Commit the offsets of the pulls; then hold each, respond to it, or pass it on."""
        broker, header = self._broker, self._header
        queue_of, topic = broker.reader.queue, header.topic
        headers = [request.extFields for request, _ in pulls]
        ends = [queue_of(topic, h.queue_id).max_offset for h in headers]
        commit_offsets(broker, headers, ends)
        if header.sys_flag & SUSPEND_BIT and self._are_plain(pulls):
            pulls = self._hold(pulls, ends)
        for pull in self._respond(pulls) if pulls else ():
            command = self._request_of(pull)[1]
            self._connection.serve(command, self._continued(pull, command).run)

    def _are_plain(self, pulls: list[_Accepted]) -> bool:
        """Whether they have no filter, none must stop at a cut, and this node does not stop."""
        broker, group, name = self._broker, self._header.consumer_group, self._header.topic
        if self._checked.has_filter or broker.node.service.refuses:
            return False
        # The layout may have changed while the pulls were held.
        if broker.metadata.topics.get(name, self._checked.topic).stored_layout is UNSET:
            return True
        limit_of = broker.layouts.pull_limit
        return all(limit_of(group, name, pull[0].extFields.queue_id) is None for pull in pulls)

    def _hold(self, pulls: list[_Accepted], ends: list[int]) -> list[_Accepted]:
        """Hold the pulls that are at the ends of their queues; return the others."""
        broker, group, topic = self._broker, self._header.consumer_group, self._header.topic
        deadline_ms = mono_ms() + hold_ms(broker.config, self._header)
        hold, pulled = broker.polling.hold, broker.clients.pulled
        wake, is_closed, request_of = self._wake, self._connection.lost.is_set, self._request_of
        others = []
        for pull, end in zip(pulls, ends, strict=True):
            h = pull[0].extFields
            if h.queue_offset == end:
                pulled(group, topic, h.queue_id, end)
                held = HeldPull(
                    deadline_ms,
                    None,
                    partial(wake, pull),
                    is_closed,
                    group,
                    partial(request_of, pull),
                )
                if hold(topic, h.queue_id, held):
                    continue
            others.append(pull)
        return others

    def _wake(self, pull: _Accepted, _time_is_over: bool) -> None:
        if not self._woken:
            self._broker.polling.after_wakes(self._respond_to_woken)
        self._woken.append(pull)

    def _respond_to_woken(self) -> None:
        pulls, self._woken = self._woken, []
        for pull in self._respond(pulls):
            # Without a filter, no pull is held a second time.
            self._continued(pull, self._request_of(pull)[1]).wake(time_is_over=True)

    def _respond(self, pulls: list[_Accepted]) -> list[_Accepted]:
        """Respond to the pulls whose next messages are in memory; return the others."""
        broker, connection, header = self._broker, self._connection, self._header
        if connection.closed or not connection.serves_now() or not self._are_plain(pulls):
            return pulls
        config = broker.config
        found = broker.reader.read_recent(
            header.topic,
            [(r.extFields.queue_id, r.extFields.queue_offset) for r, _ in pulls],
            min(header.max_msg_nums, config.max_transfer_count_in_memory),
            _MAX_MESSAGES,
            min(config.max_transfer_bytes_in_memory, SMALL_BYTES),
        )
        opaques = [request.opaque for request, _ in pulls]
        left = send_found(broker, connection, header, self._checked, opaques, found)
        return [pulls[n] for n in left]

    def _continued(self, pull: _Accepted, command: RemotingCommand) -> Pull:
        return Pull(self._broker, self._connection, command, pull[0].extFields, self._checked)

    def _request_of(self, pull: _Accepted) -> tuple[Connection, RemotingCommand]:
        """Return the connection and the request; only a new check of its account needs fields."""
        request, frame = pull
        fields = decode_head(frame[4:]).extFields if self._broker.access.admits else None
        language = language_name(request.language)
        command = RemotingCommand(request.code, fields, opaque=request.opaque, language=language)
        return self._connection, command
