"""Simulated time: all events in one heap, and one random source."""

import heapq
from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Any, Self

if TYPE_CHECKING:
    from .machine import Machine
    from .process import Process

MS = 1000
S = 1_000_000


class Timer:
    """A scheduled action that can be cancelled."""

    __slots__ = ("_action",)

    def __init__(self, action: Callable[[], None]) -> None:
        self._action: Callable[[], None] | None = action

    def cancel(self) -> None:
        """Cancel the action."""
        self._action = None

    def fire(self, _: object) -> None:
        """Run the action unless it was cancelled."""
        action, self._action = self._action, None
        if action is not None:
            action()


class World:
    """Runs all events in the order of simulated time.

    Attributes:
        now_us: simulated microseconds since the start.
        rng: the random source of the simulation.
        events: number of events so far.
        fingerprint: hash of all events so far; equal in all runs of a seed.
        on_iteration: called after each turn of a process's loop, to check invariants.
    """

    def __init__(self, seed: int) -> None:
        from .net import SimNet

        self.seed = seed
        self.rng = Random(seed)
        self.random = self.rng.random
        self.now_us = 0
        self.events = 0
        self.fingerprint = seed
        self.machines: dict[str, Machine] = {}
        self.on_iteration: Callable[[Process], None] | None = None
        self._heap: list[tuple[int, int, Callable[[Any], None], Any]] = []
        self._pushed = 0
        self._failure: BaseException | None = None
        self.net = SimNet(self)

    def machine(self, name: str) -> Machine:
        """Create a machine that is switched on and has no process."""
        from .machine import Machine

        if name in self.machines:
            raise ValueError(f"there is a machine {name} already")
        machine = self.machines[name] = Machine(self, name, f"10.0.0.{len(self.machines) + 1}")
        self.net.add(machine)
        return machine

    # --- time -----------------------------------------------------------------------------------

    def schedule(self, delay_us: int, action: Callable[[], None]) -> Timer:
        """Run `action` in `delay_us`; actions of one moment run in the order given."""
        timer = Timer(action)
        self.push(self.now_us + delay_us, timer.fire, None)
        return timer

    def push(self, at_us: int, action: Callable[[Any], None], argument: Any) -> None:
        """Run `action(argument)` at a time; unlike `schedule`, this cannot be cancelled."""
        self._pushed += 1
        heapq.heappush(self._heap, (at_us, self._pushed, action, argument))

    def run(self, duration_us: int) -> None:
        """Advance simulated time; raise unhandled exceptions of any process."""
        self._advance(self.now_us + duration_us, None)

    def run_until(self, predicate: Callable[[], bool], limit_us: int) -> bool:
        """Advance time until the predicate is true; return False after the limit."""
        return self._advance(self.now_us + limit_us, predicate)

    def _advance(self, end_us: int, predicate: Callable[[], bool] | None) -> bool:
        heap, pop = self._heap, heapq.heappop
        fingerprint, events = self.fingerprint, self.events
        try:
            while predicate is None or not predicate():
                if not heap or heap[0][0] > end_us:
                    self.now_us = end_us
                    return predicate is not None and predicate()
                at_us, number, action, argument = pop(heap)
                self.now_us = at_us
                events += 1
                fingerprint = hash((fingerprint, at_us, number))
                action(argument)
                if self._failure is not None:
                    self._raise()
        finally:
            self.fingerprint, self.events = fingerprint, events
        return True

    # --- the end --------------------------------------------------------------------------------

    def fail(self, error: BaseException) -> None:
        """End the run: `run` raises `error` after this event."""
        if self._failure is None:
            self._failure = error

    def _raise(self) -> None:
        error, self._failure = self._failure, None
        if error is not None:
            raise error

    def close(self) -> None:
        """Kill all processes and drop all events."""
        for machine in self.machines.values():
            if machine.process is not None:
                machine.process.kill()
        self._heap.clear()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
