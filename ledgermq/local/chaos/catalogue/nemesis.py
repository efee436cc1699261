"""Injects faults, sometimes two at once, and waits for the recovery after each."""

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import replace
from random import Random

from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.layout import Node
from ledgermq.local.errors import TrialError
from ledgermq.tooling.report.figures import RECOVERY_NS, S, outage_ms
from ledgermq.tooling.report.record import (
    DUPLICATES,
    FAILING_SENDS,
    MAIN_FAULTS,
    CatchUp,
    Fault,
    RunRecord,
)
from ledgermq.tooling.waiting import wait_for

from .faults import KINDS, Kind, Victims

TOGETHER = 0.3
# Number of answers after which the group counts as recovered.
ENOUGH_ANSWERS = 20
RECOVERY_S = 60
# Smaller catch-ups are too short to measure a rate.
WORTH_TELLING_BYTES = 1 << 20
_NO_VICTIM_PAUSE_S = 0.2
# Maximum number of faults of one kind before the first fault of the cluster.
_MOST_TURNS = 4

_now = time.monotonic_ns


class Nemesis:
    """Injects the faults of a run; its methods block, so call them in a thread.

    Args:
        kinds: names of faults; by default all that are possible with this number of brokers.
        for_program: faults for a user's program. They come in this order, one before each fault of
            the others; one without a victim is tried again at the next turn.
        await_traffic: waits until a fault would hit the program's traffic, or for its argument.
            With it, each fault for the program comes once before the first of the others.
        lacks: whether a kind of fault has missed a situation. Unless the number of faults is
            given, that kind then comes again before the first of the others.
        kills_leader: kill the leader once, after at most two faults for the program. The
            random order alone may not reach that fault before the program ends.
        halt: set it to repair the present fault and inject no more.
    """

    def __init__(
        self,
        cluster: Cluster,
        rng: Random,
        record: RunRecord,
        kinds: Sequence[str] | None = None,
        for_program: Sequence[Kind] = (),
        await_traffic: Callable[[threading.Event], None] | None = None,
        *,
        lacks: Callable[[str], bool] = lambda _kind: False,
        kills_leader: bool = False,
        halt: threading.Event | None = None,
    ) -> None:
        self._cluster = cluster
        self._rng = rng
        self._record = record
        names = KINDS if kinds is None else kinds
        # In the order of the catalogue: the order of `names` must not change the faults of a seed.
        self._kinds = [KINDS[n] for n in KINDS if n in names and self._suits(KINDS[n])]
        self._deck: list[Kind] = []
        self._for_program = list(for_program)
        self._await_traffic = await_traffic
        self._lacks = lacks
        self._must_kill_leader = kills_leader
        self.halt = halt or threading.Event()

    def _suits(self, kind: Kind) -> bool:
        has_links = bool(self._cluster.links)
        return kind.least_nodes <= len(self._cluster.brokers) and (has_links or not kind.on_links)

    def run(self, count: int | None, calm_s: float, tell: Callable[[str], None]) -> None:
        """After `calm_s` inject `count` faults, each kind equally often; None: until `halt`.

        Raises:
            TrialError: the group did not recover, a node stopped by itself, or none of the faults
                is possible.
        """
        self.halt.wait(calm_s)
        total = "" if count is None else f"/{count}"

        def numbered(number: int, what: str) -> None:
            tell(f"{number}{total} {what}")

        def goes_on() -> bool:
            return not self.halt.is_set() and (count is None or len(self._record.faults) < count)

        if self._await_traffic:
            self._bring_each_for_program(goes_on, numbered, may_repeat=count is None)
        while goes_on():
            if not self._kinds and not self._for_program:
                raise TrialError("None of these faults is possible here.")
            self._bring_for_program(self._for_program, numbered)
            # A short program may not outlast the next fault of the cluster.
            if goes_on() and not any(f.kind in DUPLICATES for f in self._record.faults):
                duplicates = [kind for kind in self._for_program if kind.name in DUPLICATES]
                self._bring_for_program(duplicates, numbered)
            self._kill_leader_once(numbered)
            if not self._kinds:
                self.halt.wait(_NO_VICTIM_PAUSE_S)
            elif goes_on():
                kinds = [self._draw()]
                if self._rng.random() < TOGETHER and len(self._record.faults) + 1 != count:
                    kinds.append(self._draw())
                # Never two of a kind at once: two killed leaders would be a majority of three.
                self.bring(list(dict.fromkeys(kinds)), numbered)

    def run_in_order(self, names: Sequence[str], tell: Callable[[str], None]) -> None:
        """Inject each of these faults once, for its longest time, and tell the pause of the sends.

        Raises:
            TrialError: the group did not recover, or a node stopped by itself.
        """
        self.halt.wait(RECOVERY_NS / S)
        for name in names:
            if self.halt.is_set():
                return
            before, kind = len(self._record.faults), KINDS[name]
            self.bring(
                [replace(kind, least_s=kind.most_s)],
                lambda number, what: tell(f"{number}/{len(names)} {what}"),
            )
            self.halt.wait(RECOVERY_NS / S)
            for fault in self._record.faults[before:]:
                tell(f"    longest pause of the sends: {outage_ms(self._record, fault):,.0f} ms")

    def _bring_each_for_program(
        self, goes_on: Callable[[], bool], tell: Callable[[int, str], None], *, may_repeat: bool
    ) -> None:
        """Inject each fault for the program; one that lacks a situation follows the main ones."""
        unused = self._for_program.copy()
        while unused and goes_on():
            # The leader dies before any worker: its redeliveries could hide what that one loses.
            due = [k for k in unused if k.name in DUPLICATES or not self._must_kill_leader]
            if kind := self._bring_for_program(due, tell):
                unused.remove(kind)
                if may_repeat and self._turn(kind) < _MOST_TURNS and self._lacks(kind.name):
                    unused.insert(sum(each.name in MAIN_FAULTS for each in unused), kind)
            elif not self._must_kill_leader:
                return
            self._kill_leader_once(tell)

    def _kill_leader_once(self, tell: Callable[[int, str], None]) -> None:
        if self._must_kill_leader and not self.halt.is_set():
            self._must_kill_leader = False
            kind, drawn = KINDS["kill the leader"], self._rng.getstate()
            self.bring([replace(kind, most_s=kind.least_s)], tell)
            self._rng.setstate(drawn)  # The other faults of a seed stay the same.

    def _bring_for_program(
        self, kinds: Sequence[Kind], tell: Callable[[int, str], None]
    ) -> Kind | None:
        """Inject the first of these faults that has a victim, and return it; it then comes last."""
        if kinds and self._await_traffic:
            self._await_traffic(self.halt)
            if self.halt.is_set():
                return None
        for kind in kinds:
            # Not `_rng`: a seed brings the same other faults with and without these.
            rng = Random(f"{self._record.seed} {kind.name} {self._turn(kind)}")
            hold_s, tried_ns = rng.uniform(kind.least_s, kind.most_s), _now()
            with kind.bring(self._cluster, rng) as victims:
                if not victims:
                    continue
                begun_ns = _now()
                self._record.calm_until_ns = self._record.calm_until_ns or tried_ns
                tell(len(self._record.faults) + 1, f"{kind.name} ({', '.join(victims)})")
                self.halt.wait(hold_s)
            self._record.faults.append(Fault(kind.name, victims, begun_ns, _now()))
            self._for_program.remove(kind)
            self._for_program.append(kind)
            if kind.name in FAILING_SENDS and not self.halt.is_set():
                self._recover([kind])
            return kind
        return None

    def _turn(self, kind: Kind) -> int:
        return sum(fault.kind == kind.name for fault in self._record.faults)

    def _draw(self) -> Kind:
        """Draw a kind; none is repeated before all others were drawn."""
        if not self._deck:
            first = [kind for kind in self._kinds if not kind.comes_last]
            last = [kind for kind in self._kinds if kind.comes_last]
            self._deck = last + self._rng.sample(first, len(first))
        return self._deck.pop()

    def bring(
        self, kinds: Sequence[Kind], tell: Callable[[int, str], None] = lambda _n, _what: None
    ) -> None:
        """Inject these faults together, repair them, and wait for the recovery.

        `tell` gets the number and the description of each fault when it starts.
        """
        self._record.calm_until_ns = self._record.calm_until_ns or _now()
        injected: list[tuple[Kind, tuple[str, ...], int]] = []
        # Each fault has its own random source, so that its draws do not affect later faults.
        own = [Random(self._rng.getrandbits(64)) for _ in kinds]
        hold_s = max(self._rng.uniform(k.least_s, k.most_s) for k in kinds)
        with ExitStack() as stack:
            for kind, rng in zip(kinds, own, strict=True):
                victims = stack.enter_context(kind.bring(self._cluster, rng))
                number = len(self._record.faults) + len(injected) + 1
                tell(number, f"{kind.name} ({', '.join(victims or ()) or 'not possible here'})")
                if victims:
                    injected.append((kind, victims, _now()))
                else:
                    self._record.impossible.add(kind.name)
                    self._kinds = [k for k in self._kinds if k is not kind]
            if injected:
                self._hold({kind.name: victims for kind, victims, _ in injected}, hold_s)
        healed_ns = _now()
        for kind, victims, begun_ns in injected:
            self._record.faults.append(Fault(kind.name, victims, begun_ns, healed_ns))
        if injected and not self.halt.is_set():
            self._recover([kind for kind, _, _ in injected])

    def _hold(self, faults: dict[str, Victims], hold_s: float) -> None:
        """Wait while these faults are in effect."""
        del faults
        self.halt.wait(hold_s)

    def _recover(self, kinds: Sequence[Kind]) -> None:
        self._check_ends(may_end=any(kind.may_end for kind in kinds))
        enough = len(self._record.answers_ns) + ENOUGH_ANSWERS
        self._wait(
            lambda: len(self._record.answers_ns) >= enough,
            f"No sends after {' and '.join(kind.name for kind in kinds)}",
        )
        for node in self._cluster.brokers:
            self._catch_up(node)

    def _wait(self, done: Callable[[], bool], failure: str) -> None:
        """Wait for something, at most until `halt`; else raise a TrialError."""
        if not wait_for(lambda: done() or self.halt.is_set() or None, RECOVERY_S):
            raise TrialError(self._record.with_send_error(f"{failure} within {RECOVERY_S} s"))

    def _check_ends(self, *, may_end: bool) -> None:
        """Start stopped brokers again; only a disk fault may stop one."""
        ended = [node for node in self._cluster.brokers if not self._cluster.pid(node)]
        if ended and not may_end:
            names = ", ".join(node.name for node in ended)
            raise TrialError(f"{names} stopped by itself\n{self._cluster.last_lines(ended)}")
        self._cluster.spawn(ended)

    def _catch_up(self, node: Node) -> None:
        """Wait until a broker has the log that the others had at the time of the repair."""
        cluster, begun_ns = self._cluster, _now()
        ends = [cluster.log_end(n) or 0 for n in cluster.brokers]
        mine = ends[cluster.brokers.index(node)]
        self._wait(lambda: (cluster.log_end(node) or 0) >= max(ends), f"{node.name} lacks messages")
        behind = max(ends) - mine
        if behind > WORTH_TELLING_BYTES:
            self._record.catch_ups.append(CatchUp(node.name, behind, begun_ns, _now()))
