"""The commands `./test.sh release`, `./test.sh soak` and `./test.sh all`."""

import math
import os
import signal
import subprocess
import sys
import time
from contextlib import closing, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import cache
from pathlib import Path

import click

from tests.support.releases import RELEASES

from . import results, rotation, runner
from .job import UNKNOWN_S, Job, Load, estimate_s
from .results import Outcome, Result
from .table import LOGS, table

RESULTS = Path("build/history.tsv")
# The committed results, which every run updates, and from which a fresh clone knows the durations.
RELEASED = Path("tests/jobs/results.tsv")

_words = click.argument("words", metavar="[JOB]...", nargs=-1)
_lists = click.option("--list", "lists", is_flag=True, help="Only show the jobs and their time.")
_MINUTES = "Start no job that would end later."


def _git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], text=True, stderr=subprocess.PIPE).strip()


def _commit() -> str:
    """Return the last commit, with "+" if the checkout has changes; results count as neither."""
    others = "--", ".", f":!{RELEASED}"
    commit = _git("log", "-1", "--full-history", "--format=%H", *others)[:8]
    return commit + ("+" if _git("status", "--porcelain", *others) else "")


def _changed_since(commit: str) -> list[str]:
    """Return the files that differ from a commit; all files if the history lacks that commit."""
    try:
        return _git("diff", "--name-only", commit.rstrip("+"), "--").splitlines()
    except subprocess.CalledProcessError:
        return _git("ls-files").splitlines()


def _overdue_since() -> str:
    """Return the time of the release before the last one, in the form that results have."""
    try:
        seconds = int(_git("log", "-1", "--format=%ct", RELEASES[-2], "--"))
    except subprocess.CalledProcessError:
        problem = "The history lacks the earlier releases. Run git fetch --unshallow."
        raise click.ClickException(problem) from None
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M}"


class Suite:
    """All jobs, and the latest result of each."""

    def __init__(self) -> None:
        try:
            history, self.jobs = results.read(RELEASED, RESULTS), table()
        except ValueError as e:
            raise click.ClickException(str(e)) from None
        self.latest = {result.job: result for result in history}
        self.commit = _commit()
        self._expected_s = {r.job: r.seconds for r in history if r.outcome is not Outcome.FAILED}
        self._changed = cache(_changed_since)
        self._cores = os.cpu_count() or 1

    def select(self, words: tuple[str, ...]) -> list[Job]:
        """Return the jobs that a word matches, or all that are due; the most urgent first."""
        for word in words:
            if not any(job.matches(word) for job in self.jobs):
                raise click.UsageError(f"No job matches {word!r}. ./test.sh all --list shows them.")
        named = [job for job in self.jobs if any(map(job.matches, words))]
        return results.by_urgency(named or self._due(), self.latest)

    def _due(self) -> list[Job]:
        """Return the regular jobs, and those that have not passed with their present inputs."""

        def is_due(job: Job) -> bool:
            result = self.latest.get(job.name)
            if not (job.inputs and result and result.outcome is Outcome.PASSED):
                return True
            return any(path.startswith(job.inputs) for path in self._changed(result.commit))

        return list(filter(is_due, self.jobs))

    def of_release(self, cores: int | None = None) -> list[Job]:
        """Return the jobs of the release check: the core, and the most urgent others that fit."""
        others = [job for job in self._due() if not job.is_core]
        passed_on = {n: r.commit for n, r in self.latest.items() if r.outcome is Outcome.PASSED}
        affected = {
            job.name
            for job in others
            if rotation.is_affected(job, self._changed(passed_on.get(job.name, RELEASES[-1])))
        }
        chosen = rotation.choose(
            [job for job in self.jobs if job.is_core],
            results.by_urgency(others, self.latest, affected),
            lambda jobs: self.estimate_s(self._in_order(jobs), cores or self._cores),
        )
        return self._in_order(chosen)

    def _in_order(self, jobs: list[Job]) -> list[Job]:
        """Fresh stories come first, because they fail most often.

        The other core jobs that run alone follow. Then come the jobs that share the cores, with the
        longest first so that no core idles.
        """

        def place(job: Job) -> tuple[bool, int, int]:
            phase = 1 if job.load is not Load.ALONE else 0 if job.is_core else 2
            return job.name != "stories/fresh", phase, -self._expected_s.get(job.name, 0)

        return sorted(jobs, key=place)

    def show_overdue(self, chosen: list[Job]) -> None:
        """Print the jobs that have waited too long, unless they are chosen."""
        left_out = (job for job in self._due() if job not in chosen)
        names = rotation.overdue(left_out, self.latest, _overdue_since())
        for name in names:
            click.echo(f"overdue  {name}")
        if names:
            click.echo(
                f"{len(names)} other jobs have not passed since the release before the last one."
                " They do not fail this check; ./test.sh soak runs them first."
            )

    def estimate_s(self, jobs: list[Job], cores: int) -> int:
        """Return how long jobs take together, by their latest results."""
        cpu_s = {name: result.cpu_seconds for name, result in self.latest.items()}
        return estimate_s(jobs, self._expected_s, cpu_s, cores)

    def announce(self, jobs: list[Job], lists: bool) -> None:
        """Print the computed time of jobs; with `lists` also each job, and exit."""
        for job in jobs if lists else ():
            latest = "  ".join(map(str, self.latest.get(job.name, ())[1:]))
            click.echo(f"{job.name:56} {'core' if job.is_core else '':4}  {latest}")
        minutes = math.ceil(self.estimate_s(jobs, self._cores) / 60)
        click.echo(f"{len(jobs)} jobs, about {minutes} minutes; logs are in {LOGS}")
        if len(regular := [job for job in jobs if not job.inputs]) < len(jobs):
            minutes = math.ceil(self.estimate_s(regular, self._cores) / 60)
            click.echo(f"{len(regular)} of them are regular jobs, about {minutes} minutes")
        if lists:
            sys.exit()

    def run(self, jobs: list[Job], minutes: float = math.inf) -> set[str]:
        """Run jobs, and then each failed one again, alone. Return the names of those that passed.

        It exits if one has failed, unless that was only slow and its repetition has passed.
        """
        end_s = time.monotonic() + 60 * minutes
        names: dict[Outcome, set[str]] = {outcome: set() for outcome in Outcome}
        with suppress(KeyboardInterrupt):
            self._run_once(jobs, end_s, names)
            # A job that only computes would fail in the same way.
            red = names[Outcome.FAILED] | names[Outcome.SLOW]
            again = (job for job in jobs if job.name in red and job.load is not Load.COMPUTES)
            self._run_once([replace(job, load=Load.ALONE) for job in again], end_s, names)
        passed = names[Outcome.PASSED] - names[Outcome.FAILED]
        failed = (names[Outcome.FAILED] | names[Outcome.SLOW]) - passed
        others = len(jobs) - len(passed) - len(failed)
        click.echo(f"{len(passed)} passed, {len(failed)} failed, {others} not run")
        if failed:
            sys.exit(1)
        return passed

    def _run_once(self, jobs: list[Job], end_s: float, names: dict[Outcome, set[str]]) -> None:
        budget_s = end_s - time.monotonic()
        with closing(runner.run(jobs, LOGS, self._cores, budget_s, self._expected_s)) as ends:
            for job, outcome, detail, seconds, cpu_s in ends:
                click.echo(f"{outcome:7} {seconds:4.0f} s  {job.name}  {detail}")
                names[outcome].add(job.name)
                if _commit() != self.commit:
                    self.commit = f"{self.commit.rstrip('+')}+"
                started = f"{datetime.now(UTC) - timedelta(seconds=seconds):%Y-%m-%dT%H:%M}"
                times = started, round(seconds), round(cpu_s)
                result = Result(job.name, outcome, self.commit, *times)
                if outcome is Outcome.NOT_RUN:
                    expected_s, lacks = (
                        self._expected_s.get(job.name, UNKNOWN_S),
                        " ".join(detail.split()),
                    )
                    result = result._replace(seconds=expected_s, cpu_seconds=0, lacks=lacks)
                self._record(result)

    def _record(self, result: Result) -> None:
        """The committed file keeps the results of this commit, and else each job's latest one."""
        results.append(RESULTS, [result])
        self.latest[result.job] = result
        own = [each for each in results.read(RESULTS) if each.commit == self.commit]
        others = ({job.name for job in self.jobs} - {r.job for r in own}) & self.latest.keys()
        results.write(RELEASED, [*own, *(self.latest[name] for name in others)])


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def main() -> None:
    # Background jobs of a shell ignore SIGINT, and so would the tests.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)


@main.command("all")
@_words
@_lists
@click.option("--minutes", type=click.FloatRange(0), default=math.inf, help=_MINUTES)
@click.option("--core", is_flag=True, help="Only the jobs that every release check runs.")
def area(words: tuple[str, ...], lists: bool, minutes: float, core: bool) -> None:
    """Run the jobs of an area: the failed ones first, then those whose last success is oldest.

    JOB is the start of a name, such as sim/ or tests/chaos, or a mark, such as interop.
    """
    suite = Suite()
    jobs = [job for job in suite.select(words) if job.is_core or not core]
    suite.announce(jobs, lists)
    suite.run(jobs, minutes)


@main.command()
@_words
@_lists
@click.option("--minutes", type=click.FloatRange(0), default=60, show_default=True, help=_MINUTES)
def soak(words: tuple[str, ...], lists: bool, minutes: float) -> None:
    """Run the jobs outside the release check's core: the failed ones first, then the oldest."""
    suite = Suite()
    jobs = [job for job in suite.select(words) if not job.is_core]
    suite.announce(jobs, lists)
    suite.run(jobs, minutes)


@main.command()
@_lists
def release(lists: bool) -> None:
    """Check one commit with the core and the most urgent other jobs."""
    suite = Suite()
    jobs = suite.of_release()
    suite.show_overdue(jobs)
    suite.announce(jobs, lists)
    _check_commit(suite.commit)
    if len(suite.run(jobs)) < len(jobs):
        raise click.ClickException(
            "A release needs all these jobs. Install what they lack, see above."
        )
    _check_commit(suite.commit)
    click.echo(f"{suite.commit} has passed the release check. Commit {RELEASED}.")


def _check_commit(commit: str) -> None:
    if commit.endswith("+"):
        raise click.ClickException("The checkout has changed. Commit, and leave it as it is.")
    for result in results.read(RESULTS):
        if (result.commit, result.outcome) == (commit, Outcome.FAILED):
            problem = f"{result.job} has failed on {commit}, see {RESULTS}. Fix its cause first."
            raise click.ClickException(problem)


if __name__ == "__main__":
    main(prog_name="./test.sh")
