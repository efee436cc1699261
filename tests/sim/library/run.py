"""One run: faults while the programs work, then recovery, and a check of every outcome."""

from collections import Counter
from collections.abc import Callable, Coroutine
from contextlib import suppress
from pathlib import Path
from typing import Any

from ledgermq.dledger import NodeError
from tests.sim.world import MS, Loss, S, World

from .program import Program, Truth, require

FAULTS = 12


class Run:
    """Three machines."""

    def __init__(self, world: World, secret: Path) -> None:
        self._world, self._secret, self._truth = world, str(secret), Truth()
        self._peers = {name: f"{world.machine(name).host}:7001" for name in "abc"}
        self._programs: dict[str, Program] = {}

    def run(self, faults: int) -> Counter[str]:
        """Return the marks; raise `ViolationError` for a broken promise."""
        world, rng = self._world, self._world.rng
        self._recover()
        for _ in range(faults):
            for name in rng.sample(sorted(_FAULTS), rng.choice((1, 1, 2))):
                victim = rng.choice([self._leader(), rng.choice("abc")])
                if self._programs[victim].process.running:
                    self._truth.marks[name] += 1
                    _FAULTS[name](self, victim)
                world.run(rng.choice((20, 400, 2500)) * MS)
            self._repair()
            world.run(rng.choice((100, 1000)) * MS)
            if rng.random() < 0.15:
                self._wipe(rng.choice("abc"))
        self._recover()
        self._truth.is_working = False
        world.run(6 * S)
        self._check()
        return self._truth.marks

    def _leader(self) -> str:
        running = [p for p in self._programs.values() if p.process.running and p.is_open]
        named = (program.process.call(program.node.status).leader for program in running)
        return next(filter(None, named), "a")

    def _repair(self) -> None:
        self._world.net.heal()
        self._world.net.set_latency(100, 1000)
        for name, machine in self._world.machines.items():
            machine.disk.room = None
            if name not in self._programs or not self._programs[name].process.alive:
                self._programs[name] = Program(machine, self._peers, self._secret, self._truth)

    def _recover(self) -> None:
        def is_healthy(program: Program) -> bool:
            if not (program.is_open and program.process.running):
                return False
            return not program.process.call(program.node.status).problems

        for _ in range(100):
            self._repair()
            before = self._truth.marks["applied"]
            self._world.run(300 * MS)
            if self._truth.marks["applied"] > before and all(
                map(is_healthy, self._programs.values())
            ):
                return
        require(False, "the group has not recovered within 30 s")

    def _check(self) -> None:
        state, *others = (program.state for program in self._programs.values())
        require(all(o.snapshot() == state.snapshot() for o in others), "the states differ")
        require(not state.wrong, f"{state.wrong}")
        for call, is_applied in self._truth.outcomes.items():
            require(state.has(*call) == is_applied, f"{call}: applied is not {is_applied}")

    # --- faults -------------------------------------------------------------------------------

    def _wipe(self, name: str) -> None:
        """Only while all other stores count."""
        self._recover()
        self._truth.marks["wipe"] += 1
        self._programs[name].process.kill()
        self._world.machines[name].disk.wipe()
        self._recover()

    def _pause(self, name: str) -> None:
        self._programs[name].is_excused = True
        self._programs[name].process.pause(self._world.rng.choice((300, 3000)) * MS)

    def _cut(self, name: str, *, inward: bool) -> None:
        for other in sorted(self._peers.keys() - {name}):
            self._world.net.cut(*((other, name) if inward else (name, other)))

    def _reset(self, name: str) -> None:
        for _ in range(10):
            self._world.net.set_latency(1000, 30_000)
            self._world.net.reset(name, self._world.rng.choice(sorted({*"abc"} - {name})))
            self._world.run(100 * MS)

    def _fill(self, name: str) -> None:
        if self._programs[name].is_open:
            self._world.machines[name].disk.room = 0

    def _ask(self, name: str, call: Callable[[Any], Coroutine[Any, Any, None]]) -> None:
        async def ask() -> None:
            with suppress(NodeError):
                await call(program.node)

        if (program := self._programs[name]).is_open:
            program.process.spawn(ask())


_FAULTS: dict[str, Callable[[Run, str], object]] = {
    "kill": lambda run, name: run._programs[name].process.kill(),
    "power loss": lambda run, name: run._world.machines[name].power_loss(
        run._world.rng.choice([*Loss])
    ),
    "pause": Run._pause,
    "isolate": lambda run, name: run._world.net.isolate(name),
    "deafen": lambda run, name: run._cut(name, inward=True),
    "mute": lambda run, name: run._cut(name, inward=False),
    "reset": Run._reset,
    "slow links": lambda run, _name: run._world.net.set_latency(20 * MS, 200 * MS),
    "full disk": Run._fill,
    "transfer": lambda run, name: run._ask(name, lambda node: node.transfer_leadership()),
    "close": lambda run, name: run._ask(name, lambda node: node.close()),
}


def run_seed(seed: int, secret: Path, faults: int = FAULTS) -> Counter[str]:
    """Run one seed; `secret` is a file with the group's secret."""
    with World(seed) as world:
        return Run(world, secret).run(faults)
