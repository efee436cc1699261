"""Once faults and failing handlers end, a disk that kept messages have filled delivers them all."""

import asyncio
from contextlib import closing
from dataclasses import replace
from random import Random

import pytest

from tests.sim.world import S

from .calm import QUIET
from .consumer import Consumer
from .group import Group
from .run import Run
from .subscriptions import BACKLOG

SETTINGS = replace(QUIET, clients=True, clean_forcibly=True, fault_ms=600)


@pytest.mark.thorough
@pytest.mark.traceback("this node stops: ")  # the rules check that a fault has caused it
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("size", [50, 700, 3000])
@pytest.mark.parametrize("kind", ["unread", "delayed"])
def test_every_kept_message_is_delivered(kind: str, size: int, seed: int) -> None:
    with closing(Group(seed, SETTINGS)) as group:
        group.keep_files()  # only the disk causes removals
        run, world = Run(group), group.world
        traffic, consumer = run.traffic, Consumer(group, group.deliveries, Random(seed), BACKLOG)
        producer = traffic._producer
        run.form()

        async def fill() -> None:
            await traffic._create(BACKLOG)
            while traffic._has_room():
                sent = producer._message(BACKLOG, size)
                delay = {"TIMER_DELAY_MS": 15_000} if kind == "delayed" else {}
                sent.owed = await producer._send([sent], delay) is not None
                await asyncio.sleep(0.002)

        assert world.run_until(traffic._spawn(fill()).done, 20 * S)
        assert len(group.deliveries.missing()) > 200
        traffic._spawn(consumer.run())
        run.nemesis.start()
        world.run(15 * S)
        run.nemesis.stop()
        run.recover()
        consumer.is_draining = True
        traffic._drain()
        group.deliveries.check_end()
        assert world.run_until(traffic._has_room, 30 * S)
