"""Serves pulls straight from their frames; consecutive pulls of one subscription are one batch.

A batch is checked once. Without a filter, its pulls at the end of a queue are held here. Those
whose records are in memory are read together and get their responses here, also when new messages
wake them. Other accepted pulls continue as a `Pull`. Rejected pulls and unusual frames are left to
the handler. Invariant: the response is the one that the handler would send.
"""

from functools import partial

from msgspec import UNSET
from msgspec.structs import replace

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.broker.log.recent import BatchedPull
from ledgermq.broker.queues.consume_queue import ConsumeQueue
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.state.topics import find_group
from ledgermq.remoting.acl.credentials import decode_head
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.header_json import language_name
from ledgermq.remoting.shared_limits import SMALL_BYTES

from .batch_frames import Request, read_batch, read_pull
from .long_polling import HeldPull
from .pulls import Pull
from .response import send_found
from .rules import COMMIT_BIT, SUSPEND_BIT, CheckedPull, check_pull, hold_ms, may_commit

_CODES = frozenset({RequestCode.PULL_MESSAGE, RequestCode.LITE_PULL_MESSAGE})
# After so many pulls the connection checks whether its share of the loop iteration is used up.
_MAX_PULLS = 64
# Larger responses are left to `Pull`, because they may have to wait for memory.
_MAX_MESSAGES = 64


def serve_pulls(
    broker: RequestContext, connection: Connection, frames: list[bytes], at: int
) -> int:
    """Serve a batch from frame `at` on; return the position of the first unserved frame."""
    first = read_pull(frames[at])
    admits, remote = broker.access.admits, connection.remote
    # The account first: `_check` compiles the filter of the request.
    if first is None or (admits is not None and not admits(remote, frames[at])):
        return at
    checked = _check(broker, first)
    if checked is None:
        return at
    end = at + (1 if checked.has_filter else _MAX_PULLS)  # a filter may take long
    pulls = read_batch(first, frames[at:end], checked.topic.read_queue_nums, admits, remote)
    _Batch(broker, connection, first, checked).serve(pulls)
    return at + len(pulls)


def _check(broker: RequestContext, request: Request) -> CheckedPull | None:
    """Return None if the request is no pull, is rejected, or creates its consumer group."""
    header = request.extFields
    if request.code not in _CODES or not find_group(broker.metadata.groups, header.consumer_group):
        return None
    try:
        return check_pull(broker, header, request.code)
    except PeerError:
        return None


class _Batch:
    """Pulls that differ from `first` only in their queues and offsets."""

    __slots__ = ("_broker", "_checked", "_connection", "_first", "_header", "_woken")

    def __init__(
        self,
        broker: RequestContext,
        connection: Connection,
        first: Request,
        checked: CheckedPull,
    ) -> None:
        self._broker = broker
        self._connection = connection
        self._first = first
        self._header = first.extFields
        self._checked = checked
        self._woken: list[BatchedPull] = []

    def serve(self, pulls: list[BatchedPull]) -> None:
        """Commit the offsets of the pulls; then hold each, respond to it, or pass it on."""
        broker, header, topic = self._broker, self._header, self._header.topic
        queues = broker.reader.queues_of(topic, pulls)
        if header.sys_flag & COMMIT_BIT:
            offsets = {
                queue_id: offset
                for (queue_id, _, offset, _, _), queue in zip(pulls, queues, strict=True)
                if 0 <= offset <= queue.max_offset or may_commit(broker, topic, queue_id, offset)
            }
            broker.commit_offsets(header.consumer_group, topic, offsets)
        if header.sys_flag & SUSPEND_BIT and self._are_plain(pulls):
            pulls = self._hold(pulls, queues)
        for pull in self._respond(pulls) if pulls else ():
            command = self._request_of(pull)[1]
            self._connection.serve(command, self._continued(pull, command).run)

    def _are_plain(self, pulls: list[BatchedPull]) -> bool:
        """Whether they have no filter, none must stop at a cut, and this node does not stop."""
        broker, group, name = self._broker, self._header.consumer_group, self._header.topic
        if self._checked.has_filter or broker.node.service.refuses:
            return False
        # The layout may have changed while the pulls were held.
        if broker.metadata.topics.get(name, self._checked.topic).stored_layout is UNSET:
            return True
        limit_of = broker.layouts.pull_limit
        return all(limit_of(group, name, pull[0]) is None for pull in pulls)

    def _hold(self, pulls: list[BatchedPull], queues: list[ConsumeQueue]) -> list[BatchedPull]:
        """Hold the pulls that are at the ends of their queues; return the others."""
        broker, group, topic = self._broker, self._header.consumer_group, self._header.topic
        deadline_ms = mono_ms() + hold_ms(broker.config, self._header)
        is_closed, wake, request_of = self._connection.lost.is_set, self._wake, self._request_of
        waiting, others, offsets = [], [], {}
        for pull, queue in zip(pulls, queues, strict=True):
            if pull[1] == queue.max_offset:
                offsets[pull[0]] = pull[1]
                on_wake, request = partial(wake, pull), partial(request_of, pull)
                held = HeldPull(deadline_ms, None, on_wake, is_closed, group, request)
                waiting.append((held, (topic, pull[0])))
            else:
                others.append(pull)
        if not (waiting and broker.polling.hold_all(waiting)):
            return pulls
        broker.clients.pulled(group, topic, offsets)
        return others

    def _wake(self, pull: BatchedPull, _time_is_over: bool) -> None:
        if not self._woken:
            self._broker.polling.after_wakes(self._respond_to_woken)
        self._woken.append(pull)

    def _respond_to_woken(self) -> None:
        pulls, self._woken = self._woken, []
        for pull in self._respond(pulls):
            # Without a filter, no pull is held a second time.
            self._continued(pull, self._request_of(pull)[1]).wake(time_is_over=True)

    def _respond(self, pulls: list[BatchedPull]) -> list[BatchedPull]:
        """Respond to the pulls whose next messages are in memory; return the others."""
        broker, connection, header = self._broker, self._connection, self._header
        if connection.closed or not connection.serves_now() or not self._are_plain(pulls):
            return pulls
        config = broker.config
        limits = (
            min(header.max_msg_nums, config.max_transfer_count_in_memory),
            _MAX_MESSAGES,
            min(config.max_transfer_bytes_in_memory, SMALL_BYTES),
        )
        found, left = broker.reader.read_recent(header.topic, pulls, limits)
        return left + send_found(broker, connection, header, self._checked, found)

    def _continued(self, pull: BatchedPull, command: RemotingCommand) -> Pull:
        header = replace(self._header, queue_id=pull[0], queue_offset=pull[1])
        return Pull(self._broker, self._connection, command, header, self._checked)

    def _request_of(self, pull: BatchedPull) -> tuple[Connection, RemotingCommand]:
        """Return the connection and the request; only a new check of its account needs fields."""
        *_, opaque, frame = pull
        fields = decode_head(frame[4:]).extFields if self._broker.access.admits else None
        code, language = self._first.code, language_name(self._first.language)
        return self._connection, RemotingCommand(code, fields, opaque=opaque, language=language)
