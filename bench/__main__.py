"""Measures ledgermq beside Java RocketMQ and NATS JetStream.

    python -m bench list
    python -m bench run --rows lean-128 --rows 'fleet-few-*' --out build/bench
    python -m bench run --rows secured --starts 1
    python -m bench run --rows 'nats-*' --baseline ../older-checkout
    python -m bench costs --rows nats-1k-64x1-cpu --only ours
    python -m bench costs --rows fleet-few-grpc-cpu --baseline ../older-checkout
    python -m bench table build/bench/result.json

Exit status of run: 0: all bars hold; 1: one was missed; 3: none was missed, but a row could not be
measured. Ctrl-C ends a run; the result file has the measurements so far.
"""

import itertools
import json
import sys
import tempfile
from collections.abc import Callable
from dataclasses import asdict, replace
from datetime import UTC, datetime
from pathlib import Path

import click

from . import bars, plots, report, rows, runner, tail
from .commands import Commands
from .peers import PeerError
from .programs import ROOT, LoadError, last_cpu
from .progress import Progress
from .progress import shown as time_shown
from .shapes import Group
from .sides import SIDES, baseline_sides, our_sides

QUICK_PAIRS, QUICK_SECONDS = 2, 2.0
_baseline_option = click.option(
    "--baseline", type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    help="Another compiled checkout of ledgermq, whose servers take turns with those of this one.",
)  # fmt: skip


@click.group(help=__doc__, context_settings={"help_option_names": ["-h", "--help"]})
def main() -> None:
    """The command line."""


@main.command("run")
@click.option(
    "--rows", "patterns", multiple=True, metavar="NAME",
    help="A row or a group, or a shell pattern of them; may be repeated. All of them by default.",
)  # fmt: skip
@click.option("--pairs", type=click.IntRange(1), help="Rounds of each group.  [default: 5]")
@click.option("--seconds", type=float, help="Measured seconds of each load.  [default: 5]")
@click.option(
    "--starts", type=click.IntRange(1),
    help="Start each side this often, for all its groups and rounds; 1 warms up each JVM once.",
)  # fmt: skip
@click.option(
    "--max-warm-up", type=click.FloatRange(0.1), metavar="SECONDS",
    help="Shorten the warm-up of JVMs; the value jit_cpu shows whether they still compile.",
)  # fmt: skip
@_baseline_option
@click.option(
    "--out", type=click.Path(file_okay=False, path_type=Path),
    help="Folder of the results.  [default: build/bench/DATE]",
)  # fmt: skip
@click.option(
    "--quick", is_flag=True, help="2 pairs of 2 s, short warm-ups, to check that everything runs."
)
def run_command(
    patterns: tuple[str, ...],
    pairs: int | None,
    seconds: float | None,
    starts: int | None,
    max_warm_up: float | None,
    baseline: Path | None,
    out: Path | None,
    quick: bool,
) -> None:
    """Measure; write result.json, table.md and a chart per group."""
    groups = _chosen(patterns)
    if baseline:
        groups = [rows.with_baseline(group, our_sides(ROOT)) for group in groups]
    pairs = pairs or (QUICK_PAIRS if quick else 5)
    seconds = seconds or (QUICK_SECONDS if quick else 5.0)
    options = runner.Options(pairs, seconds, quick, starts, max_warm_up)
    run = _measure(groups, options, out, baseline)
    write_pages(run.file)
    click.echo((run.file.parent / "table.md").read_text("utf-8"))
    sys.exit(bars.exit_code(run.lines()))


@main.command("costs")
@click.option(
    "--rows", "patterns", multiple=True, metavar="NAME", default=["nats-*-cpu"], show_default=True,
    help="As for `run`.",
)  # fmt: skip
@click.option("--only", type=click.Choice(["ours", "nats"]), help="Measure only this program.")
@click.option("--pairs", default=1, show_default=True, type=click.IntRange(1))
@click.option("--seconds", default=2.0, show_default=True, help="of each load")
@_baseline_option
def costs_command(
    patterns: tuple[str, ...], only: str | None, pairs: int, seconds: float, baseline: Path | None
) -> None:
    """Measure the CPU time per message, by process; for work on the speed.

    The brokers run the sources as they are, with the C extensions. The ratio is that of the CPU
    time to the one of the load with which the row compares.
    """
    groups, own = _chosen(patterns), our_sides(ROOT)
    if only:
        groups = [
            replace(group, sides=tuple(s for s in group.sides if (s in own) == (only == "ours")))
            for group in groups
        ]
    if baseline:
        groups = [rows.with_baseline(group, own) for group in groups]
    run = _measure(groups, runner.Options(pairs, seconds), None, baseline)
    if only != "nats":
        from .peers import ours  # noqa: PLC0415 - it needs the tests' cluster

        click.echo(ours.version())
    click.echo(report.costs([row for group in groups for row in group.rows], run.samples))
    sys.exit(bars.EXIT_UNMEASURED if run.failures else 0)


@main.command("list")
@click.option("--rows", "patterns", multiple=True, metavar="NAME", help="As for `run`.")
def list_command(patterns: tuple[str, ...]) -> None:
    """Show the rows, their bars, and how long they would take."""
    groups = _chosen(patterns)
    options = runner.Options(5, 5.0)
    nowhere = Commands(Path("load"))
    for group in groups:
        run = runner.Run([group], SIDES, options, nowhere, Path(runner.RESULT_FILE))
        took = time_shown(run.expected_s())
        click.echo(f"{group.name}: {', '.join(SIDES[s].title for s in group.sides)}; {took}")
        for row in group.rows:
            bar = report.bar(asdict(row))
            other = f"{row.ours} : {row.theirs}" if row.theirs else row.ours
            click.echo(f"  {row.name:32} {row.metric:16} {other:28} {bar}".rstrip())


@main.command("table")
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option("--charts", is_flag=True, help="Also write the charts, next to the file.")
def table_command(
    file: Path,
    charts: bool,
) -> None:
    """Print a result file as a Markdown table."""
    if charts:
        write_pages(file)
    click.echo(report.markdown(json.loads(file.read_text("utf-8"))))


@main.command("prepare")
@click.option("--rows", "patterns", multiple=True, metavar="NAME", help="As for `run`.")
def prepare_command(patterns: tuple[str, ...]) -> None:
    """Download and build what the rows need, so that `run` needs no network."""
    _prepare(_chosen(patterns), [ROOT], quick=False)


@main.command("scale")
@click.option(
    "--out",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path("build/scale"),
    show_default=True,
    help="Folder of scale.json.",
)
@click.option("--quick", is_flag=True, help="Small numbers, to check that everything runs.")
@click.option("--archive", is_flag=True, help="Measure reads from a growing archive instead.")
def scale_command(out: Path, quick: bool, archive: bool) -> None:
    """Measure growth with groups, topics and clients; about three minutes."""
    from .scale import run  # noqa: PLC0415 - it needs the tests' cluster

    sizes = run.QUICK if quick else run.FULL
    points = run.archive_points(sizes) if archive else run.all_points(sizes, click.echo)
    out.mkdir(parents=True, exist_ok=True)
    (out / "scale.json").write_text(run.as_json(points), "utf-8")
    click.echo(run.table(points))


@main.command("tail", help=tail.__doc__)
@click.argument("sizes", nargs=-1, required=True, type=click.Choice(list(tail.SIZES)))
@click.option("--scenario", "names", multiple=True, default=["steady"], help="A name, or all.")
@click.option(
    "--side", "sides", multiple=True, default=["ledgermq"],
    type=click.Choice(list(tail.SIDES)),
    help="; ".join(f"{name}: {what}" for name, what in tail.SIDES.items()),
)  # fmt: skip
@click.option("--rate", default=2000, show_default=True, help="Messages of 1 KiB per second.")
@click.option("--seconds", default=60.0, show_default=True, help="Of the scenario steady.")
@click.option(
    "--keep", type=click.Path(file_okay=False, resolve_path=True, path_type=Path),
    help="Keep the stores and logs in this folder.",
)  # fmt: skip
def tail_command(
    sizes: tuple[str, ...],
    names: tuple[str, ...],
    sides: tuple[str, ...],
    rate: int,
    seconds: float,
    keep: Path | None,
) -> None:
    """Print each row, and write all of them to build/tail.json."""
    from . import tools  # noqa: PLC0415 - they need the tests' cluster
    from .tail import run, scenarios  # noqa: PLC0415

    chosen = [n for name in names for n in (scenarios.SCENARIOS if name == "all" else [name])]
    if unknown := {*chosen} - scenarios.SCENARIOS.keys():
        known = ", ".join(scenarios.SCENARIOS)
        raise click.UsageError(f"No scenario is called {unknown.pop()!r}. Choose from: {known}")
    found: list[run.Row] = []
    click.echo(run.HEAD)
    for side, size in itertools.product(sides, sizes):
        with tempfile.TemporaryDirectory(prefix="ledgermq-tail-") as folder:
            load = tools.build_load()
            for row in run.measure(side, size, chosen, keep or Path(folder), load, rate, seconds):
                found.append(row)
                click.echo(run.line(row, found[0]))
                (ROOT / "build").mkdir(exist_ok=True)
                (ROOT / "build" / "tail.json").write_text(json.dumps(found, indent=1), "utf-8")


def write_pages(file: Path) -> None:
    """Write the table and the charts of a result file next to it."""
    result = json.loads(file.read_text("utf-8"))
    (file.parent / "table.md").write_text(report.markdown(result), "utf-8")
    for name, svg in plots.charts(result).items():
        (file.parent / f"{name}.svg").write_text(svg, "utf-8")


def _chosen(patterns: tuple[str, ...]) -> list[Group]:
    try:
        return rows.chosen(patterns)
    except LookupError as e:
        raise click.UsageError(str(e)) from None


def _measure(
    groups: list[Group], options: runner.Options, out: Path | None, baseline: Path | None = None
) -> runner.Run:
    """Run all groups, or those until Ctrl-C; the results are in `out`, or build/bench/DATE."""
    out = out or Path("build") / "bench" / datetime.now(UTC).strftime("%Y-%m-%d-%H%M")
    out.mkdir(parents=True, exist_ok=True)
    commands = _prepare(groups, [ROOT, baseline] if baseline else [ROOT], quick=options.quick)
    sides = SIDES | baseline_sides(baseline) if baseline else SIDES
    run = runner.Run(groups, sides, options, commands, out / runner.RESULT_FILE)
    progress = Progress(run.expected_s())
    progress.say(f"{sum(len(g.rows) for g in groups)} rows; results in {out}")
    try:
        run.go(progress)
    except KeyboardInterrupt:
        run.save()
        click.echo("\nended early; the measurements so far are stored", err=True)
    return run


def _prepare(groups: list[Group], checkouts: list[Path], *, quick: bool) -> Commands:
    """Download and build what the groups need, and copy the packages of the checkouts."""
    # `list` and `table` build nothing, and work without the tests' requirements.
    from tests.interop import jvm, proxy  # noqa: PLC0415
    from tests.support import go  # noqa: PLC0415

    from . import outages, tools  # noqa: PLC0415
    from .peers import java, ours  # noqa: PLC0415

    fetches: dict[str, Callable[[], object]] = {
        rows.JAVA: java.fetch,
        rows.JAVA_PROXY: lambda: proxy.class_path(tools.ROCKETMQ_VERSION),
        rows.NATS: tools.build_nats,
        rows.NATS_SYNC: tools.build_nats,
        rows.NATS_SECURED: tools.build_nats,
    }
    sides = {side for group in groups for side in group.sides}
    loads = [load for group in groups for load in group.loads]
    try:
        for checkout in checkouts:
            ours.require_compiled(checkout)
            ours.installed(checkout)
        for side in sides & fetches.keys():
            fetches[side]()
        if any(load.kind == "outages" for load in loads):
            outages.fetch()
        return Commands(tools.build_load(), last_cpu(), quick)
    except (jvm.JavaMissingError, go.GoMissingError, LoadError, PeerError) as e:
        raise click.ClickException(str(e)) from None


if __name__ == "__main__":
    main()
