"""Decides who a peer is. A member is an id and the store that the log binds to it (docs/adr/0004).

- A vote or an ack counts only if the newest member list has the sender's store id. Any other store
  counts as DAMAGED, until a member list binds it and a leader admits it.
- Two member lists belong to the same incarnation of a group if they have a store id in common. A
  restore changes all store ids, so it starts a new incarnation. A node whose store id is in its own
  member list follows no leader of another incarnation.
- A copy of a store has a new store id. It counts as LOST while the member list names its original.

Addresses and the claims in a greeting only decide which stores may connect. Below, "the list" is
this node's newest member list. docs/internals/glossary.md defines the other terms.
"""

from enum import Enum, auto
from typing import NamedTuple

from ledgermq.dledger.ids import NONE, Greeting, NodeId, Standing

from .effects import BindStores
from .state import RaftState


class Verdict(Enum):
    """Whether a store may connect under a member id."""

    ACCEPTED = auto()
    # The member list has another store id, or another address, for this member.
    REPLACED = auto()
    OTHER_INCARNATION = auto()
    # Another store is connected under this member id, and stays connected.
    OCCUPIED = auto()
    # The peer has a newer member list, which replaces this node's own store.
    OUTDATED = auto()


class Holder(NamedTuple):
    """The store that is connected under a member id, and the state of its connections.

    Attributes:
        is_heard: it has a connection to this member.
        is_up: this member's connection to it is up, and was opened for the listed address of the
            second store that claims the id.
        has_moved: that connection reached it at another address than the listed one.
    """

    greeting: Greeting
    is_heard: bool
    is_up: bool
    has_moved: bool


def store_of(s: RaftState, node: NodeId) -> str:
    """Return a member's present store id: this node's own, or that of the last greeting."""
    if node == s.config.self_id:
        return s.store
    return s.greetings[node].store if node in s.greetings else ""


def is_named(s: RaftState, node: NodeId) -> bool:
    """Return whether the member list has a member's present store id."""
    return s.binding.stores.get(node, "") == store_of(s, node)


def is_displaced(s: RaftState, node: NodeId) -> bool:
    """Return whether the member list has a different store id for a member than its present one."""
    return node in s.binding.stores and not is_named(s, node)


def is_copy(s: RaftState, node: NodeId) -> bool:
    """Return whether a member's present store is a copy of the one in the member list."""
    is_own = node == s.config.self_id
    originals = s.originals if is_own else s.greetings.get(node, Greeting()).originals
    return s.binding.stores.get(node) in originals


def is_restored(s: RaftState) -> bool:
    """Return whether this store is from a backup or an archive, and no entry has bound it yet."""
    self_id = s.config.self_id
    return s.standing is Standing.LOST and not is_named(s, self_id) and not is_copy(s, self_id)


def counted_standing(s: RaftState, peer: NodeId, reported: Standing) -> Standing:
    """Return the standing with which a peer's vote or ack counts.

    Restored stores are LOST, and the list from the backup names none of them. They count as LOST
    for each other, so that all of them together can start a new incarnation. A copy counts as LOST
    for all, so that any number of stores can move at once.
    """
    is_lost = reported is Standing.LOST and (is_restored(s) or is_copy(s, peer))
    return Standing.DAMAGED if is_displaced(s, peer) and not is_lost else reported


def check_own_store(s: RaftState) -> None:
    """Stop being a MEMBER if the list names another store, so that a leader may bind this one.

    A sole voter stays one, because no other node could admit it.
    """
    is_stale = s.standing is Standing.MEMBER and is_displaced(s, s.config.self_id)
    if is_stale and s.config.peers:
        s.standing = Standing.DAMAGED


# --- greetings --------------------------------------------------------------------------------


def own_greeting(s: RaftState) -> Greeting:
    """Return what this member tells the others about itself."""
    self_id, stores = s.config.self_id, s.binding.stores
    named = {stores[voter] for voter in s.config.voters if voter in stores}
    if stores.get(self_id) in {s.store, *s.originals}:
        named |= {s.store, stores[self_id]}
    is_new = s.standing is not Standing.MEMBER or is_displaced(s, self_id)
    version = s.binding.term, s.binding.index
    originals = s.originals if is_new else frozenset()
    return Greeting(s.store, is_new, version, frozenset(named), originals)


def may_follow(own: Greeting, other: Greeting) -> bool:
    """Return whether both nodes are of one incarnation, or this node's store is not bound yet."""
    return not own.is_named or not own.stores.isdisjoint(other.stores)


def trusts(s: RaftState, peer: NodeId) -> bool:
    """Return whether a peer may get this member's vote, or lead it."""
    if is_named(s, peer):
        return True
    return may_follow(own_greeting(s), s.greetings.get(peer, Greeting()))


def judge(s: RaftState, peer: NodeId, other: Greeting, *, is_reached: bool) -> Verdict:
    """Return whether a store may connect. The verdict informs operators; no quorum uses it.

    Args:
        s: this member.
        peer: the id that the store claims.
        other: its greeting.
        is_reached: it is the store that answers at the listed address.
    """
    own, named = own_greeting(s), s.binding.stores.get(peer)
    if named == other.store:
        return Verdict.ACCEPTED
    if other.is_named and not may_follow(own, other):
        return Verdict.OTHER_INCARNATION
    # This node's member list may be outdated: the sender has a newer one, or it is uncommitted.
    is_open = other.version > own.version or s.commit < s.binding.index
    # A new learner has no store id yet, so only its address tells it from a former machine.
    is_free = named is None and (is_reached or peer not in s.config.learners)
    return Verdict.ACCEPTED if other.is_new or is_open or is_free else Verdict.REPLACED


def judge_place(
    s: RaftState, peer: NodeId, other: Greeting, holder: Holder | None, listed: str
) -> Verdict:
    """Return whether a store that `judge` accepts may take the connections of its id now.

    Args:
        s: this member.
        peer: the id that the store claims.
        other: its greeting.
        holder: the store that has these connections, if any.
        listed: the store id that the peer's newer member list has for this node; "" if none.
    """
    if holder is not None and _is_occupied(s, peer, other, holder):
        return Verdict.OCCUPIED
    # The peer accepts this store while its newer list is uncommitted, so this node must refuse.
    is_outdated = listed not in {"", s.store} and not own_greeting(s).is_new
    return Verdict.OUTDATED if is_outdated else Verdict.ACCEPTED


def _is_occupied(s: RaftState, peer: NodeId, other: Greeting, holder: Holder) -> bool:
    """Return whether the connected store keeps its connections when a second one claims its id.

    Otherwise the two would disconnect each other forever. The connected store stays if it leads,
    responds at the member's address, or has a newer member list of the same incarnation. A restored
    node prefers a restored peer to an old one, which would not vote for it.
    """
    held = holder.greeting
    if held.store == other.store:
        return False
    if holder.is_heard and s.leader == peer:
        return True
    if is_restored(s) and held.is_new != other.is_new:
        return held.is_new and holder.is_heard
    # A store that has moved to another address yields to the newcomer, unless that is new.
    if holder.is_up and (not holder.has_moved or other.is_new):
        return True
    is_newer = held.version > other.version and not held.stores.isdisjoint(other.stores)
    return is_newer and holder.is_heard


# --- the leader binds stores ------------------------------------------------------------------


def awaits_binding(s: RaftState, node: NodeId) -> bool:
    """Leader: return whether an entry must name this store before it becomes a MEMBER.

    A group binds its first stores when all its members are up. A bootstrap does not wait for the
    members that are down.
    """
    if not s.can_bind or is_named(s, node):
        return False
    if s.binding.index != NONE:
        return True
    present = [peer for peer in s.config.receivers if peer in s.linked or peer in s.granted]
    is_whole = s.bootstraps or len(present) == len(s.config.receivers)
    return is_whole and bool(present) and all(peer in s.greetings for peer in present)


def bind_electors(s: RaftState) -> None:
    """New leader with an unbound store: bind it and its electors' stores, before any message.

    After a bootstrap, the list also records the stores that the group has given up.
    """
    if awaits_binding(s, s.config.self_id):
        restored = {v for v, grant in s.granted.items() if grant.standing is Standing.LOST}
        _bind(s, [v for v in s.granted if v in restored or not is_displaced(s, v)])
    elif s.bootstraps and s.binding.index != NONE:
        s.emit(BindStores(s.term, {}))


def bind_followers(s: RaftState) -> None:
    """Leader: bind the filled stores, and those of MEMBERs that the list has no store id for.

    A filled store is not a MEMBER yet (`check_own_store`), so the entry only removes the old
    store's vote. The new store's vote counts once the entry is committed and the leader admits it.
    """
    if s.transfer_target is not None:
        return
    if s.standing is not Standing.MEMBER and awaits_binding(s, s.config.self_id):
        bind_electors(s)  # a retry: the disk was full
    elif s.commit >= s.first_to_commit:
        unbound = [i for i, p in s.progress.items() if p.is_admitted and i not in s.binding.stores]
        _bind(s, unbound + [i for i, p in s.progress.items() if p.is_filled(s.commit)])


def _bind(s: RaftState, peers: list[NodeId]) -> None:
    """Bind this node's store and those of the peers.

    One entry binds at most one copied store, so that consecutive lists have a store id in common.
    """
    nodes = [node for node in (s.config.self_id, *sorted(peers)) if awaits_binding(s, node)]
    copy = next((node for node in nodes if is_copy(s, node)), None)
    if stores := {n: store_of(s, n) for n in nodes if n == copy or not is_copy(s, n)}:
        s.emit(BindStores(s.term, stores))
