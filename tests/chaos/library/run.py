"""One run: twelve clients through a number of faults, and the verdict on their history."""

import asyncio
import json
import subprocess
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import asdict, dataclass
from itertools import count
from pathlib import Path
from random import Random

from tests.support import go, until
from tests.support.registers import Registers
from tests.support.toxiproxy import running_toxiproxy

from .faults import FAULTS
from .group import Group

_CLIENTS = 12


@dataclass
class Call:
    """One call; its outcome is "ok", "failed" or "unknown". Times are in nanoseconds."""

    session: str
    number: int
    op: str
    key: str
    a: int = 0
    b: int = 0
    outcome: str = "unknown"
    result: int = 0
    begin: int = 0
    end: int = 0


@dataclass
class Report:
    """The result of a run.

    Attributes:
        registers: their number by Porcupine's verdict: "Ok", "Illegal", or "Unknown" at a timeout.
        wrong: what the other checks have found.
    """

    calls: dict[str, int]
    faults: dict[str, int]
    snapshots_installed: int
    registers: dict[str, int]
    wrong: list[str]


class _Run:
    def __init__(self, group: Group, seed: int, pause_s: float) -> None:
        self._group, self._rng, self._pause_s = group, Random(seed), pause_s
        self.history: list[Call] = []
        self.faults = Counter[str]()
        self._sessions, self._values = count(), count(1)
        self._is_running = True

    async def _client(self, place: int, rng: Random) -> None:
        while self._is_running:
            name = self._group.members[place % 3]
            with suppress(OSError, ValueError):
                await self._session(name, rng)
            await asyncio.sleep(0.05)

    async def _session(self, name: str, rng: Random) -> None:
        reader, writer = await self._group.connect(name)
        session, known = str(next(self._sessions)), dict[str, int]()
        with closing(writer):
            for number in count():
                if not self._is_running:
                    return
                # Keys change over time, because open calls make the search exponential.
                key = f"{len(self.history) // 200 - rng.randrange(2)}.{rng.randrange(4)}"
                op, new = rng.choice(("get", "get", "put", "add", "cas")), next(self._values) * 1000
                a, b = {"put": (new, 0), "cas": (known.get(key, 0), new)}.get(op, (1, 0))
                words = [key] if op == "get" else [session, number, op, key, a, b]
                request = ["get" if op == "get" else "submit", rng.choice((0.3, 8, 8)), *words]
                call = Call(session, number, op, key, a, b, begin=time.monotonic_ns())
                self.history.append(call)
                writer.write(json.dumps(request).encode() + b"\n")
                call.outcome, result = json.loads(await reader.readline())
                call.end = time.monotonic_ns()
                if call.outcome == "ok":
                    call.result = known[key] = result
                await asyncio.sleep(rng.random() * self._pause_s)

    async def work(self, kinds: Sequence[str], faults: int, calls: int) -> list[str]:
        """Return the final snapshot of each member."""
        group, rng, deck = self._group, self._rng, list[str]()
        await asyncio.gather(*map(group.start, group.members))
        await group.healthy_leader()
        async with asyncio.TaskGroup() as tasks:
            for place in range(_CLIENTS):
                tasks.create_task(self._client(place, Random(rng.random())))
            for done in range(1, faults + 1):
                # The calls are spread over the faults.
                await group.healthy_leader()
                due = max(calls * done // faults, len(self.history) + 50)
                await until(lambda due=due: len(self.history) >= due, 60, "further calls")
                deck = deck or rng.sample(kinds, len(kinds))
                kind, leader = deck.pop(), await group.healthy_leader()
                victim = leader if kind == "transfer" else rng.choice([leader, *group.members])
                self.faults[kind] += 1
                await FAULTS[kind](group, victim, rng)
            await group.healthy_leader()
            self._is_running = False
        replies = [await group.ask(name, "get", 20) for name in group.members]
        assert all(outcome == "ok" for outcome, _ in replies), replies
        return [snapshot for _, snapshot in replies]


def _compare(history: list[Call], snapshots: list[str]) -> list[str]:
    """Return the differences between outcomes and final states; add the final reads."""
    wrong, begin = [], max(max(call.begin, call.end) for call in history) + 1
    writes, keys = [call for call in history if call.op != "get"], {call.key for call in history}
    for snapshot in snapshots:
        state = Registers()
        state.restore(snapshot.encode())
        wrong += state.wrong
        for call in writes:
            if call.outcome != "unknown" and state.has(call.session, call.number) != (
                call.outcome == "ok"
            ):
                wrong.append(f"the state contradicts {call}")
        history += [
            Call("final", 0, "get", key, 0, 0, "ok", state.values.get(key, 0), begin, begin + 1)
            for key in keys
        ]
    return wrong


def run(
    folder: Path,
    seed: int,
    *,
    faults: int,
    calls: int,
    kinds: Sequence[str] = tuple(FAULTS),
    planted: str = "",
) -> Report:
    """Run at least so many calls through so many faults; `planted` names a wrong rule."""
    checker = go.build(Path(__file__).with_name("check"), "linearizable")

    async def work() -> list[str]:
        try:
            return await running.work(kinds, faults, calls)
        finally:
            await asyncio.gather(*map(group.end, list(group.processes)))

    with running_toxiproxy(folder) as api:
        group = Group(folder, api, planted)
        running = _Run(group, seed, pause_s=0.005 if planted else 0.03)
        snapshots = asyncio.run(work())
    outcomes = Counter(call.outcome for call in running.history)
    wrong = _compare(running.history, snapshots) + [f"{name} has failed" for name in group.crashes]
    logs = "".join(path.read_text() for path in folder.glob("?.log"))
    wrong += ["a log has a traceback"] * ("Traceback" in logs)
    (folder / "history.json").write_text(json.dumps([asdict(call) for call in running.history]))
    registers = json.loads(subprocess.check_output([checker, folder / "history.json"]))
    installed = logs.count("filled from leader")
    return Report(dict(outcomes), dict(running.faults), installed, registers, wrong[:20])
