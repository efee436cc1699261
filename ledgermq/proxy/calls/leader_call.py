"""One request to a broker group's leader; it gets a task only to wait, or to be repeated."""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from ledgermq.base.clock import mono_ms
from ledgermq.client.errors import ClientError
from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.failure import Step, classify_outcome
from ledgermq.client.routing.leader_calls import as_client_error, header_after
from ledgermq.proxy.upstream import Upstream
from ledgermq.remoting.command import RemotingCommand, next_opaque
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.frame import encode_bodiless
from ledgermq.remoting.headers.base import Header
from ledgermq.remoting.pending_calls import OnReply

Outcome = RemotingCommand | ClientError


class Leader(NamedTuple):
    """The leader of a broker group, and the open connection to it."""

    address: str
    connection: Connection


def ready_leader(upstream: Upstream, topic: str, broker_name: str) -> Leader | None:
    """Return the leader in a topic's cached route; None if a request would have to wait for it."""
    route = upstream.ready_route(topic)
    address = route.master(broker_name) if route else None
    connection = upstream.instance.transport.peek(address) if address else None
    return Leader(address, connection) if address and connection else None


def write_request(
    upstream: Upstream,
    connection: Connection,
    code: int,
    header: Header,
    timeout_ms: int,
    on_reply: OnReply,
) -> int:
    """Sign and write a request without a body; return its opaque."""
    fields, opaque = header.to_ext(), next_opaque()
    if keys := upstream.instance.transport.keys:
        keys.sign_fields(fields, b"")
    encoded = encode_bodiless(code, opaque, fields)
    connection.call_encoded(encoded, timeout_ms, on_reply, reads_fields=True)
    return opaque


class LeaderCall:
    """Like `LeaderCalls.ask`, with a callback.

    Args:
        what: the request's name in errors.
        upstream: the connections; they need not be open.
        queue: its topic and broker name select the leader.
        code: the request's code.
        header: its header.
        deadline_ms: for all attempts, on the clock of `mono_ms`.
        done: gets the successful reply or the error, at most once. It must not raise: that would
            close a connection that clients share.
    """

    __slots__ = (
        "_address", "_code", "_deadline_ms", "_done", "_header", "_on_late", "_opaque", "_queue",
        "_start_ms", "_task", "_upstream", "_what",
    )  # fmt: skip

    def __init__(
        self,
        what: str,
        upstream: Upstream,
        queue: MessageQueue,
        code: int,
        header: Header,
        deadline_ms: int,
        done: Callable[[Outcome], None],
    ) -> None:
        self._what, self._upstream, self._queue = what, upstream, queue
        self._code, self._header, self._deadline_ms, self._done = code, header, deadline_ms, done
        self._start_ms = mono_ms()
        self._address, self._opaque = "", 0
        self._task: asyncio.Task[None] | None = None
        self._on_late: Callable[[RemotingCommand], None] | None = None

    def start(self) -> None:
        """Write the request at once if the leader's connection is open."""
        upstream, queue = self._upstream, self._queue
        leader = ready_leader(upstream, queue.topic, queue.broker_name)
        if leader is None:
            self._continue_in_task()
            return
        left_ms = max(self._deadline_ms - self._start_ms, 1)
        opaque = write_request(
            upstream, leader.connection, self._code, self._header, left_ms, self._replied
        )
        self._note_attempt(leader.address, opaque)

    def cancel(self, on_late: Callable[[RemotingCommand], None]) -> tuple[Connection, int] | None:
        """Send no further attempt, and pass a reply that still arrives to `on_late`.

        Returns:
            The connection and the opaque of the last attempt, if that connection is open.
        """
        self._on_late = on_late
        if self._task is not None:
            self._task.cancel()
        connection = self._upstream.instance.transport.peek(self._address)
        return (connection, self._opaque) if connection else None

    def _note_attempt(self, address: str, opaque: int) -> None:
        self._address, self._opaque = address, opaque

    def _replied(self, outcome: RemotingCommand | Exception) -> None:
        failure = classify_outcome(self._address, outcome)
        if failure is None and isinstance(outcome, RemotingCommand):
            (self._on_late or self._done)(outcome)
        elif failure is None or self._on_late is not None:
            return
        elif failure.step is Step.FOLLOW_LEADER and not self._upstream.instance.transport.closed:
            self._upstream.instance.routes.suspect(self._address)
            self._continue_in_task()
        else:
            self._done(as_client_error(self._what, self._address, failure.error))

    def _continue_in_task(self) -> None:
        self._task = self._upstream.instance.spawn(self._what, self._ask())

    async def _ask(self) -> None:
        upstream, queue = self._upstream, self._queue
        try:
            await upstream.open(self._left_ms())
            if self._address:
                routes = upstream.instance.routes
                await routes.wait_for_leader(queue.topic, queue.broker_name, self._left_ms())
            header = header_after(self._header, mono_ms() - self._start_ms)
            outcome: Outcome = await upstream.calls.ask(
                self._what,
                queue,
                self._code,
                header,
                self._left_ms(),
                on_late=self._pass_late,
                on_attempt=self._note_attempt,
            )
        except ClientError as e:
            outcome = e
        self._task = None
        self._done(outcome)

    def _pass_late(self, _connection: Connection, reply: RemotingCommand) -> None:
        if self._on_late is not None:
            self._on_late(reply)

    def _left_ms(self) -> int:
        return max(self._deadline_ms - mono_ms(), 1)
