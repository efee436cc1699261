"""One request to a broker group's leader; it gets a task only to wait, or to be repeated."""

import asyncio
from collections.abc import Callable

from msgspec import Struct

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

Outcome = RemotingCommand | ClientError


class LeaderCall(Struct, eq=False):
    """Like `LeaderCalls.ask`, with a callback.

    Attributes:
        what: the request's name in errors.
        upstream: the connections; they need not be open.
        topic, broker_name: select the leader.
        code: the request's code.
        header: its header.
        deadline_ms: for all attempts, on the clock of `mono_ms`.
        done: gets the successful reply or the error, at most once. It must not raise: that would
            close a connection that clients share.
    """

    what: str
    upstream: Upstream
    topic: str
    broker_name: str
    code: int
    header: Header
    deadline_ms: int
    done: Callable[[Outcome], None]
    _start_ms: int = 0
    # Of the last attempt.
    _address: str = ""
    _opaque: int = 0
    _task: asyncio.Task[None] | None = None
    _on_late: Callable[[RemotingCommand], None] | None = None

    def start(self) -> None:
        """Write the request at once if the leader's connection is open."""
        self._start_ms = now_ms = mono_ms()
        leader = self.upstream.ready_leader(self.topic, self.broker_name)
        if leader is None:
            self._continue_in_task()
            return
        self._address, connection = leader
        self._opaque = next_opaque()
        request = encode_bodiless(self.code, self._opaque, self.header.to_ext())
        request = self.upstream.instance.transport.signed(request)
        left_ms = max(self.deadline_ms - now_ms, 1)
        connection.call_encoded(request, left_ms, self._replied, reads_fields=True)

    def cancel(self, on_late: Callable[[RemotingCommand], None]) -> tuple[Connection, int] | None:
        """Send no further attempt, and pass a reply that still arrives to `on_late`.

        Returns:
            The `last_attempt`.
        """
        self._on_late = on_late
        if self._task is not None:
            self._task.cancel()
        return self.last_attempt()

    def last_attempt(self) -> tuple[Connection, int] | None:
        """Return the connection and the opaque of the last attempt, if that connection is open."""
        connection = self.upstream.instance.transport.peek(self._address)
        return (connection, self._opaque) if connection else None

    def _note_attempt(self, address: str, opaque: int) -> None:
        self._address, self._opaque = address, opaque

    def _replied(self, outcome: RemotingCommand | Exception) -> None:
        failure = classify_outcome(self._address, outcome)
        if failure is None and isinstance(outcome, RemotingCommand):
            (self._on_late or self.done)(outcome)
        elif failure is None or self._on_late is not None:
            return
        elif failure.step is Step.FOLLOW_LEADER and not self.upstream.instance.transport.closed:
            self.upstream.instance.routes.suspect(self._address)
            self._continue_in_task()
        else:
            self.done(as_client_error(self.what, self._address, failure.error))

    def _continue_in_task(self) -> None:
        self._task = self.upstream.instance.spawn(self.what, self._ask())

    async def _ask(self) -> None:
        upstream, queue = self.upstream, MessageQueue(self.topic, self.broker_name, 0)
        try:
            await upstream.open(self._left_ms())
            if self._address:
                routes = upstream.instance.routes
                await routes.wait_for_leader(queue.topic, queue.broker_name, self._left_ms())
            header = header_after(self.header, mono_ms() - self._start_ms)
            outcome: Outcome = await upstream.calls.ask(
                self.what,
                queue,
                self.code,
                header,
                self._left_ms(),
                on_late=self._pass_late,
                on_attempt=self._note_attempt,
            )
        except ClientError as e:
            outcome = e
        self._task = None
        self.done(outcome)

    def _pass_late(self, _connection: Connection, reply: RemotingCommand) -> None:
        if self._on_late is not None:
            self._on_late(reply)

    def _left_ms(self) -> int:
        return max(self.deadline_ms - mono_ms(), 1)
