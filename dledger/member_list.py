"""The member list of a group: member ids, addresses and store ids.

A group starts with the members in dLegerPeers. The first change in the running group appends a list
to the log. From then on the newest list in the log is used. dLegerPeers then matters only to a node
that has lost its store. Before that change, the log's lists only record store ids.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from ledgermq.base.net.addresses import join_address
from ledgermq.base.replaced_stores import Move, Record, StoreAt, merged, moves_in, stores_in

from .ids import NONE, Binding, NodeId, Standing
from .names import Names


class Member(NamedTuple):
    """One member.

    Attributes:
        host: address at which the other members connect to it.
        port: port at that address.
        store_id: id of its store; "" if unknown.
        votes: False until a new member has copied the log.
    """

    host: str
    port: int
    store_id: str = ""
    votes: bool = True


Members = dict[NodeId, Member]


class MemberList(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """A list of members, with index and term of the entry that contains it.

    The list in the configuration file has the index NONE.

    Attributes:
        from_file: only its store ids apply; each node takes the members from its configuration.
        replaced: the stores that this list replaces; in a snapshot, those of earlier lists too.
        moved: the moves among them, with their further fields.
    """

    index: int
    term: int
    members: Members
    from_file: bool = False
    replaced: tuple[StoreAt, ...] = ()
    moved: tuple[Move, ...] = ()

    @property
    def records(self) -> tuple[Record, ...]:
        """The records of `replaced` and `moved`."""
        return merged(self.replaced, self.moved)

    def with_records(self, records: Sequence[Record]) -> MemberList:
        """Return this list with other records."""
        return msgspec.structs.replace(self, replaced=stores_in(records), moved=moves_in(records))

    def after(self, earlier: MemberList | None) -> MemberList:
        """Return this list as a snapshot keeps it: with the records of the earlier ones."""
        return self.with_records(merged(earlier.records if earlier else (), self.records))

    @property
    def is_logged(self) -> bool:
        """Whether the members are from the log, not from the configuration file."""
        return self.index != NONE and not self.from_file

    @property
    def binding(self) -> Binding:
        """The store ids in the list, by member."""
        stores = {i: member.store_id for i, member in self.members.items() if member.store_id}
        return Binding(self.term, self.index, stores)

    def applied_to(self, configured: MemberList) -> MemberList:
        """Return the members of a configuration file, with the store ids of this list."""
        members = with_stores(configured.members, self.binding.stores)
        return MemberList(self.index, self.term, members, from_file=True)

    @property
    def group(self) -> tuple[tuple[NodeId, ...], tuple[NodeId, ...]]:
        """The voters and the learners, sorted."""
        ids = sorted(self.members)
        voters = tuple(i for i in ids if self.members[i].votes)
        return voters, tuple(i for i in ids if not self.members[i].votes)

    @property
    def text(self) -> str:
        """The members in the format of dLegerPeers."""
        return ";".join(f"{i}-{join_address(*m[:2])}" for i, m in sorted(self.members.items()))

    def setting(self, names: Names) -> str:
        """Return how an operator configures these members."""
        addresses = {str(i): join_address(*m[:2]) for i, m in sorted(self.members.items())}
        return f"{names.peers}={names.peers_value(addresses)}"

    def encode(self) -> str:
        """Encode the list for the HELLO between members."""
        return msgspec.json.encode(self).decode()


def configured(members: dict[NodeId, tuple[str, int]]) -> MemberList:
    """Return the list for the members in the configuration file."""
    return MemberList(NONE, NONE, {i: Member(*address) for i, address in members.items()})


def with_stores(members: Members, stores: Mapping[NodeId, str]) -> Members:
    """Return the members with these store ids; the other members keep theirs."""
    return {i: m._replace(store_id=stores.get(i, m.store_id)) for i, m in members.items()}


def replaced_stores(
    before: Mapping[NodeId, str], after: Mapping[NodeId, str], *, gives_up: bool
) -> list[str]:
    """Return the store ids in `before` whose members have a different store id in `after`.

    With `gives_up`, include the store ids of members that `after` lacks. Otherwise such a member
    was only removed, and may be added again with its store.
    """
    return [
        store
        for i, store in sorted(before.items())
        if (after[i] != store if i in after else gives_up)
    ]


def is_no_majority(count: int, voters: int) -> bool:
    """Return whether `count` is at most half of `voters`.

    Each dLegerPeers must name more nodes than that. If all nodes in a dLegerPeers are empty, they
    start a new group, and a minority of lost disks must not cause that (docs/adr/0002, R8).
    """
    return 2 * count <= voters


def unsafe_removals(stored: Collection[str], configured: Collection[str]) -> list[str]:
    """Return the stored members that a configuration lacks, unless it may lack them.

    It may lack one, because any majorities of both lists then share a node. But a node that remains
    alone would lead at once, even if its configuration is a mistake.
    """
    missing = sorted({*stored} - {*configured})
    return missing if len(missing) > 1 or len(stored) == 2 else []


def standing_after_loss(last: tuple[int, int], lists: Iterable[tuple[int, int]]) -> Standing:
    """Return the standing of a store whose log may have lost its end (docs/adr/0002, R5).

    Any number of LOST voters may elect together, so they must not have lost a member list: they
    would mistake the votes of an older list's voters for a unanimous election.

    Args:
        last: term and index of the log's last entry.
        lists: term and index of each saved list. A node saves a list before it writes the entry.
    """
    return Standing.DAMAGED if any(entry > last for entry in lists) else Standing.LOST


def decode_list(text: str) -> MemberList | None:
    """Decode the text of `MemberList.encode`; return None for any other text."""
    try:
        return msgspec.json.decode(text, type=MemberList)
    except msgspec.DecodeError:
        return None


def to_json(lists: tuple[MemberList, ...]) -> Any:
    """Convert lists to values for `json`."""
    return msgspec.to_builtins(lists)


def from_json(value: Any) -> tuple[MemberList, ...]:
    """Convert the result of `to_json` back to lists.

    Raises:
        ValueError: the value has another form.
    """
    return msgspec.convert(value, tuple[MemberList, ...])
