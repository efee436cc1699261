"""The command `ledgermq drill`."""

import json
import shlex
import sys
from collections.abc import Callable
from pathlib import Path

import click

from ledgermq.admin.command import find_name_servers
from ledgermq.admin.duration import Duration
from ledgermq.base.net.addresses import split_address
from ledgermq.process.printable import printable
from ledgermq.tooling.command_line import confirms, name_servers_option, program, tell
from ledgermq.tooling.errors import BadInputError, CommandError
from ledgermq.tooling.load import own_topic, quiet_clients
from ledgermq.tooling.report import drill_verdict
from ledgermq.tooling.report.folder import prepare_folder
from ledgermq.tooling.report.record import RunRecord
from ledgermq.tooling.report.verdict import FAILED, NOT_TESTED, PASSED

from .group import BrokerGroup, Member
from .measured import TOPIC, MeasuredLoad
from .run import Drill, Plan
from .shell import filled

_EXIT_CODES = {PASSED: 0, FAILED: 1, NOT_TESTED: 6}
_TIME = Duration(0.001, 3600)


@click.command()
@name_servers_option
@click.option(
    "-b", "--brokerName", "name", default="", metavar="GROUP",
    help="The broker group, if there are several.",
)  # fmt: skip
@click.option(
    "--fault", metavar="COMMAND",
    help="A shell command that breaks the leader, instead of a hand-over. {host} stands for the"
    " leader's host, and {node} for its dLegerSelfId.",
)  # fmt: skip
@click.option(
    "--repair", metavar="COMMAND",
    help="A shell command that undoes the fault. It runs after the failover, and also after Ctrl-C"
    " or an error.",
)  # fmt: skip
@click.option(
    "--max-pause", "limit_s", type=_TIME,
    help="Fail if sends or deliveries pause for longer, such as 3s or 500ms.",
)  # fmt: skip
@click.option(
    "--timeout", "timeout_s", type=_TIME, default="60s", show_default=True,
    help="The time for each command, for the failover, and for the old leader's return.",
)  # fmt: skip
@click.option("--yes", is_flag=True, help="Do not ask.")
@click.option("--json", "as_json", is_flag=True, help="Print the verdict as JSON.")
@click.option(
    "--out", type=click.Path(file_okay=False, path_type=Path), default="drill-report",
    show_default=True, help="Folder for report.html and report.json.",
)  # fmt: skip
@click.pass_obj
def drill(
    choose_name_servers: Callable[[str | None], str],
    *,
    name_server: str | None,
    name: str,
    fault: str | None,
    repair: str | None,
    limit_s: float | None,
    timeout_s: float,
    yes: bool,
    as_json: bool,
    out: Path,
) -> None:
    """Send and consume through one failover of a broker group, and give a verdict.

    It works on any cluster, with a topic and a consumer group of its own, which it removes. By
    default the leader hands over, which is safe.

    Exit codes: 0 passed, 1 failed or refused, 6 not tested, because the term did not rise.
    """
    if any(line is not None and not line.strip() for line in (fault, repair)):
        raise BadInputError("--fault or --repair is empty. Give a command line, in quotes.")
    if repair and not fault:
        raise BadInputError("--repair undoes a --fault. A hand-over needs no repair.")
    servers = find_name_servers(choose_name_servers(name_server))
    addresses = ";".join(servers)
    quiet_clients()
    with BrokerGroup(servers, name.strip()) as group:
        leader = group.require_health()
        host, _ = split_address(leader.address) or (leader.address, 0)
        values = {"host": host, "node": leader.status.node}
        commands = filled(fault or "", values), filled(repair or "", values)
        plan = Plan(*commands, round(limit_s * 1000) if limit_s else None, timeout_s)
        _announce(addresses, group, leader, plan)
        if not (yes or confirms("All clients of this group will pause. Go on?")):
            raise CommandError("No drill. To run it without the question, give --yes.")
        prepare_folder(out)
        with own_topic(addresses, TOPIC, group.cluster, group.name) as shape:
            load = MeasuredLoad(group, leader, addresses, shape)
            record = Drill(group, leader, plan, load, tell).run()
    sys.exit(_report(record, out, as_json=as_json))


def _announce(addresses: str, group: BrokerGroup, leader: Member, plan: Plan) -> None:
    status = leader.status
    tell(f"Cluster {group.cluster} at {addresses}, broker group {group.name}.")
    tell(
        f"{status.node} at {leader.address} leads term {status.term}. All {len(status.peers) + 1}"
        " members are up and have caught up."
    )
    tell(f"Fault: {plan.fault or 'the leader hands over to a follower'}")
    if plan.repair:
        tell(f"Repair: {plan.repair}")


def _report(record: RunRecord, out: Path, *, as_json: bool) -> int:
    """Print the verdict and write the report; return the exit code."""
    from ledgermq.tooling.report.report import write_report  # noqa: PLC0415 (slow to import)

    found = record.drill
    assert found
    word, reasons = drill_verdict.verdict(record, found)
    record.violations = reasons if word == FAILED else []
    record.again = f"{program('ledgermq')} {shlex.join(sys.argv[1:])}"
    if as_json:
        click.echo(json.dumps(drill_verdict.drill_json(record, found)))
    else:
        for line in *drill_verdict.lines_of(record, found), drill_verdict.last_line(word, reasons):
            click.echo(printable(line))
    try:
        tell(f"Report: {write_report(out, [record])}")
    except OSError as e:
        tell(f"Cannot write the report into {out}: {e.strerror}.")
    return _EXIT_CODES[word]
