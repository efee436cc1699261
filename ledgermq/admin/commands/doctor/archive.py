"""The checks of `mqadmin doctor` for the archive of a broker group."""

from collections.abc import Iterator, Mapping

from ledgermq.base.errors import LedgerMQError
from ledgermq.client.admin.brokers import runtime_infos
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.status import ArchiveStatus, BrokerStatus
from ledgermq.remoting.bodies import route
from ledgermq.remoting.headers.broker import RuntimeInfoRequest
from ledgermq.remoting.names import LEADER_ID

from .finding import Finding

# The status of a group's nodes, by broker id.
Nodes = Mapping[int, BrokerStatus]

# An upload may take this long after its timeout.
_GRACE_S = 30
# A broker gives its bucket 5 s.
_CHECK_TIMEOUT_MS = 8000


async def access_problems(
    session: Session, statuses: Mapping[str, BrokerStatus | LedgerMQError]
) -> dict[str, str]:
    """Let each broker with an archive try it; return address -> what failed."""
    asked = [a for a, s in statuses.items() if isinstance(s, BrokerStatus) and s.archive.is_enabled]
    options = RuntimeInfoRequest(check_archive=True)
    problems = {
        address: status.archive.access_problem
        if isinstance(status, BrokerStatus)
        else f"the check failed: {status}"
        for address, status in (
            await runtime_infos(session, asked, options, _CHECK_TIMEOUT_MS)
        ).items()
    }
    return {address: problem for address, problem in problems.items() if problem}


def findings(group: str, nodes: Nodes, access: Mapping[str, str]) -> Iterator[Finding]:
    """Yield the findings of one group; `access` has its part of `access_problems`."""
    if differences := _differences(nodes):
        yield Finding(
            f"the nodes of {group} have different archive settings",
            "After a failover, uploads stop or messages expire at another age",
            "; ".join(differences),
            "Write the same keys into the file of each node, and restart the nodes one by one",
        )
    for problem in dict.fromkeys(access.values()):
        addresses = ", ".join(address for address, text in access.items() if text == problem)
        yield Finding(
            f"{addresses} of {group} cannot use the archive",
            "Such a node cannot serve archived messages, or cannot upload or expire them as leader",
            problem,
            "Correct the cause, and test it on that machine: mqbroker --check -c <broker.conf>",
        )
    yield from _at_leader(group, nodes.get(LEADER_ID, BrokerStatus()).archive, access)


def _differences(nodes: Nodes) -> list[str]:
    named = {status.node or "?": status.archive for status in nodes.values()}
    without = sorted(node for node, archive in named.items() if not archive.is_enabled)
    if without:
        return [f"no archive at {', '.join(without)}"] if len(without) < len(named) else []
    values = {
        key: {node: archive.settings[key] for node, archive in sorted(named.items())}
        for key in route.ARCHIVE_SETTINGS
    }
    return [
        f"{key} is {', '.join(f'{value!r} at {node}' for node, value in by_node.items())}"
        for key, by_node in values.items()
        if len({*by_node.values()}) > 1
    ]


def _at_leader(group: str, archive: ArchiveStatus, access: Mapping[str, str]) -> Iterator[Finding]:
    problem = archive.problem
    if problem or archive.behind_s > archive.timeout_ms / 1000 + _GRACE_S:
        yield Finding(
            f"the archive of {group} is behind",
            "A restore lacks the newest messages, and the local disks keep all files until then",
            ": ".join(filter(None, (distance(archive), problem))),
            "Correct the cause; the leader retries by itself"
            if problem or access
            else "Check the bandwidth from the leader to the bucket or folder",
        )
    if archive.gaps:
        yield Finding(
            f"the archive of {group} has gaps",
            "Log files were removed before they were archived: the disk was full, or the archive"
            " was turned off. Their messages are lost",
            f"gaps: {archive.gaps}, {archive.gap_bytes} bytes",
            "See their times: mqadmin verifyArchive -c <broker.conf>. To reject sends instead, set"
            " cleanFileForciblyEnable=false",
        )


def distance(archive: ArchiveStatus) -> str:
    """Return how far a leader's archive is behind its log; "" if it has none."""
    if archive.behind_bytes is None:
        return ""
    return f"{archive.behind_s} s and {archive.behind_bytes} bytes behind the log"
