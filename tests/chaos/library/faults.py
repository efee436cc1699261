"""The faults of a run. Each one takes the group, its leader and a generator, and repairs itself."""

import asyncio
import signal
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from random import Random

from ledgermq.local.faults.network import Toxics, delayed, silent
from ledgermq.local.toxiproxy.api import Link
from tests.support import until

from .group import NAMES, Group

# Takes the group, the victim, and a generator.
Fault = Callable[[Group, str, Random], Awaitable[object]]


async def _last(rng: Random) -> None:
    """Let a fault last from under an election timeout to several."""
    await asyncio.sleep(rng.uniform(0.1, 1.8))


async def _end(group: Group, name: str, rng: Random, how: signal.Signals, wipes: bool) -> None:
    await group.end(name, how)
    if wipes:
        group.wipe(name)
    await asyncio.sleep(rng.uniform(0, 0.8))
    await group.start(name)


async def _kill_all(group: Group, _name: str, _rng: Random) -> None:
    await asyncio.gather(*map(group.end, group.members))
    await asyncio.gather(*map(group.start, group.members))


async def _pause(group: Group, name: str, rng: Random) -> None:
    group.processes[name].send_signal(signal.SIGSTOP)
    await _last(rng)
    group.processes[name].send_signal(signal.SIGCONT)


async def _harm(
    group: Group,
    pairs: Iterable[tuple[str, str]],
    rng: Random,
    add: Callable[[list[Link]], Toxics] = silent,
) -> None:
    toxics = await asyncio.to_thread(add, [group.links[pair] for pair in pairs])
    await _last(rng)
    await asyncio.to_thread(toxics.end)


def _to(group: Group, name: str) -> list[tuple[str, str]]:
    return [(other, name) for other in group.members if other != name]


def _around(group: Group, name: str) -> list[tuple[str, str]]:
    return [pair for a, b in _to(group, name) for pair in ((a, b), (b, a))]


async def _replace(group: Group, name: str, _rng: Random) -> None:
    (new,) = {*NAMES} - {*group.members}
    await group.start(new)

    async def is_done() -> bool:
        for asked in group.members:
            outcome, _ = await group.ask(asked, "replace", 10, new, group.address(new), name)
            if outcome == "ok":
                return True
        return False

    await until(is_done, 60, f"the replacement of {name} by {new}")
    group.members = sorted({*group.members, new} - {name})
    await group.end(name)
    group.wipe(name)


FAULTS: dict[str, Fault] = {
    "kill": partial(_end, how=signal.SIGKILL, wipes=False),
    "stop": partial(_end, how=signal.SIGTERM, wipes=False),
    "wipe": partial(_end, how=signal.SIGKILL, wipes=True),
    "kill all": _kill_all,
    "pause": _pause,
    "isolate": lambda group, name, rng: _harm(group, _around(group, name), rng),
    "deafen": lambda group, name, rng: _harm(group, _to(group, name), rng),
    "cut one link": lambda group, name, rng: _harm(group, _around(group, name)[:2], rng),
    "delay": lambda group, name, rng: _harm(
        group, _around(group, name), rng, partial(delayed, ms=150, jitter=100)
    ),
    "transfer": lambda group, name, _rng: group.ask(name, "transfer", 10),
    "replace": _replace,
}
