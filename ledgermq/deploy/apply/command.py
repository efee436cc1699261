"""The command `ledgermq apply`."""

import json
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

import click

from ledgermq.admin.duration import Duration
from ledgermq.deploy.confs import CA_FILE
from ledgermq.deploy.folder import write_change, write_file_sizes
from ledgermq.deploy.record import Change
from ledgermq.process.printable import printable
from ledgermq.tooling.command_line import confirms, tell
from ledgermq.tooling.errors import CommandError
from ledgermq.tooling.report.drill_verdict import last_line
from ledgermq.tooling.report.verdict import FAILED, NOT_TESTED, PASSED

from . import on_machine, review, watch
from .differences import Differences
from .facts import Report
from .fleet import Fleet
from .link import Link
from .package import Package, order_of, upgrade_steps
from .rollout import Rollout
from .survey import Survey
from .wish import Wish, operator_profile, read_wish

_ROLLBACK: Final = "No release was put back. To return to the one before, add --rollback."


@click.command()
@click.argument("folder", type=click.Path(file_okay=False, path_type=Path))
@click.option("--yes", is_flag=True, help="Do not ask.")
@click.option("--dry-run", is_flag=True, help="Only show the differences, and check the files.")
@click.option(
    "--package", "given", metavar="PATH", type=click.Path(exists=True, path_type=Path),
    help="A wheel of this release, or a folder with it, all wheels that it needs, and perhaps a"
    " standalone Python. By default the machines build this release from its source.",
)  # fmt: skip
@click.option(
    "--rollback", "rolls_back", is_flag=True,
    help="Return the servers to the release before this one, and change nothing else.",
)  # fmt: skip
@click.option(
    "--allow-pure", "allows_pure", is_flag=True,
    help="Replace an installation with C extensions by one without.",
)  # fmt: skip
@click.option(
    "--timeout", "timeout_s", type=Duration(1, 86400), default="60s", show_default=True,
    help="A server has failed if it makes no progress for so long.",
)  # fmt: skip
@click.option("--json", "as_json", is_flag=True, help="Print the verdict as JSON.")
def apply(
    *,
    folder: Path,
    yes: bool,
    dry_run: bool,
    given: Path | None,
    rolls_back: bool,
    allows_pure: bool,
    timeout_s: float,
    as_json: bool,
) -> None:
    """Make the machines match a folder of `ledgermq init` and this release, over ssh and sudo.

    It shows the differences, and asks. It then restarts one server at a time, under the checked
    load of `drill`, and gives a verdict. After an interruption, the same command continues.

    Exit codes: 0 the machines match and nothing was lost, 1 failed or refused, 2 a wrong folder.
    """
    wish, package, profile = read_wish(folder), Package(given), operator_profile(folder)
    try:
        with Fleet(wish) as fleet:
            fleet.connect(None if rolls_back else package.python)
            try:
                if rolls_back:
                    fleet.turn_back(package)
                else:
                    fleet.install(package, allows_pure=allows_pure)
                watcher = _watcher(folder, wish, fleet)
                watcher.call(watch.begin, *profile)
                run = _Run(folder, wish, fleet, watcher, Rollout(wish, fleet, watcher, timeout_s))
                survey = run.preview()
                if dry_run:
                    fleet.discard()
                    _print(NOT_TESTED, ["this was a dry run"], survey, {}, as_json=as_json)
                    return
                run.ask(survey, yes=yes)
            except CommandError:
                fleet.discard()
                raise
            reasons, last, reports = run.change(survey)
    except KeyboardInterrupt:
        tell("\nInterrupted. Run the same command again to continue.")
        raise
    _print(FAILED if reasons else PASSED, reasons, last, reports, as_json=as_json)
    sys.exit(bool(reasons))


def _watcher(folder: Path, wish: Wish, fleet: Fleet) -> Link:
    """Return the machine that watches the cluster, unless the folder is too old to judge that."""
    facts = fleet.survey()
    review.refuse_older(folder, wish, {m.host: each.record.change for m, each in facts.items()})
    if not facts:
        raise CommandError("All connections have ended. Run the same command again.")
    return fleet.links[max(facts, key=lambda machine: bool(facts[machine].servers))]


class _Run:
    """The stages of one command."""

    def __init__(
        self, folder: Path, wish: Wish, fleet: Fleet, watcher: Link, rollout: Rollout
    ) -> None:
        self._folder, self._wish, self._fleet = folder, wish, fleet
        self._watcher, self._rollout = watcher, rollout

    def preview(self) -> Survey:
        """Show the differences, and check the future files; raises CommandError."""
        survey = self._rollout.survey(as_planned=True)
        review.refuse_obstacles(self._folder, survey)
        old = [e.version for e in survey.machines if e.version and not e.facts.has_release]
        if old and not self._fleet.earlier:
            if steps := upgrade_steps(min(old, key=order_of)):
                tell(f"From the changelog:\n\n{steps}\n")
            if not survey.is_empty:
                tell(f"From this release's doctor:\n\n{self._watcher.call(watch.doctor)}\n")
        tell("\n".join(survey.lines()))
        for note in dict.fromkeys(review.notes(self._wish, survey)):
            tell(f"Note: {note}")
        for each in filter(Differences.lines, survey.machines):
            link = self._fleet.links[each.machine]
            link.call(on_machine.check_folders, each.edits)
            if earlier := self._fleet.earlier.get(each.machine.host):
                review.refuse_lost_dashboard(each, earlier.extras)
                link.call(on_machine.check_stores, each.edits)
            if CA_FILE in each.facts.files:
                link.call(
                    on_machine.check, [e for e in each.edits if not e.needs_folders], each.files
                )
        return survey

    def _prepare(self, survey: Survey) -> None:
        """A new server needs the user and its folders, so its check follows the question."""
        for each in survey.machines:
            if (
                each.new
                or CA_FILE not in each.facts.files
                or any(e.needs_folders for e in each.edits)
            ):
                link = self._fleet.links[each.machine]
                link.call(on_machine.prepare, each.edits)
                link.call(on_machine.check, each.edits, each.files)

    def ask(self, survey: Survey, *, yes: bool) -> None:
        """Get the operator's consent, and start the load; raises CommandError."""
        if not survey.differs:
            return
        refusal = CommandError("Nothing was changed. To apply without a question, give --yes.")
        if not (yes or confirms("Apply these changes?")):
            raise refusal
        if not survey.is_empty and (problem := self._rollout.start_load(survey)):
            tell(f"Messages do not flow even now: {problem}")
            if not (yes or confirms("Go on without the load?")):
                raise refusal

    def change(self, first: Survey) -> tuple[list[str], Survey | None, dict[str, Report]]:
        """Make the changes; return why the run has failed, the last state, and the reports."""
        rollout, reasons = self._rollout, []
        reports: dict[str, Report] = {}
        try:
            self._make(first)
        except CommandError as e:
            tell(str(e))
            reasons.append(str(e).splitlines()[0].removesuffix(". Its last lines:").rstrip(".:"))
        with suppress(CommandError):
            reports = self._watcher.call(watch.finish, rollout.short_s)
        try:
            last = rollout.survey() if first.differs else first
        except CommandError as e:
            return reasons or [str(e).rstrip(".")], None, reports
        reasons += rollout.left
        reasons += [f"ssh cannot reach {each.host}" for each in last.unreachable]
        reasons += [f"{name}: {why}" for name, each in reports.items() for why in each.reasons]
        reasons += [state.problem for state in last.groups.values() if state.problem]
        if first.differs and not reports and not reasons:
            tell("No load has checked this change, because messages do not flow.")
        if last.differs:
            tell("\n".join(["What is left:", *last.lines()]))
            reasons = reasons or ["the machines still differ from the folder"]
            if first.is_upgrade and not self._fleet.earlier:
                tell(_ROLLBACK)
        return reasons, last, reports

    def _make(self, first: Survey) -> None:
        if not self._fleet.earlier:
            self._prepare(first)
            self._mark(first)
        if first.differs:
            rollout = self._rollout
            (rollout.roll_back if self._fleet.earlier else rollout.run)(rollout.survey())

    def _mark(self, survey: Survey) -> None:
        """Record the folder's state: first here, so an interruption cannot make it look older."""
        newest = max((each.facts.record.change for each in survey.machines), key=lambda c: c.number)
        change = Change(newest.number + (newest.digest != self._wish.digest), self._wish.digest)
        if change != self._wish.last_change:
            write_change(self._folder, change)
        if (sizes := survey.file_sizes) is not None:
            write_file_sizes(self._folder, self._wish.plan, sizes)
        for each in survey.machines:
            link = self._fleet.links[each.machine]
            same = {
                edit.name: edit.managed
                for edit in each.edits
                if edit.after == edit.before and edit not in each.new
            }
            link.call(on_machine.mark, change, self._wish.plan.layout, same)
            for name, server in each.facts.servers.items():
                if server.is_current and name in same:
                    link.call(on_machine.confirm, name)


def _print(
    word: str,
    reasons: list[str],
    survey: Survey | None,
    reports: dict[str, Report],
    *,
    as_json: bool,
) -> None:
    if as_json:
        found = {
            "verdict": word,
            "reasons": reasons,
            "differences": survey and survey.by_host(),
            "broker_groups": [each.json for each in reports.values()],
        }
        click.echo(json.dumps(found))
        return
    for name, report in reports.items():
        click.echo("\n".join(map(printable, [name, *report.lines])))
    click.echo(printable(last_line(word, reasons)))
