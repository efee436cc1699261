"""`ledgermq move look`: whether a Java cluster can migrate, the resources needed, and the steps."""

import sys
from collections.abc import Sequence

from ledgermq.admin import output
from ledgermq.admin.cluster.cluster_state import read_cluster
from ledgermq.admin.cluster.facts import Cluster
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import TIMEOUT

from .findings import Finding, Verdict, examine
from .needs import Need, needs, size_text
from .steps import Step, steps


@subcommand(
    "look",
    help_text="Examine a running Java cluster: what can migrate, what needs care, what is"
    " not possible. The exit code is 1 if something is not possible. Nothing is changed.",
    examples="""
        ledgermq move look -n 127.0.0.1:9876
        ledgermq move look -n 127.0.0.1:9876 --json
    """,
)
@TIMEOUT
async def look(common: CommonOptions, timeout_ms: int) -> None:
    """Query the name servers and brokers, then print the findings."""
    async with common.session(timeout_ms) as session:
        cluster = await read_cluster(session)
    found, needed = examine(cluster), needs(cluster)
    todo = steps(cluster, ";".join(common.name_servers))
    if common.as_json:
        output.show_json(
            {
                "findings": [finding._asdict() for finding in found],
                "needs": [need._asdict() for need in needed],
                "steps": [step._asdict() for step in todo],
            }
        )
    else:
        output.print_line(*_lines(cluster, found, needed, todo))
    if found[0].verdict is Verdict.IMPOSSIBLE:
        sys.exit(1)


def _lines(
    cluster: Cluster, found: Sequence[Finding], needed: Sequence[Need], todo: Sequence[Step]
) -> list[str]:
    lines = []
    for broker in cluster.brokers:
        version = broker.status.version or "unknown version"
        lines.append(f"{broker.name} of {broker.cluster}: {broker.address}, {version}")
    for verdict in Verdict:
        chosen = [finding for finding in found if finding.verdict is verdict]
        lines += ["", verdict.capitalize()] if chosen else []
        for finding in chosen:
            lines += [f"  {finding.subject}", f"      {finding.reason}"]
            lines += [f"      {finding.advice}"] if finding.advice else []
    lines += ["", "Each node of a new group needs"]
    for need in needed:
        lines.append(
            f"  in place of {need.broker}: {size_text(need.disk_bytes)} of disk (it holds"
            f" {size_text(need.kept_bytes)}, {size_text(need.daily_bytes)} stored yesterday) and"
            f" {size_text(need.memory_bytes)} of memory"
        )
    lines += ["", "Steps"]
    for number, step in enumerate(todo, 1):
        lines.append(f"  {number}. {step.text}")
        lines += [f"     {step.command}"] if step.command else []
    return lines
