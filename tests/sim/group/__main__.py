"""Runs seeds: `python -m tests.sim.group --seeds 1000 --jobs 2`."""

import argparse
import math
import multiprocessing
import secrets
import signal
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from .found import FOUND
from .report import Report
from .run import Outcome, run_and_leave, run_seed

# Stop after this many failed seeds.
_ENOUGH = 10
# Seeds per process: each run leaks memory, which slows down the next ones.
_LIFE = 20
# More seeds than a minute of CPU time can run.
_SEEDS_A_MINUTE = 1000


def main(argv: list[str] | None = None) -> int:
    """Run seeds and print the report; return 0 if no rule broke and the runs had enough events."""
    args = _arguments(argv)
    if args.seed is not None:
        return _one(args.seed)
    seeds = list(range(args.first, args.first + args.seeds))
    if args.found:
        seeds += [found.seed for found in FOUND if found.seed not in seeds]
    report = Report()
    whole = _run(seeds, args.jobs, args.enough, report)
    if args.fresh_minutes and whole and not report.violations:
        first = secrets.randbits(48)
        print(f"fresh seeds: from {first:#x} on", flush=True)
        fresh = range(first, first + math.ceil(args.fresh_minutes * _SEEDS_A_MINUTE))
        whole = _run(fresh, args.jobs, args.enough, report, report.cpu_s + args.fresh_minutes * 60)
    print()
    print("\n".join(report.lines()))
    breaches = report.breaches()
    if not whole:
        breaches.append(f"interrupted after {report.seeds} seeds; the report is of these")
    for breach in breaches:
        print(f"FAILED: {breach}")
    if args.json:
        args.json.write_text(report.as_json())
    return 1 if breaches else 0


def _run(
    seeds: Sequence[int], jobs: int, enough: int, report: Report, until_cpu_s: float = math.inf
) -> bool:
    """Add runs to the report until it has that CPU time; return False if a signal ended them."""
    # Background jobs of a shell ignore SIGINT, so restore it; treat SIGTERM the same.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    began_s = time.monotonic() - report.real_s
    try:
        for outcome in _outcomes(seeds, jobs):
            report.add(outcome)
            report.real_s = time.monotonic() - began_s
            if outcome.violation:
                print(f"\n{outcome.text}\n", flush=True)
            if len(report.violations) >= enough or report.cpu_s >= until_cpu_s:
                break
            _progress(report)
    except KeyboardInterrupt:
        return False
    return True


def _arguments(argv: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.group", description=__doc__)
    parser.add_argument("--seeds", type=int, default=100, help="number of seeds, from --first on")
    parser.add_argument("--first", type=_number, default=0, help="first seed")
    parser.add_argument("--found", action="store_true", help="also every seed that ever failed")
    parser.add_argument(
        "--fresh-minutes", type=float, default=0, help="then random seeds, for this much CPU time"
    )
    parser.add_argument(
        "--seed", type=_number, help="run only this seed and print its latest events if it fails"
    )
    parser.add_argument("--jobs", type=int, default=1, help="number of parallel processes")
    parser.add_argument("--json", type=Path, help="also write the report to this file")
    parser.add_argument(
        "--enough", type=int, default=_ENOUGH, help="stop after this many failed seeds"
    )
    return parser.parse_args(argv)


def _number(text: str) -> int:
    return int(text, 0)


def _one(seed: int) -> int:
    outcome = run_seed(seed)
    report = Report()
    report.add(outcome)
    if outcome.violation:
        print(outcome.text)
    else:
        print("\n".join(report.lines()))
        print(f"fingerprint {outcome.fingerprint & 0xFFFFFFFFFFFFFFFF:016x}")
    return 1 if outcome.violation else 0


def _outcomes(seeds: Sequence[int], jobs: int) -> Iterator[Outcome]:
    if jobs <= 1:
        yield from map(run_seed, seeds)
        return
    # The fork server has only imported the modules, so new processes start without leaks.
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([run_and_leave.__module__])
    # All processes get Ctrl-C, but this one ends the others before it prints the report.
    ignore = (signal.SIGINT, signal.SIG_IGN)
    with context.Pool(jobs, signal.signal, ignore, maxtasksperchild=_LIFE) as pool:
        yield from pool.imap_unordered(run_and_leave, seeds)


def _progress(report: Report) -> None:
    if report.seeds % 20:
        return
    line = (
        f"{report.seeds} seeds, {report.events:,} events, {report.ratio:.0f} x real time,"
        f" {len(report.violations)} violations, {report.real_s:.0f} s"
    )
    end = "\r" if sys.stdout.isatty() else "\n"
    if sys.stdout.isatty() or report.seeds % 100 == 0:
        print(line, end=end, flush=True)


if __name__ == "__main__":
    sys.exit(main())
