"""The steps from the present members of a broker group to the folder's. No I/O."""

from collections.abc import Collection, Mapping, Sequence
from itertools import zip_longest
from typing import NamedTuple

from ledgermq.deploy.plan import Group, Machine
from ledgermq.tooling.errors import CommandError


class Step(NamedTuple):
    """A change of one member: one comes, one leaves, or both."""

    group: Group
    new: Machine | None
    old: Machine | None

    def __str__(self) -> str:
        new, old = (each and f"{each.node} at {each.host}" for each in (self.new, self.old))
        return f"{new} replaces {old}" if new and old else f"add {new}" if new else f"remove {old}"


def entries_of(group: Group, members: Mapping[str, str]) -> list[str]:
    """Return the members as in dLegerPeers. The folder has an address that the leader omits."""
    known = {each.node: group.peer(each) for each in (*group.machines, *group.former)}
    return [f"{node}-{at}" if at else known.get(node, node) for node, at in members.items()]


def steps_of(group: Group, members: Sequence[str], voters: Collection[str]) -> list[Step]:
    """Return the steps; `members` are entries of dLegerPeers, and `voters` their ids.

    Raises:
        CommandError: the folder does not explain the present members.
    """
    known, name = set(map(group.peer, (*group.machines, *group.former))), group.name
    coming = [m for m in group.machines if group.peer(m) not in members or m.node not in voters]
    strange = [f"has the member {peer}" for peer in members if peer not in known] + [
        f"lacks the member {group.peer(each)}"
        for each in coming
        if group.peer(each) not in members and not (each.is_added or each.replaces)
    ]
    if strange:
        raise CommandError(
            f"{name} {strange[0]}, which the folder does not explain. Use the copy of the folder"
            " that has made this change, or undo the change with mqadmin, or write a new folder"
            " with `ledgermq init --recover`."
        )
    former = [each for each in group.former if group.peer(each) in members]
    leaving = [each for each in former if each.node in voters]
    # An interrupted replacement leaves one voter too many.
    if len(leaving) > len(coming) + 1:
        raise CommandError(
            f"`apply` does not shrink a broker group. Remove {', '.join(m.node for m in leaving)}"
            f" one at a time, and repeat it: mqadmin removePeer -b {name} -i {leaving[0].node}"
        )
    without_vote = [Step(group, None, each) for each in former if each not in leaving]
    return without_vote + [Step(group, new, old) for new, old in zip_longest(coming, leaving)]
