"""The findings of `mqadmin doctor` about consumer groups; the leaders have found their causes."""

import re
from collections.abc import Callable, Iterator, Mapping

from ledgermq.client.admin.findings import GroupHealth, is_problem
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.health import Kind, State

from .finding import Finding

# The commands at the end of a repair, which lack only the name server.
_COMMAND = re.compile(r"mqadmin (?!help)((?:(?!mqadmin ).)*)(?= && mqadmin |$)")
# The notes that end with their repair.
_ADVISED = Kind.UNREAD_NAMES, Kind.DROPPED_TOPIC, Kind.REMOVED_WHILE_IDLE


def completed(repair: str, command: Callable[[str], str]) -> str:
    """Return a repair whose last commands can be typed."""
    return _COMMAND.sub(lambda words: command(words[1]), repair)


def findings(groups: Mapping[str, GroupHealth], command: Callable[[str], str]) -> Iterator[Finding]:
    """Yield the problems of all groups."""
    for health in groups.values():
        for found in health.findings:
            if is_problem(health.state, found.kind):
                repair = completed(found.repair, command)
                yield Finding(found.problem, found.cause, found.evidence, repair, found.stack)


def unchecked(error: AdminError) -> Finding:
    """Return the finding that the leaders have not reported their consumer groups."""
    return Finding(
        "the consumer groups were not checked",
        "A leader is new or overloaded, or this program's user has too few rights",
        str(error),
        "Try again. A user needs Get on Group:*, or on the one group that -g names",
    )


def notes(groups: Mapping[str, GroupHealth]) -> Iterator[str]:
    """Yield sentences about groups that need no repair, or have no cause yet."""
    for group, health in groups.items():
        if health.time_left is not None:
            yield (
                f"The group {group} is catching up: {health.lag} messages, about"
                f" {health.time_left:.0f} s left."
            )
        elif health.state == State.MUTED:
            yield f"The group {group} is muted; it has {health.lag} unfinished messages."
        elif health.lag and not health.findings and health.max_wait:
            yield f"The group {group} has {health.lag} unfinished messages, within its wait limit."
        elif health.lag and not health.findings and health.state != State.KEEPING_UP:
            yield (
                f"The group {group} has {health.lag} unfinished messages, and no cause is known"
                " yet. Look again in a minute."
            )
        for found in health.findings:
            if not is_problem(health.state, found.kind):
                note = f"The {found.problem.removeprefix('the ')}: {found.evidence}."
                yield f"{note} {found.repair}" if found.kind in _ADVISED else note
