"""One run: clients use a group during faults; after the repair the checker examines the history."""

import asyncio
import logging
import pickle
import sys
import time
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from random import Random

from ledgermq.base.tasks import shielded
from ledgermq.local.chaos.catalogue import faults_network
from ledgermq.local.chaos.catalogue.nemesis import Nemesis
from ledgermq.local.chaos.running.terms import noting_terms
from ledgermq.tooling.errors import CommandError
from ledgermq.tooling.report.record import RunRecord
from tests.support import until

from . import checker, faults_machine, grpc_load, senders
from .caller import Caller
from .deferred import DECIDED, LATER
from .field import Field, direct, running_field
from .grpc_field import Setup
from .grpc_load import GrpcLoad
from .grpc_nemesis import GrpcNemesis, grpc_clients, users
from .history import History, Outcome, Queue
from .progress import ProgressNemesis
from .relayed import RelayedClients
from .replicas import read_all, topics_of
from .workload import QUEUES, READERS, TOPIC, Workload

# Consumer offsets are appended to the log every 200 ms, and an isolated leader steps down within
# its shortest election timeout, 1000 ms. 300 ms are for a busy machine.
LOST_PROGRESS_MS = 200 + 1000 + 300
# A leader whose clock is wrong by up to a minute delivers a delayed message that much later.
DELIVERY_S = 120
ENOUGH_S = 120
TOPICS = (TOPIC, LATER, DECIDED)
# Imported because they add their faults to the catalogue.
CATALOGUE = (faults_network, faults_machine)


@dataclass(frozen=True, slots=True)
class Plan:
    """Settings of a run.

    Attributes:
        seed: random seed of the faults and their times.
        faults: number of faults.
        brokers: number of brokers.
        acknowledged: clients continue until this many messages are acknowledged, but at most
            ENOUGH_S after the last fault.
        calm_s: time before the first fault.
        kinds: names of the faults; None: all that are possible.
        history_to: file for the pickled history if there are violations.
        pause_s: time between two sends of a producer.
        grpc: the gRPC clients, if the run has any.
    """

    seed: int
    faults: int
    brokers: int = 3
    acknowledged: int = 0
    calm_s: float = 6
    kinds: tuple[str, ...] | None = None
    history_to: Path | None = None
    pause_s: float = 0.01
    grpc: Setup | None = None


def run(
    plan: Plan,
    folder: Path,
    tell: Callable[[str], None] = print,
    history: History | None = None,
) -> RunRecord:
    """Execute a plan in an empty folder; the record contains the violations.

    `history` gets all operations.
    """
    rng = Random(plan.seed)
    # Hide the warnings of our consumer about lost connections, which are frequent here.
    logging.getLogger("ledgermq").setLevel(logging.ERROR)
    folder.mkdir(parents=True, exist_ok=True)
    with users(plan.grpc) as conf, running_field(folder, plan.brokers, conf) as field:
        again = f"make chaos SEED={plan.seed:#x}"
        if plan.grpc:
            again = f"python -m tests.chaos run --grpc --seed {plan.seed:#x} --faults {plan.faults}"
        record = RunRecord(plan.seed, tuple(field.names), time.monotonic_ns(), again=again)
        history = history or History()
        field.start_relay()
        try:
            with ExitStack() as stack:
                stack.enter_context(noting_terms(field.settings, record))
                load = None
                if plan.grpc:
                    load = stack.enter_context(grpc_clients(field, plan.grpc, history.grpc))
                asyncio.run(_run_clients_and_faults(plan, field, history, record, rng, tell, load))
        except (AssertionError, CommandError) as e:
            # Without a recovery the replicas cannot be read, so the checker cannot run.
            record.violations.append(f"recovery: {e}")
            record.ended_ns = time.monotonic_ns()
            tell(field.last_lines(field.nodes))
        else:
            found = checker.check(history, lost_progress_ms=LOST_PROGRESS_MS)
            record.violations += [f"{v.rule}: {v.text}" for v in found]
        if record.violations and plan.history_to is not None:
            plan.history_to.parent.mkdir(parents=True, exist_ok=True)
            plan.history_to.write_bytes(pickle.dumps(history))
    return record


async def _run_clients_and_faults(
    plan: Plan,
    field: Field,
    history: History,
    record: RunRecord,
    rng: Random,
    tell: Callable[[str], None],
    load: GrpcLoad | None,
) -> None:
    clients = field.settings.name_server
    workload = Workload(
        history, record, field.addresses, clients, Random(rng.random()), plan.pause_s
    )
    arguments = field, rng, record, plan.kinds
    nemesis = GrpcNemesis(*arguments, load) if load else ProgressNemesis(*arguments)
    nemesis.add_relay_faults(plan.kinds)
    relayed = RelayedClients(field, history.awaited)
    async with asyncio.timeout(20):
        for topic in (*TOPICS, senders.TOPIC):
            await until(lambda topic=topic: workload.make_topic(topic, QUEUES), 20, topic)
    async with _running(
        workload.read("reader 1"),
        workload.read("reader 2"),
        workload.deferred.answer_checks(),
        relayed.pull(),
        relayed.pop(),
    ):
        async with (
            _running(workload.come_and_go()),
            _running(senders.send_keys(history.awaited, clients)),
            _running(relayed.send()),
            _running(senders.send_tasks(history.awaited, clients)),
            _running(*(j() for j in workload.jobs().values())),
        ):
            await until(lambda: len(record.answers_ns) > 100, 30, "the first sends")
            await until(lambda: senders.have_begun(history.awaited), 30, "the first calls")
            await _in_thread(nemesis, plan, tell)
            await _enough(record, plan.acknowledged)
            record.ended_ns = time.monotonic_ns()
        await workload.close()
        history.clock_steps = [
            (f.begun_ns, f.healed_ns) for f in record.faults if f.kind == faults_machine.CLOCK_STEP
        ]
        if load:
            for step in (load.wait_for_sends, load.pause, load.drain):
                await asyncio.to_thread(step)
            history.awaited.calls += load.calls
        await _all_delivered(history)
        await relayed.await_deliveries(DELIVERY_S)
    topics = senders.TOPIC, senders.TASKS, *([grpc_load.TOPIC] if load else [])
    history.awaited.records = await asyncio.to_thread(senders.read_records, clients, topics)
    caller = Caller(clients)
    try:
        queues = [Queue(topic, i) for topic in TOPICS for i in range(QUEUES)]
        brokers = {n.name: direct(n) for n in field.brokers}
        history.replicas = await read_all(caller, brokers, queues)
        for name, address in brokers.items():
            history.topics[name] = await topics_of(caller, address)
    finally:
        await caller.close()


async def _in_thread(nemesis: Nemesis, plan: Plan, tell: Callable[[str], None]) -> None:
    """Run the nemesis in a thread; if this task is cancelled, wait for the repair."""
    work = asyncio.create_task(asyncio.to_thread(nemesis.run, plan.faults, plan.calm_s, tell))
    try:
        await shielded(work)
    except asyncio.CancelledError:
        nemesis.halt.set()
        await asyncio.wait([work])
        raise


@asynccontextmanager
async def _running(*jobs: asyncio._CoroutineLike[None]) -> AsyncIterator[None]:
    """Run jobs while the block runs; an error in a job ends the block.

    Raises:
        AssertionError: the block or a job failed.
    """
    try:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(job) for job in jobs]
            yield
            for task in tasks:
                task.cancel()
    except ExceptionGroup as e:
        raise AssertionError("; ".join(str(x) or repr(x) for x in e.exceptions)) from e


async def _enough(record: RunRecord, count: int) -> None:
    """Wait for `count` acknowledgements; if there are too few, `suite.breaches` reports it."""
    with suppress(AssertionError):
        await until(lambda: len(record.answers_ns) >= count, ENOUGH_S, f"{count} messages")


async def _all_delivered(history: History) -> None:
    """Wait until consumers have all messages; the checker reports missing ones."""
    sent = {(s.queue, s.offset) for s in history.sends if s.outcome is Outcome.OK}
    delayed = {d.value for d in history.delayed if d.outcome is Outcome.OK}
    transactions = [t for t in history.transactions if t.outcome is Outcome.OK]

    def delivered() -> bool:
        queues = history.delivered[READERS]
        if not all(offset in queues[queue] for queue, offset in sent):
            return False
        seen = {r.value for r in history.records_seen if r.queue.topic != TOPIC}
        # One with both decisions and no confirmation may have been rolled back.
        return delayed <= seen and all(False in t.possible or t.value in seen for t in transactions)

    try:
        await until(delivered, DELIVERY_S, "all messages delivered")
    except AssertionError as e:
        print(e, file=sys.stderr)
