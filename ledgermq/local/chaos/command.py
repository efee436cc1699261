"""The command `ledgermq chaos`."""

import os
import secrets
import shlex
import shutil
import sys
from dataclasses import replace
from pathlib import Path

import click

from ledgermq.admin.duration import Duration
from ledgermq.local.chaos.shrink import MAX_RUNS, Kinds, fails_alike, shrink
from ledgermq.local.cluster.settings import link_host_problem
from ledgermq.local.errors import TrialError, WrongArgumentError
from ledgermq.local.toxiproxy.program import SERVER, find_toxiproxy
from ledgermq.tooling.command_line import program as typed
from ledgermq.tooling.report import verdict
from ledgermq.tooling.report.figures import many
from ledgermq.tooling.report.findings import CONSUMED, ONCE, TESTED, hits, summary
from ledgermq.tooling.report.folder import prepare_folder
from ledgermq.tooling.report.record import (
    FOR_PROGRAMS,
    FOR_SERVICES,
    INTERRUPTED,
    LOSE_RESPONSES,
    OF_WORKERS,
    ProgramRecord,
    RunRecord,
)
from ledgermq.tooling.report.situations import coverage

from .catalogue import faults_network
from .catalogue.faults import KINDS, of_cluster
from .plan import DRILL, SERVICE_TIME_LIMIT_S, Plan

# Imported because it adds its faults to the catalogue.
CATALOGUE = (faults_network,)
_OF_CLUSTER = of_cluster()
_POSSIBLE = [*FOR_PROGRAMS, *FOR_SERVICES, *_OF_CLUSTER]
_MAX_SEEDS = 100


def _seed(_context: click.Context, _parameter: click.Parameter, text: str | None) -> int:
    try:
        return secrets.randbits(16) if text is None else int(text, 0)
    except ValueError:
        raise click.BadParameter(f"{text!r} is not a number; write it as 1234 or 0x4d2") from None


@click.command(context_settings={"allow_interspersed_args": False})
@click.option(
    "--setup", metavar="COMMAND",
    help="A shell command that prepares each run, such as its topics or its database. It runs when"
    " the cluster is up, before the workers, and must exit with 0.",
)  # fmt: skip
@click.option(
    "--worker", "workers", multiple=True, metavar="COMMAND",
    help="A shell command that runs until it is stopped; may be repeated. It starts before the"
    " program. Faults end its process group by SIGKILL or SIGTERM, and start it again.",
)  # fmt: skip
@click.option(
    "--check", metavar="COMMAND",
    help="A shell command that gives the verdict by its exit code. It runs when the program and the"
    " faults have ended, and the backlog is consumed.",
)  # fmt: skip
@click.option(
    "--time-limit", type=Duration(1),
    help="End the program after this time, which fails a run without --check. The set-up, the"
    f" backlog and the check each get the same time. By default {SERVICE_TIME_LIMIT_S}s with"
    " --worker or --check, else no limit.",
)  # fmt: skip
@click.option(
    "--shrink", "shrinks", is_flag=True,
    help=f"After a failure, repeat the run up to {MAX_RUNS} times with fewer kinds of faults, and"
    " name the smallest set that still fails.",
)  # fmt: skip
@click.option(
    "--only", "kinds", multiple=True, type=click.Choice(_POSSIBLE), metavar="FAULT",
    help="Inject only this kind of fault, such as 'deliver again' or 'kill the leader'; may be"
    " repeated. An unknown name lists all.",
)  # fmt: skip
@click.option(
    "--no-program-faults", is_flag=True,
    help="Leave out the faults for programs and for services, such as 'deliver again'.",
)  # fmt: skip
@click.option(
    "--expect", "expected", multiple=True, type=click.Choice([CONSUMED, ONCE, TESTED]),
    help="Exit with 1 unless the audit confirms this; may be repeated. consumed: no consumer group"
    " leaves messages or dead letters. once: the program never sends the same keys, tag and body"
    " again as a new message, except after a failed send. tested: a service lacks none of the"
    " situations that expose its bugs. A run without messages fails all three.",
)  # fmt: skip
@click.option(
    "--faults", type=click.IntRange(1), metavar="NUMBER",
    help="Number of faults; by default they go on until the program ends.",
)  # fmt: skip
@click.option(
    "--seed", callback=_seed, metavar="NUMBER",
    help="Repeat the faults of an earlier run, though not the timing of its processes; by default"
    " a random seed.",
)  # fmt: skip
@click.option(
    "--seeds", type=click.IntRange(1, _MAX_SEEDS), default=1, metavar="NUMBER",
    help="Run this many seeds, from --seed on, each on a fresh cluster. The exit code is the first"
    " that is not 0.",
)  # fmt: skip
@click.option(
    "--out", type=click.Path(file_okay=False, path_type=Path), default="chaos-report",
    show_default=True, help="Folder for report.html and report.json.",
)  # fmt: skip
@click.option(
    "--toxiproxy", type=click.Path(exists=True, dir_okay=False, path_type=Path), metavar="FILE",
    help=f"The program {SERVER}, for network faults; by default the one on the PATH, or"
    " the one that fast-try.sh has built.",
)  # fmt: skip
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
def chaos(
    *,
    setup: str | None,
    workers: tuple[str, ...],
    check: str | None,
    time_limit: float | None,
    shrinks: bool,
    kinds: tuple[str, ...],
    no_program_faults: bool,
    expected: tuple[str, ...],
    faults: int | None,
    seed: int,
    seeds: int,
    out: Path,
    toxiproxy: Path | None,
    command: tuple[str, ...],
) -> None:
    """Run a program on a fresh cluster, inject faults, and audit its traffic.

    Without a program, chaos runs its own load through a partition, slow links and a killed leader,
    or through each fault of --only. That takes about a minute.

    The program finds the name servers in NAMESRV_ADDR, and the endpoint for gRPC clients in
    ROCKETMQ_ENDPOINT. The exit code is the program's, else that of the check. It is 1 instead of 0
    if an --expect fails, if the brokers do not recover from a fault within 60 s, or if no fault hit
    the traffic of a run with --worker or --check.
    """
    if not command:
        options = setup, workers, check, shrinks, no_program_faults, faults
        kinds = _drill_kinds(kinds, needs_program=any(options))
    elif not shutil.which(command[0]):
        raise WrongArgumentError(f"There is no program '{command[0]}' to run.")
    if no_program_faults and kinds:
        raise WrongArgumentError("--only names all faults of the run: omit --no-program-faults.")
    if toxiproxy and not os.access(toxiproxy, os.X_OK):
        raise WrongArgumentError(f"--toxiproxy {toxiproxy} is not executable. Run chmod +x on it.")
    if any(line is not None and not line.strip() for line in (setup, *workers, check)):
        raise WrongArgumentError(
            "--setup, --worker or --check is empty. Give a command line, in quotes."
        )
    if TESTED in expected and not (workers or check):
        raise WrongArgumentError(f"--expect {TESTED} is for a service. Give --worker or --check.")
    if not workers and (needing := [kind for kind in kinds if kind in OF_WORKERS]):
        raise WrongArgumentError(f"--only '{needing[0]}' has no victim. Name one with --worker.")
    server = _toxiproxy_for(kinds, toxiproxy)
    prepare_folder(out)
    chosen = _OF_CLUSTER if no_program_faults else kinds or None
    plan = Plan(command, seed, faults, chosen, server, expected, workers, check, time_limit, setup)
    if seeds > 1:
        sys.exit(_run_seeds(plan, seeds, toxiproxy, out, shrinks=shrinks))
    sys.exit(verdict.exit_code(*_run_and_report(plan, toxiproxy, out, shrinks=shrinks)))


def _drill_kinds(kinds: tuple[str, ...], *, needs_program: bool) -> tuple[str, ...]:
    """Return the faults of a run without a user's program."""
    if needs_program or not set(kinds) <= set(_OF_CLUSTER):
        raise WrongArgumentError(
            "These options need your program: add it after --. Without one, chaos runs its own"
            " load, and --only chooses among the faults of the cluster."
        )
    return kinds or DRILL


def _run_seeds(plan: Plan, seeds: int, toxiproxy: Path | None, out: Path, *, shrinks: bool) -> int:
    """Run consecutive seeds, and shrink only the first failure; return the exit code."""
    from ledgermq.tooling.report.report import seed_folder, write_report  # noqa: PLC0415 (slow to import)

    runs: list[tuple[RunRecord, ProgramRecord]] = []
    for seed in range(plan.seed, plan.seed + seeds):
        folder = out / seed_folder(seed)
        record, program = _run_and_report(
            replace(plan, seed=seed), toxiproxy, folder, shrinks=shrinks
        )
        runs.append((record, program))
        page = write_report(out, [record for record, _ in runs])
        shrinks &= not record.violations
        if program.own_exit_code == INTERRUPTED:
            break
    for record, program in runs:
        _tell(f"Seed {record.seed:#x}: {verdict.verdict_text(record, program)}")
    code = next(filter(None, (verdict.exit_code(*run) for run in runs)), 0)
    _tell(f"Exit code {code}, {many(len(runs), 'seed')}: {page}")
    return code


def _run_and_report(
    plan: Plan, toxiproxy: Path | None, out: Path, *, shrinks: bool
) -> tuple[RunRecord, ProgramRecord]:
    from ledgermq.tooling.report.report import write_report  # noqa: PLC0415 (slow to import)

    _tell(f"Starting two name servers, three brokers and mqproxy; seed {plan.seed:#x} ...")
    record, program = _run(plan, toxiproxy)
    _tell_result(record, program)
    page = write_report(out, [record])
    if shrinks and record.violations and program.own_exit_code != INTERRUPTED:
        program.shrunk = _shrink(plan, toxiproxy, record, program, out / "shrunk")
        _tell(program.shrunk)
        write_report(out, [record])
    code = verdict.exit_code(record, program)
    _tell(f"Exit code {code}, {many(len(record.faults), 'fault')}: {page}")
    return record, program


def _run(plan: Plan, toxiproxy: Path | None) -> tuple[RunRecord, ProgramRecord]:
    from .running.program import run  # noqa: PLC0415 (slow to import)

    record = run(plan, _tell)
    record.again = _command_line(plan, toxiproxy)
    assert record.program
    return record, record.program


def _command_line(plan: Plan, toxiproxy: Path | None) -> str:
    """Return the command that repeats the faults of a plan; `toxiproxy` as the user named it."""
    is_cluster_only = bool(plan.command) and plan.kinds == _OF_CLUSTER
    values = {
        "--seed": [f"{plan.seed:#x}"],
        "--only": () if is_cluster_only else plan.kinds or (),
        "--expect": plan.expected,
        "--faults": [plan.faults],
        "--toxiproxy": [toxiproxy],
        "--setup": [plan.setup],
        "--worker": plan.workers,
        "--check": [plan.check],
        "--time-limit": [plan.time_limit_s and str(plan.time_limit_s).removesuffix(".0")],
    }
    options = [word for name, each in values.items() for v in each if v for word in (name, str(v))]
    options += ["--no-program-faults"] if is_cluster_only else []
    options += ["--", *plan.command] if plan.command else []
    return f"{typed('ledgermq')} {shlex.join(['chaos', *options])}"


def _tell_result(record: RunRecord, program: ProgramRecord) -> None:
    for line in summary(record, program.audit):
        _tell(line)
    for each in coverage(record):
        _tell(each.text)
    for warning in program.warnings:
        _tell(f"WARNING: {warning}")
    for violation in record.violations:
        _tell(f"FAILED: {violation}")
    if failure := verdict.failure(record, program):
        _tell(verdict.faults_text(record, failure))
        if failure.bugs:
            _tell(verdict.bugs_text(failure))
    if verdict.verdict(record, program) == verdict.NOT_TESTED:
        _tell(f"NOT TESTED: {verdict.NO_HIT}")
    else:
        _tell(f"Verdict: {verdict.verdict_text(record, program)}")


def _shrink(
    plan: Plan, toxiproxy: Path | None, failed: RunRecord, program: ProgramRecord, out: Path
) -> str:
    """Repeat a failed run with fewer kinds of faults; return the result in a sentence."""
    from ledgermq.tooling.report.report import write_report  # noqa: PLC0415 (slow to import)

    failure = verdict.failure(failed, program)
    assert failure
    suspects = [*failure.faults, *hits(failed, program.audit), *failed.faults]
    smallest = failed

    def fails(kinds: Kinds) -> bool:
        nonlocal smallest
        _tell(f"Repeating the run with {', '.join(kinds) or 'no faults'} ...")
        count = sum(fault.kind in kinds for fault in failed.faults)
        record, repeated = _run(replace(plan, kinds=kinds, faults=count), toxiproxy)
        if repeated.own_exit_code == INTERRUPTED:
            raise KeyboardInterrupt
        if is_alike := fails_alike(failed, record):
            smallest = record
            write_report(out, [record])
        _tell("That run fails too." if is_alike else "That run does not have the failure.")
        return is_alike

    kinds, is_minimal = shrink(list(dict.fromkeys(fault.kind for fault in suspects)), fails)
    if not kinds:
        return "The run also fails without any fault."
    limit = "" if is_minimal else f" after {MAX_RUNS} runs"
    names = ", ".join(kinds)
    return f"Smallest set of faults that still fails{limit}: {names}. Again: {smallest.again}"


def _toxiproxy_for(kinds: tuple[str, ...], named: Path | None) -> Path | None:
    """Return the server's program; None if it is missing, and no named fault needs it."""
    on_links = [name for name in kinds if name in KINDS and KINDS[name].on_links]
    try:
        if problem := link_host_problem():
            raise TrialError(problem)
        return find_toxiproxy(named, _tell, may_build=bool(on_links) or not kinds)
    except TrialError as e:
        if on_links:
            raise WrongArgumentError(f"'{on_links[0]}' is not possible here. {e}") from e
        if not kinds:
            _tell(f"This run has no network faults. {e}")
        elif LOSE_RESPONSES in kinds:
            _tell(f"Without toxiproxy, '{LOSE_RESPONSES}' pauses the followers. {e}")
        return None


def _tell(text: str) -> None:
    """Print to stderr, because stdout has what the program prints."""
    click.echo(f"chaos: {text}", err=True)
