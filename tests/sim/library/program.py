"""The program in one simulated process: a node, its callers and a leader's job."""

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import count
from random import Random

from ledgermq.base.tasks import Tasks
from ledgermq.dledger import Node, NodeStopped, OutcomeUnknown, Unavailable
from ledgermq.dledger.embedded.settings import MIN_FILE_BYTES
from tests.sim.invariants import ViolationError
from tests.sim.world import Machine
from tests.support.registers import Command, Registers


def require(condition: bool, what: str) -> None:
    if not condition:
        raise ViolationError("a promise of Node", what)


@dataclass
class Truth:
    """What the callers of all processes have been told.

    Attributes:
        outcomes: by session and number, whether the call is applied, if its caller knows that.
        results: the results of the successful calls, each of which adds 1 to one register.
        token: the highest token with which a job has started.
        marks: how often each outcome and each fault has occurred.
    """

    outcomes: dict[tuple[str, int], bool] = field(default_factory=dict)
    results: set[int] = field(default_factory=set)
    highest: int = -1
    token: int = 0
    marks: Counter[str] = field(default_factory=Counter)
    is_working: bool = True


class Program:
    """One process.

    Attributes:
        is_excused: the process was paused during its job, which may overlap the next one.
    """

    def __init__(self, machine: Machine, peers: dict[str, str], secret: str, truth: Truth) -> None:
        self.process = process = machine.boot()
        self.state, self._truth = Registers(), truth
        self.node = Node(
            machine.name,
            peers,
            f"/{machine.name}",
            self.state,
            secret_file=secret,
            snapshot_every=40,
            file_bytes=MIN_FILE_BYTES,
        )
        self.node._host = replace(
            process.host(),
            free_bytes=lambda _: 1 << 40 if machine.disk.room is None else machine.disk.room,
        )
        self.is_open = self.is_excused = False
        self._numbers, self._rng = count(), Random(process.rng.random())
        self._unknown: list[int] = []
        self._tasks = Tasks()
        process.call(self._start, self._run())

    def _start(self, work) -> asyncio.Task:
        """Run a task whose failure ends the run."""

        def on_done(task: asyncio.Task) -> None:
            if not task.cancelled() and (error := task.exception()):
                self.process.world.fail(error)

        task = self._tasks.start(work)
        task.add_done_callback(on_done)
        return task

    async def _run(self) -> None:
        # Without `async with`, whose exit would run when a killed process is collected.
        await self.node.__aenter__()
        self.is_open = True
        self._start(self._lead())
        for work in (self._write, self._write, self._read):
            self._start(self._repeat(work))
        await self.node.wait_stopped()
        self.is_open = False
        await self.node.close()
        self.process.world.schedule(0, self.process.kill)

    async def _repeat(self, work) -> None:
        while self.is_open and self._truth.is_working:
            await work()
            await asyncio.sleep(self._rng.random() * 0.2)

    async def _write(self) -> None:
        """Start some calls that overlap, and cancel a few."""
        calls = []
        for _ in range(self._rng.choice((1, 1, 3, 10))):
            calls.append(self._start(self._call("add")))
            await asyncio.sleep(self._rng.choice((0, 0.001, 0.03)))
        if self._rng.random() < 0.1:
            self._rng.choice(calls).cancel()
        await asyncio.wait(calls)

    async def _call(self, op: str, token: int | None = None) -> None:
        truth, number, session = self._truth, next(self._numbers), self.process.name
        data = Command(session, number, op, op, token or 1).encode()
        data += b" " * self._rng.choice((0, 0, 6000))
        highest, timeout = truth.highest, self._rng.choice((0.05, 0.5, 4))
        try:
            result = await self.node.submit(data, timeout=timeout, token=token)
        except (Unavailable, NodeStopped) as e:
            truth.outcomes[session, number] = False
            truth.marks[type(e).__name__] += 1
        except OutcomeUnknown as e:
            self._unknown.append(number)
            truth.marks["hidden by a snapshot" if "snapshot" in str(e) else "OutcomeUnknown"] += 1
        else:
            truth.outcomes[session, number] = True
            truth.marks["applied"] += 1
            if op == "add":
                require(result > highest and result not in truth.results, "a result is stale")
                truth.results.add(result)
                truth.highest = max(truth.highest, result)

    async def _read(self) -> None:
        truth, session = self._truth, self.process.name
        highest, unknown = truth.highest, list(self._unknown)
        with suppress(Unavailable, NodeStopped):
            await self.node.sync(timeout=2)
            require(self.state.values.get("add", 0) > highest, "a read after sync() is stale")
            truth.highest = max(truth.highest, self.state.values.get("add", 0) - 1)
            for number in unknown:
                truth.outcomes[session, number] = self.state.has(session, number)
            del self._unknown[: len(unknown)]

    async def _lead(self) -> None:
        with suppress(NodeStopped):
            await self.node.while_leader(self._job)

    async def _job(self, token: int) -> None:
        truth, self.is_excused = self._truth, False
        truth.marks["jobs"] += 1
        for step in count():
            require(token >= truth.token or self.is_excused, "two jobs run at the same time")
            truth.token = max(truth.token, token)
            if step % 20 == 0 and truth.is_working:
                self._start(self._call("lead", token))
            await asyncio.sleep(0.02)
