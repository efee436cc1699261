"""One opened node: connects the `LogServer` to the parts of this package, and stops them."""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from ledgermq.base.errors import CallerError, LedgerMQError
from ledgermq.base.net.addresses import join_address
from ledgermq.base.net.listening import cannot_listen
from ledgermq.base.tasks import Tasks, cancel_all, start_task
from ledgermq.dledger import advice
from ledgermq.dledger.config import ServerCallbacks, ServerConfig
from ledgermq.dledger.host import Host
from ledgermq.dledger.ids import NodeId, Standing
from ledgermq.dledger.server import LogServer

from . import frames, records
from .applier import Applier
from .compactor import Compactor
from .errors import NodeStopped
from .forwarding import Forwarder
from .health import Health
from .leadership import Leadership
from .membership import Membership
from .settings import claim_folder
from .values import StateMachine, Status

log = logging.getLogger(__name__)

_TICK_S = 0.05


class Replica:
    """The running parts of a `Node`.

    Attributes:
        failure: why the node has stopped by itself.
        ended: set when it has stopped or was closed.
        tasks: its background work, which `close` cancels.
    """

    def __init__(
        self, config: ServerConfig, machine: StateMachine | None, snapshot_every: int, host: Host
    ) -> None:
        """Open the store."""
        claim_folder(config.folder, host.disk)
        self.loop = asyncio.get_running_loop()
        self.failure: Exception | None = None
        self.ended = asyncio.Event()
        self.tasks = Tasks()
        self._closing: asyncio.Task[None] | None = None
        self._watching: asyncio.Task[None] | None = None
        self.server = server = LogServer(config, self._callbacks(), host)
        self.calls = Forwarder(server, self._explain)
        self.applier = Applier(server, machine, self.calls)
        self.leadership = Leadership(server, self.applier, self.check, self._are_all_cancelled)
        self._compactor = Compactor(server, self.applier, snapshot_every)
        self._health = Health(server, self.applier)
        self.membership = Membership(server, self.leadership, self.tasks, self.check, self._explain)

    def _callbacks(self) -> ServerCallbacks:
        # Lambdas, because the parts need the server, and are created after it.
        return ServerCallbacks(
            on_role=lambda *_: self.leadership.on_role(),
            on_commit=self._on_commit,
            on_append_failed=lambda _error: None,
            on_hand_over=lambda: self.leadership.cancel_jobs(),  # noqa: PLW0108
            on_transfer_ended=self._on_transfer_ended,
            make_noop=lambda _term, _index: records.planned(),
            on_snapshot_installed=lambda snapshot: self.applier.restore(snapshot),  # noqa: PLW0108
            on_stop=self._on_stop,
            members_in=records.members_in,
            make_binding=records.planned,
            replaced=lambda: self.applier.members.records if self.applier.members else (),
            on_moved=lambda members: self.membership.put(members),  # noqa: PLW0108
            on_forward=self._on_forward,
        )

    def _on_forward(self, peer: NodeId, payload: bytes) -> None:
        match frames.decode(payload):
            case frames.Backlog(unapplied):
                self.server.report_backlog(peer, unapplied)
            case frames.ChangeStep() as step:
                self.membership.on_step(peer, step)
            case frames.StepDone() as done:
                self.membership.on_reply(done)
            case other:
                self.calls.on_frame(peer, other)

    def _on_commit(self, index: int, may_apply: bool) -> None:
        self.calls.on_commit(index)
        self.applier.on_commit(index, may_apply)

    def _on_transfer_ended(self, reason: str) -> None:
        self.leadership.on_transfer_ended(reason)
        self.calls.send_soon()

    # --- start and stop -----------------------------------------------------------------------

    async def start(self) -> None:
        """Restore the state, and join the group."""
        config = self.server.config
        self.applier.restore(self.server.snapshots.newest)
        try:
            await self.server.start()
        except OSError as e:
            raise cannot_listen(
                config.listen_host, config.members[config.raft.self_id][1], e
            ) from e
        self.check()
        for work in (self.applier.run, self._tick, self._compact):
            self.tasks.start(self._guarded(work))
        self._watching = start_task(self._watch())
        await asyncio.sleep(0)  # a task that has not started cannot catch its cancellation

    async def _watch(self) -> None:
        """Close the node if the program cancels all tasks, as `asyncio.run` does at its end."""
        try:
            await self.ended.wait()
        except asyncio.CancelledError:
            if self._closing is None:
                self.failure = NodeStopped(
                    "the program has cancelled its tasks. Close a node before you cancel all tasks"
                )
            self._end()
            await self.close()
            raise

    def _are_all_cancelled(self) -> bool:
        return self._watching is not None and self._watching.cancelling() > 0

    async def _guarded(self, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except Exception as e:  # noqa: BLE001 - the state may be half changed
            self.server.fail(e)

    async def _tick(self) -> None:
        while not self.server.stopped:
            self._health.tick()
            self.leadership.tick()
            self.calls.tick()
            await asyncio.sleep(_TICK_S)

    async def _compact(self) -> None:
        while not self.server.stopped:
            await self._compactor.run_once(is_full=bool(self.calls.full_disk))
            await asyncio.sleep(_TICK_S)

    def check(self) -> None:
        """Raise `NodeStopped` if the node has stopped."""
        if self.ended.is_set():
            text, cause = self._reason()
            raise NodeStopped(text) from cause

    def _reason(self) -> tuple[str, BaseException | None]:
        name = self.server.core.self_id
        if self.failure is None:
            return f"the node {name} is closed", None
        text, cause = described(self.failure)
        return f"the node {name} has stopped: {text}", cause

    def _on_stop(self, reason: Exception) -> None:
        if isinstance(reason, CallerError):  # the server logs the others
            log.critical("this node stops: %s", reason)
        self.failure = reason
        self._end()
        self.close()

    def _end(self) -> None:
        self.ended.set()
        self.calls.stop(*self._reason())
        self.leadership.on_role()
        self.applier.wake()

    def close(self) -> asyncio.Task[None]:
        """Start to close the node, once; return the task that does it."""
        if self._closing is None:
            self._closing = start_task(self._close())
        return self._closing

    async def _close(self) -> None:
        try:
            if self.failure is not None:
                await self.server.leave()  # at once, so that the others elect a leader
            await self.leadership.leave()
        finally:
            self._end()
            await cancel_all(*self.tasks)
            try:
                await self.server.close()
            except LedgerMQError as e:  # each acknowledged entry is on disk already
                log.error("the store was not closed cleanly: %s", e)

    async def transfer(self, to: NodeId | None) -> None:
        """Hand leadership over in a separate task: the caller may be a job, which it cancels."""
        task = self.tasks.start(self.leadership.transfer(to))
        task.add_done_callback(lambda _: task.cancelled() or task.exception())
        await asyncio.wait([task])
        self.check()
        task.result()

    # --- status -------------------------------------------------------------------------------

    def status(self) -> Status:
        """See `Node.status`."""
        server, members = self.server, self.server.members
        has_ended = self.ended.is_set()
        return Status(
            leader=None if has_ended else server.core.leader,
            term=server.core.term,
            first_index=self.applier.first_index,
            applied_index=self.applier.applied,
            commit_index=self._health.commit,
            lag=self._health.lag,
            members={name: join_address(*member[:2]) for name, member in members.now.items()},
            voters=members.voters,
            problems=(self._reason()[0],) if has_ended else self._problems(),
        )

    def _problems(self) -> tuple[str, ...]:
        server, core, members = self.server, self.server.core, self.server.members
        needed = members.waiting_for
        found = [
            members.is_removed and "the group has removed this node. Close it",
            members.has_offline_change and "the group has not stored the change of peers yet",
            advice.about_bootstrap(server),
            advice.about_copy(server),
            waits := advice.about_wait(server),
            needed and f"this election needs all members, as in a new group. Start {needed}",
            core.leader is None and "this node knows no leader",
            *(f"there is no connection to {place}" for place in members.unreachable),
            bool(members.unreachable and not waits)
            and "if a node runs, the log says why it is not connected, such as another secret",
            core.standing is not Standing.MEMBER
            and "this node has no vote until a leader has brought it up to date",
            *self._health.problems(),
            self.leadership.problem,
            self.calls.full_disk,
            self._compactor.problem,
            advice.about_peers(server),
        ]
        return tuple(text for text in found if text)

    def _explain(self) -> str:
        slow = f"the leader {self.server.core.leader} is slow, or lacks a majority with free disks"
        return "; ".join(self._problems()) or slow


def described(error: Exception) -> tuple[str, BaseException | None]:
    """Return the text of a failure for the program, and the exception that it may want to see."""
    if isinstance(error, NodeStopped):
        return str(error), error.__cause__
    if isinstance(error, LedgerMQError):
        return str(error), None
    return repr(error), error
