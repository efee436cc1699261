"""Wrappers around the parts of a replica that pass each step, write, cut and message to the rules.

They are set on the instances, so the product's code is unchanged.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Protocol, cast

from ledgermq.dledger.ids import NodeId
from ledgermq.dledger.raft import effects as fx
from ledgermq.dledger.raft import events as ev
from ledgermq.dledger.raft.messages import Message
from ledgermq.dledger.rpc import codec
from tests.sim.invariants import ViolationError

from .knowledge import Witness
from .rules import Rules

if TYPE_CHECKING:
    from ledgermq.broker.group.engine import GroupEngine
    from ledgermq.dledger.raft.core import RaftCore
    from ledgermq.dledger.server import LogServer


# Events by which a core counts entries as durable.
_COUNTING = ev.Durable, ev.Appended


class StepListener(Protocol):
    """Gets the events that the rules do not need."""

    def before_step(self, name: NodeId, core: RaftCore, event: ev.Event) -> None:
        """A member is about to take a step."""

    def after_step(
        self, name: NodeId, core: RaftCore, event: ev.Event, effects: tuple[fx.Effect, ...]
    ) -> None:
        """A member took it."""

    def sync_ended(self, name: NodeId, *, in_vain: bool) -> None:
        """A sync of the log ended; `in_vain`: the log was cut during the sync."""

    def removes(self, name: NodeId, index: int) -> None:
        """A leader's retention is about to remove the log before `index`."""

    def fail(self, error: Exception) -> None:
        """End the run, because a rule is broken."""


class Watch:
    """Observes one replica until its process ends."""

    def __init__(
        self, witness: Witness, replica: GroupEngine, rules: Rules, listener: StepListener
    ) -> None:
        self._w = witness
        self._rules = rules
        self._listener = listener
        self._server: LogServer = replica.log
        self._core = replica.log.core
        self._ledger = replica.log.ledger
        self._cache: object = None
        self._retention: Any = replica._retention

    def opened(self, *, excused: bool) -> None:
        """Check the recovered store, then install the wrappers."""
        w, ledger = self._w, self._ledger
        w.new_life()
        w.stores.add(self._server._store.store_id)
        if ledger.begin.index == w.emptying:
            self._rules.emptied(w)
        w.emptying = None
        self._guarded(self._rules.recovered)(
            w, ledger.begin.index, ledger.end_index, ledger.chain, excused=excused
        )
        while w.held.end < ledger.end_index:
            # Written by the previous process just before it was killed.
            data, _ = ledger.read_entries(w.held.end + 1, ledger.end_index, 1 << 20)
            self._guarded(self._rules.wrote)(w, data)
        w.claim = ledger.end_index
        w.commit = self._core.commit
        hard_state = self._server._store.hard_state
        self._guarded(self._rules.persisted)(
            w, hard_state.term, hard_state.vote, hard_state.standing
        )
        self._wrap()

    def _guarded(self, fn: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap `fn` so that a broken rule ends the run, even if the product catches the error."""

        def guarded(*args: Any, **more: Any) -> Any:
            try:
                return fn(*args, **more)
            except ViolationError as e:
                self._listener.fail(e)
                raise

        return guarded

    def _wrap(self) -> None:
        self._wrap_ledger()
        self._wrap_cache()
        self._wrap_core()
        self._wrap_hard_state()
        self._wrap_peers()
        self._wrap_steady()
        self._wrap_flusher()
        self._wrap_retention()

    # --- the store ----------------------------------------------------------------------------

    def _wrap_cache(self) -> None:
        """Wrap the cache, through which all new entries of the log pass."""
        cache = self._ledger.cache
        if cache is self._cache:
            return
        self._cache = cache
        real, wrote, w = cache.add, self._guarded(self._rules.wrote), self._w

        def add(first: int, last: int, data: bytes) -> None:
            wrote(w, data)
            real(first, last, data)

        cache.add = add  # type: ignore[method-assign]

    def _wrap_ledger(self) -> None:
        ledger: Any = self._ledger
        w, real_cut, real_reset = self._w, ledger.truncate, ledger.reset
        cut, empties = self._guarded(self._rules.cut), self._guarded(self._rules.empties)

        def truncate(first: int) -> None:
            if first <= ledger.end_index:
                cut(w, first)
            real_cut(first)

        def reset(begin: Any, **how: bool) -> None:
            empties(w, begin.index)
            real_reset(begin, **how)
            self._rules.emptied(w)
            self._wrap_cache()

        def stage(term: int, records: Sequence[bytes], **how: bool) -> int:
            self._rules.staged(term, records)
            return real_stage(term, records, **how)

        real_stage, ledger.stage = ledger.stage, stage
        ledger.truncate = truncate
        ledger.reset = reset

    def _wrap_hard_state(self) -> None:
        hard_state: Any = self._server._store.hard_state
        real, w, persisted = hard_state.save, self._w, self._guarded(self._rules.persisted)

        def save(term: int, vote: NodeId | None, standing: Any) -> None:
            real(term, vote, standing)
            persisted(w, term, vote, standing)

        hard_state.save = save

    # --- steps and messages -------------------------------------------------------------------

    def _wrap_core(self) -> None:
        core, w, rules, listener = self._core, self._w, self._rules, self._listener
        real = core.step

        def step(now_ms: int, event: ev.Event) -> tuple[fx.Effect, ...]:
            core.end_steady()  # the listener reads the state
            rules.durable(w, core.durable)
            listener.before_step(w.name, core, event)
            effects = real(now_ms, event)
            if type(event) in _COUNTING:
                rules.durable(w, core.durable)
            for effect in effects:
                kind = type(effect)
                if kind is fx.Commit:
                    rules.committed(w, effect.index, core)  # type: ignore[union-attr]
                elif kind is fx.RoleChanged:
                    rules.led(w, effect)  # type: ignore[arg-type]
            if type(event) is ev.SnapshotInstalled:
                w.commit = max(w.commit, core.commit)
            listener.after_step(w.name, core, event, effects)
            return effects

        core.step = self._guarded(step)  # type: ignore[method-assign]

    def _wrap_peers(self) -> None:
        peers: Any = self._server._peers
        w, sent = self._w, self._guarded(self._rules.sent)
        real_send, real_push = peers.send, peers.send_push

        def send(peer: NodeId, message: Message) -> None:
            sent(w, peer, message)
            real_send(peer, message)

        def send_push(peer: NodeId, message: Message, payload: bytes) -> None:
            sent(w, peer, message)
            real_push(peer, message, payload)

        peers.send = send
        peers.send_push = send_push

    def _wrap_steady(self) -> None:
        """Wrap what replicates without a step of the core, if the C extensions are built."""
        steady: Any = self._server._steady
        if steady is None:
            return
        core, w, rules, peers = self._core, self._w, self._rules, cast(Any, self._server._peers)
        real_writer, real_commit = peers.writer, steady._on_commit

        def sent(peer: NodeId, frame: bytes) -> None:
            if core.steady is not None:  # held entries may be sent after it has ended
                rules.durable(w, core.durable)
            rules.sent(w, peer, codec.message_of(codec.decode(frame[4:])))

        def on_commit(index: int, may_apply: bool) -> None:
            assert core.steady is not None
            rules.durable(w, core.durable)
            rules.committed(w, index, core)
            real_commit(index, may_apply)

        def writer(peer: NodeId, channel: codec.Channel) -> Callable[[bytes], None] | None:
            write, check = real_writer(peer, channel), self._guarded(sent)

            def checked(frame: bytes) -> None:
                check(peer, frame)
                write(frame)

            return checked if write is not None else None

        peers.writer = writer
        steady._on_commit = self._guarded(on_commit)

    def _wrap_flusher(self) -> None:
        flusher: Any = self._server._flusher
        real, ledger, name = flusher._done, self._ledger, self._w.name

        def done(error: Exception | None) -> None:
            self._listener.sync_ended(name, in_vain=flusher._epoch != ledger.epoch)
            real(error)

        flusher._done = done

    # --- retention ----------------------------------------------------------------------------

    def _wrap_retention(self) -> None:
        real, removes = self._retention._append, self._guarded(self._listener.removes)

        async def append(index: int) -> None:
            removes(self._w.name, index)
            await real(index)

        self._retention._append = append
