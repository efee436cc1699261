"""Counts votes and acknowledgements.

A majority consists of MEMBERs. If there are too few of them, the votes of all voters are needed:
together they include the members whose logs are complete (docs/adr/0002).
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from ledgermq.dledger.ids import Standing


def quorum_value(values: Iterable[int], quorum: int) -> int:
    """Return the highest value that at least `quorum` members have reached."""
    return sorted(values, reverse=True)[quorum - 1]


def group_value(claims: Collection[tuple[Standing | None, int]], quorum: int) -> int:
    """Return the highest value reached by a quorum of MEMBERs, or by all voters.

    Args:
        claims: standing and value of every voter. A standing of None is unknown, so not MEMBER.
        quorum: the number of MEMBERs in a majority.
    """
    members = [value for standing, value in claims if standing is Standing.MEMBER]
    if len(members) == len(claims):
        return quorum_value(members, quorum)
    by_all = min(value for _, value in claims)
    return max(by_all, quorum_value(members, quorum)) if len(members) >= quorum else by_all


class Grant(NamedTuple):
    """A vote: the voter's standing, and whether its log holds anything."""

    standing: Standing
    holds_log: bool


def elects(own: Standing, grants: Collection[Grant], voters: int, quorum: int) -> bool:
    """Return whether these votes elect the candidate.

    Args:
        own: the candidate's standing.
        grants: all votes for it, including its own.
        voters: the number of voters.
        quorum: the number of MEMBERs in a majority.
    """
    standings = [grant.standing for grant in grants]
    if own is Standing.MEMBER and standings.count(Standing.MEMBER) >= quorum:
        return True
    return len(standings) == voters and _may_be_unanimous(grants, voters, quorum)


def _may_be_unanimous(grants: Collection[Grant], voters: int, quorum: int) -> bool:
    """Return whether the logs of all voters together must contain all committed entries.

    If more than a minority has forgotten, they need not, and an operator must decide. Only a loss
    of power is left to the group: it may have taken the same entries from all.
    """
    standings = [grant.standing for grant in grants]
    empty, damaged = standings.count(Standing.EMPTY), standings.count(Standing.DAMAGED)
    lost = standings.count(Standing.LOST)
    if empty == voters:
        return True  # a new group
    if not damaged + lost and Grant(Standing.EMPTY, False) not in grants:
        # A leader has filled all empty stores since, and this leader, which had all entries, is one
        # of the voters. So a new group can lose its first leader before the others are admitted.
        empty = 0
    return empty + damaged == 0 or empty + damaged + lost <= voters - quorum
