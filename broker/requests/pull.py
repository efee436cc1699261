"""Pulls: 11 and 361, with filters and long polling. Every node serves committed messages.

One `Pull` object lives from the request to the response, also while it is held. It needs no task
unless the queue or the records must be read from disk.
"""

import struct
from collections.abc import Awaitable
from contextlib import suppress

from ledgermq.broker.queues.pulls import (
    PullResult,
    PullStatus,
    bytes_of,
    keep_matches,
    shorten,
    sql_limits,
)
from ledgermq.broker.state import topics
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.bodies.route import OWN_LANGUAGE
from ledgermq.remoting.clock import mono_ms
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import LANGUAGE, ONEWAY_FLAG, VERSION, RemotingCommand
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.errors import PeerError
from ledgermq.remoting.forwarding import refuse_oversized
from ledgermq.remoting.headers.pull import PullMessageRequest
from ledgermq.remoting.message.properties import decode_properties
from ledgermq.remoting.message.record import peek_record
from ledgermq.remoting.shared_limits import SMALL_BYTES

from .broker import Broker
from .long_polling import HeldPull
from .pull_rules import check_pull

_COMMIT_BIT, _SUSPEND_BIT = 1, 2
_MAX_SUSPEND_MS = 60_000
# The JSON header of a response, with the fields of `PullMessageResponse`.
_RESPONSE = (
    f'{{"code":%d,"language":"{LANGUAGE}","version":{VERSION},"opaque":%d,"flag":1,'
    '"serializeTypeCurrentRPC":"JSON","remark":"%b","extFields":{"suggestWhichBrokerId":"%d",'
    '"nextBeginOffset":"%d","minOffset":"%d","maxOffset":"%d","topicSysFlag":"%d",'
    '"groupSysFlag":"%d"}}'
).encode()
# Length of the rest of the frame, length of the header.
_pack_lengths = struct.Struct(">II").pack
# As plain values, because reading a member of an enumeration is slow.
_SUCCESS, _FOUND = int(ResponseCode.SUCCESS), PullStatus.FOUND.value.encode()
_AT_END, _LITE_PULL = PullStatus.OFFSET_OVERFLOW_ONE, int(RequestCode.LITE_PULL_MESSAGE)

# The rest of a pull, to be run as a task; None if it has responded, or waits without a task.
Rest = Awaitable[None] | None


def pull(broker: Broker, connection: Connection, command: RemotingCommand) -> Rest:
    """11, 361: the next messages of a queue, at once or when they arrive."""
    return Pull(broker, PullMessageRequest.of(command)).start(connection, command)


class Pull:
    """One pull. `start` and `_resume` are handlers for `Connection.serve`."""

    __slots__ = (
        "_broker", "_codes", "_command", "_connection", "_deadline_ms", "_group", "_has_room",
        "_header", "_may_wait", "_offset", "_sql", "_topic",
    )  # fmt: skip

    def __init__(self, broker: Broker, header: PullMessageRequest) -> None:
        self._broker = broker
        self._header = header
        # The queue offset to read from; it moves past messages that the filter has rejected.
        self._offset = header.queue_offset
        # Whether it is held if it finds no message, and until when; 0 before it is held.
        self._may_wait = bool(header.sys_flag & _SUSPEND_BIT)
        self._deadline_ms = 0
        # It has waited for memory for its response, and there is some now.
        self._has_room = False

    def start(self, connection: Connection, command: RemotingCommand) -> Rest:
        """Serve the pull; first create its consumer group if that is new."""
        self._connection, self._command = connection, command
        broker, name = self._broker, self._header.consumer_group
        if not topics.find_group(broker.metadata.groups, name) and broker.node.ready:
            return self._create_group(topics.new_group(name, broker.config))
        return self._check_and_run()

    async def _create_group(self, group: SubscriptionGroupConfig) -> None:
        # The pull works even if the group cannot be stored, for example on a full disk.
        with suppress(PeerError):
            await self._broker.node.create_group(group)
        if rest := self._check_and_run():
            await rest

    def _check_and_run(self) -> Rest:
        broker, header = self._broker, self._header
        self._topic, self._group, self._codes, self._sql = check_pull(
            broker, header, is_lite=self._command.code == _LITE_PULL
        )
        # Only now: when a held pull resumes, its offset may be outdated.
        if header.sys_flag & _COMMIT_BIT and header.commit_offset >= 0:
            broker.commit_offset(
                header.consumer_group, header.topic, header.queue_id, header.commit_offset
            )
        return self._resume(self._connection, self._command)

    # --- finding and reading ------------------------------------------------------------------

    def _resume(self, connection: Connection, command: RemotingCommand) -> Rest:
        """Look for messages, and respond or wait."""
        if connection.closed:
            return None
        broker, header = self._broker, self._header
        stops = broker.node.service.refuses
        if stops and broker.config.has_group_address and command.language != OWN_LANGUAGE:
            # After any other response the consumer pulls again at once. That pull would be lost
            # with the connection, and Go, C++ and Java 4 would wait 30 s. After an error they
            # pause first.
            raise PeerError(ResponseCode.SERVICE_NOT_AVAILABLE, "this node stops; pull again")
        count, size = self._scan_limits()
        found = broker.reader.find(
            header.topic, header.queue_id, self._offset,
            max_count=count, max_bytes=size, codes=self._codes,
        )  # fmt: skip
        return self._find_in_thread() if found is None else self._read(found)

    async def _find_in_thread(self) -> None:
        if rest := self._read(await self._find_later()):
            await rest

    async def _find_later(self) -> PullResult:
        header = self._header
        count, size = self._scan_limits()
        return await self._broker.reader.find_later(
            header.topic, header.queue_id, self._offset,
            max_count=count, max_bytes=size, codes=self._codes,
        )  # fmt: skip

    def _scan_limits(self) -> tuple[int, int]:
        """Return the maximum number and size of the records to read."""
        if self._sql is not None:
            return sql_limits(self._sql.comparisons)
        return self._response_limits(recent=True)

    def _response_limits(self, *, recent: bool) -> tuple[int, int]:
        """Return the maximum number and size of the records in the response."""
        config = self._broker.config
        if recent:
            count, size = config.max_transfer_count_in_memory, config.max_transfer_bytes_in_memory
        else:
            count, size = config.max_transfer_count_in_disk, config.max_transfer_bytes_in_disk
        return max(1, min(self._header.max_msg_nums, count)), size

    def _read(self, found: PullResult) -> Rest:
        if not found.units:
            self._finish_empty(found)
            return None
        reader, header = self._broker.reader, self._header
        if self._sql is None and not reader.is_recent(found.units[0].physical_offset):
            shorten(found, *self._response_limits(recent=False))
        if self._connection.closed or not (self._has_room or self._admit(bytes_of(found.units))):
            return None
        body = reader.read_nowait(header.topic, header.queue_id, found)
        if body is None:
            return self._read_in_thread(found)
        self._finish(found, body)
        return None

    async def _read_in_thread(self, found: PullResult) -> None:
        reader, header = self._broker.reader, self._header
        body = await reader.read(header.topic, header.queue_id, found)
        if body is not None:
            self._finish(found, body)
            return
        # The messages were removed meanwhile: respond with the offset from which to continue.
        found = await self._find_later()
        if found.units:
            found.next_offset = self._offset
            self._respond(ResponseCode.PULL_RETRY_IMMEDIATELY, found, b"")
        else:
            self._may_wait = False
            self._finish_empty(found)

    # --- waiting ------------------------------------------------------------------------------

    def _admit(self, size: int) -> bool:
        """Return whether there is memory for the response; if not, resume when there is."""
        return self._connection.limits.answers.admit(size, self._on_room)

    def _on_room(self) -> None:
        # While the consumer does not read its responses, the pull waits and then asks again.
        self._has_room, self._may_wait = self._connection.serves_now(), False
        self._connection.serve(self._command, self._resume)

    def _hold(self, found: PullResult) -> bool:
        """Hold the pull until a message arrives; return False if it must respond now."""
        broker, header, command = self._broker, self._header, self._command
        if found.status is not _AT_END and self._cannot_wait_at(found):
            return False
        if not self._deadline_ms:
            if refuse_oversized(command) is not None:
                return False
            # No longer needed; they would use memory while the pull is held.
            command.body, command.remark = b"", None
            wait_ms = min(header.suspend_timeout_millis, _MAX_SUSPEND_MS)
            if not broker.config.long_polling_enable:
                wait_ms = broker.config.short_polling_time_ms
            self._deadline_ms = mono_ms() + wait_ms
        self._offset, self._has_room = found.next_offset, False
        held = HeldPull(
            self._deadline_ms,
            self._codes,
            self._wake,
            self._is_closed,
            header.consumer_group,
            (self._connection, command),
        )
        return broker.polling.hold(header.topic, header.queue_id, held)

    def _cannot_wait_at(self, found: PullResult) -> bool:
        """Whether the consumer must correct its offset, or more messages are left to scan."""
        if found.status is not PullStatus.NO_MATCHED_MESSAGE:
            return self._code_of_empty(found) == ResponseCode.PULL_OFFSET_MOVED
        # A pull that was held already keeps waiting if it has scanned all new messages.
        end = self._broker.reader.max_offset(self._header.topic, self._header.queue_id)
        return not self._deadline_ms or found.next_offset != end

    def _wake(self, time_is_over: bool) -> None:
        # A message with the right tag may still fail the SQL92 filter.
        self._may_wait = self._sql is not None and not time_is_over
        self._connection.serve(self._command, self._resume)

    def _is_closed(self) -> bool:
        return self._connection.closed

    # --- responding ---------------------------------------------------------------------------

    def _finish(self, found: PullResult, body: bytes) -> None:
        """Respond with the records that match the filter."""
        broker, header, sql = self._broker, self._header, self._sql
        if sql is not None:
            recent = broker.reader.is_recent(found.units[0].physical_offset)
            body = keep_matches(
                found,
                body,
                lambda record: sql.matches(decode_properties(peek_record(record).properties)),
                *self._response_limits(recent=recent),
            )
            if not body:
                self._finish_empty(found)
                return
        group, topic = header.consumer_group, header.topic
        broker.clients.pulled(group, topic, header.queue_id, found.next_offset)
        broker.stats.on_get(topic, group, len(found.units), len(body))
        self._respond(_SUCCESS, found, body)

    def _finish_empty(self, found: PullResult) -> None:
        """Hold the pull, or respond that it has found no message."""
        broker, header = self._broker, self._header
        if found.status is not _AT_END and self._may_be_ahead(found):
            # With a smaller offset the consumer would read messages again.
            found.next_offset = self._offset
        group, topic = header.consumer_group, header.topic
        broker.clients.pulled(group, topic, header.queue_id, found.next_offset)
        if not (self._may_wait and self._hold(found)):
            broker.stats.on_get(topic, group, 0, 0)
            self._respond(self._code_of_empty(found), found, b"")

    def _code_of_empty(self, found: PullResult) -> int:
        """The response code without messages. Source: PullMessageProcessor of RocketMQ."""
        status = found.status
        if status is _AT_END or (status is PullStatus.NO_MESSAGE_IN_QUEUE and self._offset == 0):
            return ResponseCode.PULL_NOT_FOUND
        if status is PullStatus.NO_MATCHED_MESSAGE or self._may_be_ahead(found):
            return ResponseCode.PULL_RETRY_IMMEDIATELY
        return ResponseCode.PULL_OFFSET_MOVED

    def _may_be_ahead(self, found: PullResult) -> bool:
        """Whether an offset after this node's last message may be right; see `leads_surely`."""
        past_end = (PullStatus.NO_MESSAGE_IN_QUEUE, PullStatus.OFFSET_OVERFLOW_BADLY)
        return found.status in past_end and not self._broker.node.leads_surely

    def _next_broker_id(self, found: PullResult) -> int:
        """The broker to pull from next: a slave for old messages, if `slaveReadEnable` is set."""
        broker = self._broker
        config = broker.config
        if config.in_group:
            if config.group_address and broker.operations.routes_have_group_address():
                return 0
            # Java's consumers commit offsets with a pull only to the leader that they know.
            return broker.leader_hint.next_id(from_follower=not self._header.sys_flag & _COMMIT_BIT)
        if not config.slave_read_enable:
            return 0
        if found.units and not broker.reader.is_recent(found.units[-1].physical_offset):
            return self._group.which_broker_when_consume_slowly
        return self._group.broker_id

    def _respond(self, code: int, found: PullResult, body: bytes) -> None:
        if self._command.flag & ONEWAY_FLAG:
            return
        head = _RESPONSE % (
            code,
            self._command.opaque,
            _FOUND if body else found.status.value.encode(),
            self._next_broker_id(found),
            found.next_offset,
            found.min_offset,
            found.max_offset,
            self._topic.topic_sys_flag,
            self._group.group_sys_flag,
        )
        head = _pack_lengths(4 + len(head) + len(body), len(head)) + head
        if len(body) > SMALL_BYTES:  # joining would copy it
            self._connection.send_bytes(head)
            self._connection.send_bytes(body)
        else:
            self._connection.send_bytes(head + body)
