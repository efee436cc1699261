"""Changes the members of a running group; each request of an operator does one step."""

from collections.abc import Mapping

from ledgermq.base.config.values import Address
from ledgermq.broker.state import features
from ledgermq.broker.state.metadata_format import decode_op
from ledgermq.broker.state.parts.log import MembersPut, Noop
from ledgermq.compiled import twin_in
from ledgermq.dledger.ids import NodeId
from ledgermq.dledger.member_list import Member, MemberList, Members, is_no_majority
from ledgermq.dledger.store import entry
from ledgermq.remoting.message.record import decode_record, peek_record
from ledgermq.remoting.names import INTERNAL_TOPIC

from .member_steps import RequestedChange, next_members, unfit
from .node import Node

# The encoded names of `MembersPut` and `Noop`. Entries without them are not decoded.
_TAGS = b"\xa7members", b"\xa4noop"
_INTERNAL = INTERNAL_TOPIC.encode()


@twin_in("_queue_batches")
def may_have_internal(entries: bytes) -> bool:
    """Return False if no record of these log entries is of the internal topic.

    True is not certain. Most pushes have no such record, and every push is looked at.
    """
    return _INTERNAL in entries


def members_in(entries: bytes) -> list[MemberList]:
    """Return the lists of members in consecutive entries of the log."""
    found: list[MemberList] = []
    if not may_have_internal(entries) or not _has_tag(entries):
        return found
    name_at = entries.find(_INTERNAL)
    for at, header in entry.walk(entries):
        end = at + header.size
        if not 0 <= name_at < end:
            continue
        name_at = entries.find(_INTERNAL, end)
        record = entries[at + entry.HEADER_BYTES : end]
        if _has_tag(record) and peek_record(record).topic == _INTERNAL:
            op = decode_op(header.log_index, decode_record(record).body)
            if isinstance(op, MembersPut):
                found.append(MemberList(header.log_index, header.term, op.members))
            elif isinstance(op, Noop) and (stores := op.stores):
                found.append(stores)
    return found


def _has_tag(data: bytes) -> bool:
    return any(tag in data for tag in _TAGS)


class MemberChanges:
    """Changes the members of a group, on its leader."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def advance(self, added: Mapping[str, Address], remove: str | None) -> tuple[str, str]:
        """Do the next step of a change, if it is possible now.

        Args:
            added: id and address of the member to add, or nothing.
            remove: id of the member to remove.

        Returns:
            What the change is waiting for, "" when it is complete; and the members, in the format
            of dLegerPeers.

        Raises:
            PeerError: the change is not possible.
        """
        add = next(((NodeId(i), Member(*address)) for i, address in added.items()), None)
        pending = self._advance(RequestedChange(add, NodeId(remove) if remove else None))
        return pending, self._node.log.members.newest.text

    def _advance(self, requested: RequestedChange) -> str:
        log = self._node.log
        newest, new_id = log.members.newest, requested.add[0] if requested.add else None
        if log.core.commit < newest.index:
            return "waiting until a majority has the last step"
        if new_id in newest.members and not newest.members[new_id].votes:
            joining = {str(new_id): log.members.announcements[new_id]}
            features.require_all_in_use(joining, self._node.metadata)
            # Before the new node is filled, and before the old one leaves.
            self._require_long_files(len({*log.members.voters} - {requested.remove}) + 1)
        lacks = log.core.lacks(new_id) if new_id is not None else None
        old_is_up = requested.remove is not None and log.core.is_up_to_date(requested.remove)
        members = next_members(newest.members, requested, lacks, old_is_up=old_is_up)
        if members is None:
            if new_id is None or newest.members[new_id].votes:
                return ""
            return self._filling(new_id)
        if not any(member.votes for member in members.values()):
            raise unfit("a group cannot lose its last member with a vote")
        self._require_rules(requested.remove)
        if (voters := sum(m.votes for m in members.values())) > len(log.members.voters):
            self._require_long_files(voters)
        if log.config.raft.self_id not in members:
            log.transfer()
            return f"{requested.remove} hands leadership over"
        names = (i if m.votes else f"{i} (without a vote)" for i, m in sorted(members.items()))
        return self._put(members) or f"the members become {', '.join(names)}"

    def _require_long_files(self, voters: int) -> None:
        """Check that each member's dLegerPeers fits a group of this size; see `is_no_majority`.

        The log has a list by now, so a restart with a longer dLegerPeers changes no voters.
        """
        members = self._node.log.members
        if short := [i for i, n in members.configured_counts.items() if is_no_majority(n, voters)]:
            names = ", ".join(sorted(short))
            raise unfit(
                f"dLegerPeers of {names} has too few nodes for a group of {voters}: after the loss"
                f" of a disk, a second group could start. Write dLegerPeers={members.newest.text}"
                f" into the file of {names}, restart one node at a time, and repeat this command."
                " To give up, take the new node back with mqadmin removePeer"
            )

    def _require_rules(self, leaving: NodeId | None) -> None:
        """Check that the members know the rules for stores; a dead one may leave anyway."""
        log = self._node.log
        dead = leaving if leaving is not None and not log.core.is_up_to_date(leaving) else None
        others = {i: words for i, words in log.members.last_announcements.items() if i != dead}
        if dead is not None and log.members.newest.is_logged:
            # Otherwise two dead members would keep each other in the group.
            others = {i: words for i, words in others.items() if words is not None}
        features.require(features.Feature.STORES, others, self._node.metadata)

    def _filling(self, new_id: NodeId) -> str:
        core = self._node.log.core
        match = core.match_of(new_id)
        if match < 0:
            return f"waiting for {new_id}: start it with all members and itself in dLegerPeers"
        return f"{new_id} gets the log, {core.last_index - match} entries are left"

    def _put(self, members: Members) -> str:
        """Append a list of members; return "", or the reason to wait."""
        log = self._node.log
        voters = tuple(sorted(i for i, member in members.items() if member.votes))
        log.core.end_steady()
        obstacle = log.core.change_obstacle(log.members.newest.index, voters)
        if not obstacle:
            self._node.put_members(members)
        return obstacle
