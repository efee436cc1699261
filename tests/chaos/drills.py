"""Measures the outage that our own client sees when the leader is killed or stopped."""

import asyncio
import gc
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from random import Random

from ledgermq.local.chaos.catalogue.faults import KINDS
from ledgermq.local.chaos.catalogue.nemesis import Nemesis
from ledgermq.tooling.report.figures import outage_ms, percentile
from ledgermq.tooling.report.record import RunRecord
from tests.support import until

from .field import Field, direct, running_field
from .load import Acked
from .reading import missing
from .traffic import Sends, sending

TOPIC = "Drill"
KILL, STOP = "kill the leader", "SIGTERM of the leader"
AGAIN = "make chaos-long"


def drill(kind: str, times: int, folder: Path, tell: Callable[[str], None]) -> RunRecord:
    """End the leader `times` times in one cluster, and start it again each time."""
    with running_field(folder) as field:
        record = RunRecord(0, tuple(field.names), time.monotonic_ns(), again=AGAIN)
        sends = asyncio.run(_sends_meanwhile(field, record, kind, times, tell))
        record.ended_ns = record.answers_ns[-1]
        lost = {n.name: missing(direct(n), TOPIC, _acked(sends)) for n in field.brokers}
    record.violations += [f"{name} lacks {found[:3]}" for name, found in lost.items() if found]
    if kind == STOP:
        record.violations += [f"a send failed: {error}" for error in sends.failed]
    return record


async def _sends_meanwhile(
    field: Field, record: RunRecord, kind: str, times: int, tell: Callable[[str], None]
) -> Sends:
    nemesis = Nemesis(field, Random(0), record)
    brief = replace(KINDS[kind], least_s=0.2, most_s=0.5)
    async with sending(field.settings.name_server, TOPIC) as sends:
        record.answers_ns = sends.answered_ns
        for number in range(1, times + 1):
            await _flowing(sends)
            await asyncio.to_thread(nemesis.bring, [brief])
            # Otherwise each full garbage collection would scan all results, and the client would
            # not send meanwhile.
            gc.freeze()
            if number % 10 == 0:
                latest = [outage_ms(record, fault) for fault in record.faults[-10:]]
                tell(f"{number}/{times} {kind}: median of ten {percentile(latest, 50):.0f} ms")
    return sends


async def _flowing(sends: Sends) -> None:
    """Wait until sends continue: pauses of this process must not count as outages."""
    enough = len(sends.acked) + 100
    await until(lambda: len(sends.acked) > enough, 30, "sends")


def _acked(sends: Sends) -> list[Acked]:
    return [Acked(0, r.queue.queue_id, r.queue_offset, r.msg_id) for r in sends.acked]
