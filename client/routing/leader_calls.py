"""Requests to the leader of a queue's group, whichever node that is."""

from collections.abc import Awaitable, Callable, Container

from msgspec.structs import replace

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import LedgerMQError
from ledgermq.client.errors import BrokerRefused, NoLeader, RequestFailed
from ledgermq.client.result import MessageQueue
from ledgermq.remoting.codes import RequestCode, Where
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.connection import OnLate
from ledgermq.remoting.headers.base import Header
from ledgermq.remoting.headers.pop import PopMessageRequest
from ledgermq.remoting.names import LEADER_ID

from .failure import Step, classify_outcome
from .instance import Instance
from .route_table import TopicRoute

_AT_SLAVES = frozenset(code for code in RequestCode if Where.SLAVE in code.row.where)
# Upper bound for an election.
_ELECTION_MS = 2500

BeforeRetry = Callable[[], Awaitable[None]]


class LeaderCalls:
    """Sends requests to leaders; if one is lost, to the next one until the timeout."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        # Names of brokers that had no master for `_ELECTION_MS`: their slaves are asked.
        self._without_master: set[str] = set()

    async def ask(
        self,
        what: str,
        queue: MessageQueue,
        code: int,
        header: Header,
        timeout_ms: int,
        body: bytes = b"",
        on_late: OnLate | None = None,
        on_attempt: Callable[[str, int], None] | None = None,
        accept: Container[int] = (),
        before_retry: BeforeRetry | None = None,
    ) -> RemotingCommand:
        """Send a request to the leader of the queue's group; if it is lost, to the next leader.

        Args:
            what: the request's name in errors, for example "query offset".
            queue: its topic must exist; the queue id does not matter.
            code: the request's code.
            header: its header. A pop that is repeated waits only for the rest of its poll time.
            body: its body.
            timeout_ms: for all attempts.
            on_late: see `Connection.request`.
            on_attempt: gets the address and the opaque of each attempt, before it is sent.
            accept: further response codes that are no errors.
            before_retry: is awaited before each wait for another leader.

        Raises:
            NoLeader, RequestFailed, BrokerRefused, TopicNotFound: see each.
        """
        routes = self._instance.routes
        deadline_ms = mono_ms() + timeout_ms
        waited_ms = 0
        detail = f"no leader of {queue.broker_name} is registered"
        while True:
            left_ms = max(deadline_ms - mono_ms(), 1)
            route = await routes.get(queue.topic, left_ms)
            is_at_slaves = code in _AT_SLAVES
            find = self.find_with_offsets if is_at_slaves else TopicRoute.master
            address = find(route, queue.broker_name)
            if address is not None:
                command = request(code, header_after(header, waited_ms).to_ext(), body)
                if on_attempt is not None:
                    on_attempt(address, command.opaque)
                outcome = await self._request(address, command, left_ms, on_late)
                failure = classify_outcome(address, outcome)
                if isinstance(outcome, RemotingCommand) and (not failure or outcome.code in accept):
                    return outcome
                if failure is not None:
                    if failure.step is not Step.FOLLOW_LEADER:
                        raise as_client_error(what, address, failure.error)
                    detail = str(failure.error)
                    routes.suspect(address)
            if before_retry is not None:
                await before_retry()
            left_ms = max(deadline_ms - mono_ms(), 1)
            asks_slave_next = is_at_slaves and queue.broker_name not in self._without_master
            wait_ms = min(left_ms, _ELECTION_MS) if asks_slave_next else left_ms
            status = await routes.wait_for_leader(queue.topic, queue.broker_name, wait_ms)
            if status is not None and wait_ms < left_ms:
                self._without_master.add(queue.broker_name)
            elif status is not None or mono_ms() >= deadline_ms:
                detail = f"{what}: {detail}; {status or 'no time left for another attempt'}"
                names = self._instance.name_servers.text
                raise NoLeader(queue.topic, timeout_ms, detail, nameserver=names)
            waited_ms = mono_ms() - (deadline_ms - timeout_ms)

    def find_with_offsets(self, route: TopicRoute, broker_name: str) -> str | None:
        """The leader; or a slave, which has offsets and takes them, while its master is away."""
        master = route.master(broker_name)
        if master is not None and not self._instance.routes.is_suspect(master):
            self._without_master.discard(broker_name)
        if broker_name in self._without_master:
            return route.address(broker_name, LEADER_ID + 1, [master] if master else [])
        return master

    async def _request(
        self, address: str, command: RemotingCommand, timeout_ms: int, on_late: OnLate | None
    ) -> RemotingCommand | LedgerMQError:
        try:
            return await self._instance.request(address, command, timeout_ms, on_late)
        except LedgerMQError as e:
            return e


def header_after(header: Header, waited_ms: int) -> Header:
    """Return the header for an attempt that starts `waited_ms` after the first one."""
    if not (waited_ms and isinstance(header, PopMessageRequest)):
        return header
    poll_ms = max(header.poll_time - waited_ms, 0)
    return replace(header, poll_time=poll_ms, born_time=header.born_time + waited_ms)


def as_client_error(what: str, address: str, error: LedgerMQError) -> BrokerRefused | RequestFailed:
    """Return the error for a request that is not repeated."""
    return error if isinstance(error, BrokerRefused) else RequestFailed(what, address, error)
