"""Replicates new entries without a step of the Raft core for each message; see `raft.steady`.

This needs the compiled functions. Without them, and whenever a decision may be needed, `server`
steps the core.

A commit needs only a majority. While messages follow each other closely, the other followers get
them in one push every `MAX_HOLD_MS`, which saves their wake-ups, writes and acknowledgements.
"""

from collections.abc import Callable
from typing import Any

from ledgermq.compiled import IS_COMPILED

from .ids import NodeId
from .peers import Peers
from .raft.core import RaftCore
from .rpc.codec import Channel, Kind, head_start
from .timers import Timers

if IS_COMPILED:
    from ledgermq.compiled._steady import MAX_FOLLOWERS, SteadyFollower, SteadyLeader

# Entries for spare followers are held until a push has waited this long for its commit, or for the
# next push: the longest delay if a commit needs a spare follower after all.
HOLD_MS = 5
# How long they are held while pushes and commits follow each other without such a wait.
MAX_HOLD_MS = 25
# Number of fields in a `Push` and in a `PushReply`.
_PUSH_FIELDS = 7
_REPLY_FIELDS = 9
# Where a received frame has its kind, and two of the kinds as numbers.
_KIND_AT = 5
_PUSH, _PUSH_REPLY = int(Kind.PUSH), int(Kind.PUSH_REPLY)


def _drop(_frame: bytes) -> None:
    """Discard an acknowledgement: this member has followed no leader yet."""


class SteadyReplication:
    """Sends, appends and acknowledges entries for one member, as leader or follower.

    Each method returns False, with nothing done, if the core must be stepped instead.
    """

    def __init__(
        self,
        core: RaftCore,
        peers: Peers,
        timers: Timers,
        *,
        counts_written: bool,
        mono_ms: Callable[[], int],
        is_changing: Callable[[], bool],
        append: Callable[[bytes, int], bool],
        on_append: Callable[[int], None],
        on_commit: Callable[[int, bool], None],
        on_error: Callable[[Exception], None],
    ) -> None:
        """Nothing is replicated yet.

        Args:
            core: of this member.
            peers: its connections.
            timers: its timers.
            counts_written: written entries count before they are synced.
            mono_ms: the clock.
            is_changing: whether the group's members are being changed.
            append: writes entries of the leader, if they continue the log.
            on_append: gets the time after each such write.
            on_commit: see `ServerCallbacks`.
            on_error: stops this member.
        """
        self._core = core
        self._peers = peers
        self._timers = timers
        self._counts_written = counts_written
        self._mono_ms = mono_ms
        self._is_changing = is_changing
        self._append = append
        self._on_append = on_append
        self._on_commit = on_commit
        self._on_error = on_error
        self._closed = False
        # The run that holds entries, and since when.
        self._holding: SteadyLeader | None = None
        self._held_ms = 0
        # The time of the last push, and the number of its entries.
        self._pushed_ms = -HOLD_MS
        self._pushed_count = 0
        self._leader = NodeId("")
        self._reply: Callable[[bytes], object] = _drop

    def close(self) -> None:
        """Leave everything to the core."""
        self._closed = True

    def push(self, data: bytes, count: int) -> bool:
        """Leader: send entries that were written at the log's end."""
        if self._closed:
            return False
        try:
            run: Any = self._core.run or self._lead()
            if run is None:
                return False
            now_ms, committed = self._mono_ms(), run.commit
            # A lone push is sent to all.
            if not run.push(data, count, self._counts_written, now_ms - self._pushed_ms < HOLD_MS):
                return False
            self._pushed_ms, self._pushed_count = now_ms, count
            if self._holding is None and run.held:
                self._holding, self._held_ms = run, now_ms
                self._timers.after("hold", HOLD_MS / 1000, self._check_hold)
            if run.commit > committed:
                self._on_commit(run.commit, False)
        except Exception as e:  # noqa: BLE001 - as in a step of the core
            self._on_error(e)
        return True

    def _check_hold(self) -> None:
        """Release the held entries, unless all but a recent last push are committed."""
        run = self._holding
        wait_ms = min(self._pushed_ms + HOLD_MS, self._held_ms + MAX_HOLD_MS) - self._mono_ms()
        if run is not None and wait_ms > 0 and run.commit >= run.last_index - self._pushed_count:
            self._timers.after("hold", wait_ms / 1000, self._check_hold)
        else:
            self.release()

    def release(self) -> None:
        """Leader: send the held entries. Call it before each step: the core counts them as sent."""
        if self._holding is not None:
            run, self._holding = self._holding, None
            run.release()

    def take(self, peer: NodeId, frame: bytes) -> bool:
        """Process a received frame that only has new entries, or acknowledges some."""
        if self._closed or len(frame) <= _KIND_AT:
            return False
        try:
            run: Any = self._core.run
            if frame[_KIND_AT] == _PUSH:
                return self._append_push(peer, frame, run or self._follow())
            if frame[_KIND_AT] != _PUSH_REPLY or not isinstance(run, SteadyLeader):
                return False
            committed = run.commit
            if not run.acknowledge(peer, frame, self._mono_ms()):
                return False
            if run.commit > committed:
                self._on_commit(run.commit, True)
        except Exception as e:  # noqa: BLE001 - as in a step of the core
            self._on_error(e)
        return True

    def _append_push(self, peer: NodeId, frame: bytes, run: Any) -> bool:
        if not isinstance(run, SteadyFollower) or peer != self._leader:
            return False
        found = run.read(frame)
        if found is None or not self._append(*found):
            return False
        now_ms, committed = self._mono_ms(), run.commit
        run.append(found[1], self._counts_written, now_ms)
        if self._counts_written:
            self._reply(run.acknowledgement())
        self._on_append(now_ms)
        if run.commit > committed:
            self._on_commit(run.commit, True)
        return True

    def sync(self, index: int) -> bool:
        """Count entries that are on this member's disk."""
        run: Any = self._core.run
        if self._closed or run is None:
            return False
        try:
            committed = run.commit
            run.sync(index)
            if isinstance(run, SteadyFollower):
                self._reply(run.acknowledgement())
            if run.commit > committed:
                self._on_commit(run.commit, True)
        except Exception as e:  # noqa: BLE001 - as in a step of the core
            self._on_error(e)
        return True

    def _lead(self) -> "SteadyLeader | None":
        self.release()
        begin = None if self._is_changing() else self._core.leader_run()
        if begin is None or len(begin.followers) > MAX_FOLLOWERS:
            return None
        followers = []
        for follower in begin.followers:
            peer, session = follower.peer, follower.session
            push = ack = b""
            write = None
            if session is not None:
                write = self._peers.writer(peer, Channel.DATA)
                if write is None:
                    return None
                push = head_start(_PUSH_FIELDS, self._core.self_id, begin.term, session)
                ack = head_start(_REPLY_FIELDS, peer, begin.term, session, True)
            followers.append((follower, push, ack, write))
        run: SteadyLeader = SteadyLeader(begin, followers)
        self._core.run = run
        return run

    def _follow(self) -> "SteadyFollower | None":
        begin = self._core.follower_run()
        if begin is None:
            return None
        reply = self._peers.writer(begin.leader, Channel.CONTROL)
        if reply is None:
            return None
        self._leader, self._reply = begin.leader, reply
        push = head_start(_PUSH_FIELDS, begin.leader, begin.term, begin.session)
        ack = head_start(_REPLY_FIELDS, self._core.self_id, begin.term, begin.session, True)
        run: SteadyFollower = SteadyFollower(begin, push, ack)
        self._core.run = run
        return run
