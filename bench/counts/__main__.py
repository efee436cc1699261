"""Counts the instructions per message, and compares this checkout with the last release.

    python -m bench.counts
    python -m bench.counts --baseline HEAD~1 sends send_many
    python -m bench.counts --scale 5 pop_plain pop_retry grpc_retry

Without names it counts the main paths, which are those up to `entry`.

The exit status is 1 if a path has grown by over 3 % in all processes together, unless the changelog
names that cost. Compare only runs with the same paths and scale, which decide what periodic jobs
fall into a count. It needs Linux, a C compiler, valgrind, and the right to run `unshare -rn`.
"""

import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

import click

from tests.support.cluster import ROOT
from tests.support.releases import RELEASES, ReleaseMissingError

from . import compression, dashboard, features, paths, report, runs, waits


@click.command(help=__doc__)
@click.argument(
    "names",
    nargs=-1,
    type=click.Choice(
        [
            *paths.MAIN,
            *features.OF_GROUP,
            *compression.OF_GROUP,
            *dashboard.OF_GROUP,
            *waits.OF_GROUP,
        ]
    ),
)
@click.option("--baseline", default=RELEASES[-1], metavar="COMMIT", help="[default: last release]")
@click.option("--scale", default=1.0, show_default=True, help="Multiplies the numbers of messages.")
@click.option("--top", default=4, show_default=True, help="Functions to name for each process.")
def main(names: tuple[str, ...], baseline: str, scale: float, top: int) -> None:
    """Count both versions at once."""
    if missing := [tool for tool in runs.TOOLS if not shutil.which(tool)]:
        raise click.ClickException(f"Not on the PATH: {', '.join(missing)}. Install them.")
    try:
        parse = "git", "rev-parse", "--short=8", "--verify", f"{baseline}^{{commit}}"
        commit = subprocess.check_output(parse, cwd=ROOT, text=True).strip()
        with ThreadPoolExecutor() as threads:
            old, new = threads.map(
                lambda checkout: runs.collect(checkout, names or paths.MAIN, scale),
                (runs.checkout_of(commit), ROOT),
            )
    except (ReleaseMissingError, subprocess.SubprocessError) as e:
        raise click.ClickException(f"No count was possible; see above. {str(e)[-300:]}") from None
    click.echo(f"Instructions per message, and their ratio to {commit}")
    click.echo("\n".join((*report.table(old, new), "", *report.grown_functions(old, new, top))))
    if errors := list(report.unexplained(old, new, (ROOT / "CHANGELOG.md").read_text("utf-8"))):
        raise click.ClickException("\n".join(errors))


main()
