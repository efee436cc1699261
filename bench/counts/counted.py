"""The counted process: runs each path as a warm-up and then for its count; writes result.json."""

import asyncio
import gc
import json
import logging
import os
import sys
import traceback
from collections.abc import Iterator, Mapping
from pathlib import Path

from ledgermq.compiled import IS_COMPILED

from . import compression, dashboard, features, paths, servers, waits
from .world import World, remove_threads


def _passes(world: World) -> Iterator[None]:
    for world.is_warm_up in True, False:
        yield


def _run(world: World, site: paths.Site, chosen: Mapping[str, paths.Path]) -> None:
    loop = world.loop("client")
    world.run(loop, site.start())
    if paths.WITH_BACKLOG & chosen.keys():
        for _ in _passes(world):
            world.run(loop, site.prepare_backlog())
        world.run(loop, asyncio.sleep(2))

    async def run(name: str) -> None:
        await chosen[name](site, name)
        await asyncio.sleep(0.1)

    for _ in _passes(world):
        for name in chosen:
            world.run(loop, run(name))
        world.shim.instrument()
    world.shim.stop_instrumenting()
    world.freeze()


def main(folder: str, unit: str, scale: str, *names: str) -> None:
    """Run the paths with these names."""
    if not IS_COMPILED:
        raise RuntimeError("The C extensions are missing or old. Run: python -m hatch_build")
    gc.disable()
    logging.getLogger("ledgermq").setLevel(logging.ERROR)
    world = World(Path(folder), traces=unit == "bytecodes")
    remove_threads(world)
    for start, known in (
        (
            servers.start_group,
            paths.OF_GROUP
            | features.OF_GROUP
            | compression.OF_GROUP
            | dashboard.OF_GROUP
            | waits.OF_GROUP,
        ),
        (servers.start_master, paths.OF_MASTER),
    ):
        if chosen := {name: path for name, path in known.items() if name in names}:
            _run(world, paths.Site(world, start(world), float(scale)), chosen)
    if paths.OF_LIBRARY in names:
        loop, leader = servers.start_library(world)
        for _ in _passes(world):
            world.run(loop, paths.entries(paths.Site(world, "", float(scale)), leader))
            world.shim.instrument()
    (world.folder / "result.json").write_text(json.dumps(world.results))


if __name__ == "__main__":
    # The servers are never stopped, so the interpreter must not finalize them.
    try:
        main(*sys.argv[1:])
    except Exception:  # noqa: BLE001
        traceback.print_exc()
        os._exit(1)
    os._exit(0)
