"""Runs a user's program on a group of its own while faults are injected."""

import logging
import os
import shlex
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from random import Random

from ledgermq.local.chaos.auditing.audit import read_audit
from ledgermq.local.chaos.auditing.calls import Call
from ledgermq.local.chaos.auditing.traffic import Traffic
from ledgermq.local.chaos.auditing.watch import Watch, watching
from ledgermq.local.chaos.catalogue.aim import Aim
from ledgermq.local.chaos.catalogue.faults import KINDS, of_cluster
from ledgermq.local.chaos.catalogue.faults_program import program_faults
from ledgermq.local.chaos.catalogue.faults_service import service_faults
from ledgermq.local.chaos.catalogue.nemesis import RECOVERY_S, Nemesis
from ledgermq.local.chaos.plan import FAULTS_ENDED, Plan
from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.temporary import temporary_cluster
from ledgermq.tooling.errors import CommandError
from ledgermq.tooling.report import findings
from ledgermq.tooling.report.record import (
    DUPLICATES,
    FOR_SERVICES,
    INTERRUPTED,
    MAIN_FAULTS,
    Audit,
    CommandRecord,
    ProgramRecord,
    RunRecord,
)
from ledgermq.tooling.waiting import wait_for

from .children import Child
from .probe import check_log, probing
from .service import Service
from .workers import Worker

_CALM_S = 1.0
# The probe causes most of a run's CPU time, and a service has several processes that need it.
_PROBE_PAUSE_S, _SERVICE_PROBE_PAUSE_S = 0.01, 0.04
_INTERRUPT_S = 5.0
_AUDIT_INTERRUPTED = "was interrupted"
# Ten times as many transaction checks in the same time, so that the check need not wait 30 s.
_SERVICE_CONF = "transactionCheckInterval=3000\ntransactionCheckMax=150"

_now = time.monotonic_ns


def run(plan: Plan, tell: Callable[[str], None]) -> RunRecord:
    """Start a group, run the program on it, inject faults until it ends, and audit its traffic.

    Ctrl-C ends the program and the run.

    Raises:
        TrialError: the group or the program did not start.
    """
    # Lost connections are frequent here.
    logging.getLogger("ledgermq").setLevel(logging.ERROR)
    with ExitStack() as stack:
        cluster = stack.enter_context(
            temporary_cluster(
                _SERVICE_CONF if plan.is_service else "",
                grpc=True,
                toxiproxy=plan.toxiproxy,
                client_links=bool(plan.toxiproxy),
                name_servers=2,
                prefix="ledgermq-chaos-",
            )
        )
        name_servers = cluster.settings.name_server
        traffic = stack.enter_context(Traffic(name_servers))
        record = RunRecord(plan.seed, tuple(cluster.names), _now())
        record.program = program = _program_record(plan)
        env = _environment(cluster, cluster.settings.folder / "program")
        if program.setup and not Service([], record).run(program.setup, env, plan.limit_s):
            program.ended_ns = record.ended_ns = _now()
            return record
        workers = [Worker(each, env) for each in program.workers]
        service = Service(workers, record)
        pause_s = _SERVICE_PROBE_PAUSE_S if plan.is_service else _PROBE_PAUSE_S
        with probing(cluster, record, pause_s) as calls, ExitStack() as running:
            for worker in workers:
                running.enter_context(worker)
            watch = running.enter_context(watching(name_servers, record.answers_ns))
            service.await_workers(traffic)
            aim = Aim(traffic, watch, workers)
            nemesis = _nemesis(plan, cluster, aim, record)
            with ThreadPoolExecutor(1) as thread:
                faults = thread.submit(_inject, plan, nemesis, watch, env, tell)
                try:
                    _run_program(plan, env, service, aim, program, faults)
                finally:
                    nemesis.halt.set()
            if not plan.is_service:
                running.close()  # a backlog that the program has left is not a stall
            problem = _await_recovery(record, faults)
            record.violations += _violations(plan, program, faults)
            if plan.is_service and not (problem or record.violations or program.own_exit_code):
                _finish_service(plan, env, service, watch, program, tell)
        record.ended_ns = _now()
        program.audit = (
            Audit(incomplete=[problem]) if problem else _audit(env, watch, record, calls)
        )
    _conclude(plan, record, program, workers)
    return record


def _inject(
    plan: Plan, nemesis: Nemesis, watch: Watch, env: Mapping[str, str], tell: Callable[[str], None]
) -> None:
    """Inject the faults. A user's program ends by itself, and `own_load` after the last one."""
    if plan.command:
        nemesis.run(plan.faults, _CALM_S, tell)
        return
    watch.await_traffic(nemesis.halt)
    nemesis.run_in_order(plan.kinds or (), tell)
    Path(env["LEDGERMQ_CHAOS_FOLDER"], FAULTS_ENDED).touch()


def _conclude(
    plan: Plan, record: RunRecord, program: ProgramRecord, workers: Sequence[Worker]
) -> None:
    """Add the warnings, and the violations of `--expect`."""
    program.warnings += findings.warnings(record, program.audit, plan.kinds)
    chosen = of_cluster() if plan.kinds is None else [k for k in plan.kinds if k in KINDS]
    program.warnings += findings.lacked(record, program.audit, chosen)
    program.warnings += [text for worker in workers for text in sorted(worker.warnings)]
    program.warnings += findings.unchecked(program.audit, plan.expected)
    record.violations += findings.unmet(record, program, plan.expected)


def _program_record(plan: Plan) -> ProgramRecord:
    return ProgramRecord(
        shlex.join(plan.program),
        _now(),
        workers=[CommandRecord(f"worker {n}", line) for n, line in enumerate(plan.workers, 1)],
        check=CommandRecord("check", plan.check) if plan.check else None,
        setup=CommandRecord("setup", plan.setup) if plan.setup else None,
    )


def _environment(cluster: Cluster, folder: Path) -> dict[str, str]:
    """Create the folder for the user's commands; return their environment."""
    folder.mkdir()
    return {
        # Python would keep its output until the end.
        "PYTHONUNBUFFERED": "1",
        **os.environ,
        "NAMESRV_ADDR": cluster.settings.name_server,
        "ROCKETMQ_ENDPOINT": cluster.settings.endpoint,
        "LEDGERMQ_CHAOS_FOLDER": str(folder),
        **_without_http_proxy(os.environ, "127.0.0.1", cluster.settings.client_host),
    }


def _without_http_proxy(env: Mapping[str, str], *direct: str) -> dict[str, str]:
    """Return the variable with which HTTP and gRPC libraries connect to hosts directly."""
    hosts = [name for name in (env.get("no_proxy") or env.get("NO_PROXY", "")).split(",") if name]
    return {} if hosts == ["*"] else {"no_proxy": ",".join(dict.fromkeys([*hosts, *direct]))}


def _nemesis(plan: Plan, cluster: Cluster, aim: Aim, record: RunRecord) -> Nemesis:
    names = plan.kinds if plan.kinds is not None else FOR_SERVICES if plan.is_service else ()
    added = service_faults(aim, plan.seed, names)
    own = program_faults(aim.traffic, aim.watch, plan.seed, plan.kinds, aim.workers) + added
    own.sort(key=lambda kind: (kind.name not in DUPLICATES, kind.name not in MAIN_FAULTS))
    await_traffic = aim.watch.await_traffic if added or plan.is_service else None
    return Nemesis(
        cluster,
        Random(plan.seed),
        record,
        plan.kinds,
        own,
        await_traffic,
        lacks=aim.lacks,
        kills_leader=plan.faults is None and plan.kinds in {None, of_cluster()},
        halt=aim.halt,
    )


def _run_program(
    plan: Plan,
    env: Mapping[str, str],
    service: Service,
    aim: Aim,
    program: ProgramRecord,
    faults: Future[None],
) -> None:
    """Run the program; end it at the time limit, after Ctrl-C, and when the run has failed."""
    own_group = plan.is_service or plan.time_limit_s is not None
    program.begun_ns = _now()
    with Child(plan.program, env, program.printed, own_group=own_group) as child:
        aim.program = child if plan.is_service else None

        def is_over() -> bool | None:
            is_broken = faults.done() and faults.exception() is not None
            return is_broken or child.exit_code() is not None or None

        try:
            program.was_stopped = not service.wait(is_over, plan.limit_s)
        except KeyboardInterrupt:
            program.exit_code = INTERRUPTED
            if not own_group:  # the terminal has sent it to the program too
                child.wait(_INTERRUPT_S)
        if child.exit_code() is None:
            child.terminate()
        program.exit_code = program.exit_code or child.exit_code()
        program.ended_ns = _now()


def _finish_service(
    plan: Plan,
    env: Mapping[str, str],
    service: Service,
    watch: Watch,
    program: ProgramRecord,
    tell: Callable[[str], None],
) -> None:
    """Wait until the backlog is consumed, and run the check."""
    if program.was_stopped:
        tell(f"The time limit of {plan.limit_s:g} s has ended the program.")
    tell("The faults have ended; waiting until the backlog is consumed ...")
    try:
        if service.await_backlog(env["NAMESRV_ADDR"], watch, plan.limit_s) and program.check:
            service.run(program.check, env, plan.limit_s)
    except KeyboardInterrupt:
        program.exit_code, program.was_stopped = INTERRUPTED, False


def _await_recovery(record: RunRecord, faults: Future[None]) -> str:
    """Wait for a leader that acknowledges, since a deposed one lacks messages; else say why not."""
    # The send in flight may have been stored before the end of the last fault.
    enough = len(record.answers_ns) + 2
    try:
        if not faults.exception():
            if wait_for(lambda: len(record.answers_ns) >= enough or None, RECOVERY_S):
                return ""
            text = f"the group: No sends after the last fault within {RECOVERY_S} s"
            record.violations.append(record.with_send_error(text))
    except KeyboardInterrupt:
        if record.program and record.program.is_service:  # its check has not run
            record.program.exit_code, record.program.was_stopped = INTERRUPTED, False
        return _AUDIT_INTERRUPTED
    return "was not possible, because the broker group did not recover"


def _audit(env: Mapping[str, str], watch: Watch, record: RunRecord, calls: list[Call]) -> Audit:
    try:
        unconfirmed = findings.unconfirmed(record, watch.frozen)
        audit = read_audit(env["NAMESRV_ADDR"], watch, unconfirmed=unconfirmed)
        check_log(env["NAMESRV_ADDR"], calls, record)
        return audit
    except KeyboardInterrupt:
        return Audit(incomplete=[_AUDIT_INTERRUPTED])


def _violations(plan: Plan, program: ProgramRecord, faults: Future[None]) -> list[str]:
    """Return what was wrong at the end; the program was ended if it was the group."""
    try:
        faults.result()
    except CommandError as e:
        return [f"the group: {e}"]
    if program.was_stopped and not (plan.check or any(w.has_failed for w in program.workers)):
        return [
            f"the program did not end within {plan.limit_s:g} s; raise --time-limit, or give the"
            " verdict with --check"
        ]
    if program.own_exit_code in {0, INTERRUPTED}:
        return []
    return [f"the program ended with exit code {program.exit_code}"]
