"""Decides whether a node stops because of a copy of its store, or of its original.

docs/adr/0011 has the rules.
"""

import logging
from collections.abc import Callable, Sequence

from ledgermq.base.log_once import LogOnce
from ledgermq.base.replaced_stores import Record, Side, StoreAt, is_forced, replacement_of

from .config import ServerConfig
from .divergence import has_diverged
from .errors import CallerError
from .ids import Greeting, NodeId
from .peers import Peers
from .raft.core import RaftCore
from .store.member_store import MemberStore

log = logging.getLogger(__name__)


class Fencing:
    """The decisions of one node.

    Attributes:
        heard_ms: when the last message of each peer has arrived; the LogServer sets it.
    """

    def __init__(
        self,
        config: ServerConfig,
        store: MemberStore,
        core: RaftCore,
        peers: Peers,
        *,
        mono_ms: Callable[[], int],
        stop: Callable[[Exception], None],
    ) -> None:
        self._store, self._core, self._peers = store, core, peers
        self._mono_ms, self._stop = mono_ms, stop
        self._lately_ms = config.raft.timing.election_min_ms
        self._once = LogOnce(log)
        self.heard_ms: dict[NodeId, int] = {}
        # Since when all reports of a peer have said that this store's original runs.
        self._original_since_ms: dict[NodeId, int] = {}

    @property
    def own_store(self) -> StoreAt:
        """This store, with the newest list that cannot fence it."""
        version = max(self._core.greeting.version, self._store.lifted_version)
        return StoreAt(self._store.store_id, *version)

    def on_records(self, records: Sequence[Record], source: str) -> None:
        """Fence this store if a record replaces it, unless its group has gone on working."""
        found = replacement_of(self.own_store, records)
        if found is None:
            return
        if is_forced(found, self._core.log.last_term) or not self._has_gone_on(records):
            log.error("%s reports that a leader of term %d replaced this store", source, found.term)
            self._stop(self._store.fence(found))
            return
        self._once.warning(
            "%s reports that a copy has replaced this store, but this node's group has gone on"
            " working. The store is not fenced. %s",
            source,
            self._core.names.find_two_groups,
            key=source,
        )

    def _has_gone_on(self, records: Sequence[Record]) -> bool:
        if has_diverged(self._core, records, self._store.chain_at):
            self._peers.has_diverged = True
            return True
        own, leader = self._core.greeting, self._core.leader
        if leader is None or leader == self._core.self_id:
            return self._has_lease()
        theirs = self._peers.greeting_of(leader)
        newest = theirs if theirs.version > own.version else own
        return self._is_heard(leader) and own.store in newest.stores

    def side_of(self, records: Sequence[Record], *, is_member: bool) -> Side:
        """Return on which side another node is, which has these records."""
        if self._has_lease():
            return Side.SAME if is_member else Side.OTHER
        is_other = not is_member and has_diverged(self._core, records, self._store.chain_at)
        return Side.OTHER if is_other else Side.UNKNOWN

    def hears_original(self, peer: NodeId, copy: Greeting) -> bool:
        """Return whether the original of a store that greets as `peer` takes part in the group."""
        return self._peers.greeting_of(peer).store in copy.originals and self._is_heard(peer)

    def on_report(self, peer: NodeId, source: str, *, hears_original: bool) -> None:
        """Stop an unbound copy whose original runs.

        A single report does not show that: the original may have died a moment ago.
        """
        if not hears_original or not self._core.is_copy:
            self._original_since_ms.pop(peer, None)
            return
        now_ms = self._mono_ms()
        if now_ms - self._original_since_ms.setdefault(peer, now_ms) > 1.5 * self._lately_ms:
            self._stop(
                CallerError(
                    f"this store is a copy, and {source} reports that its original still runs. To"
                    f" move the store, stop the original first{self._core.names.staging}"
                )
            )

    def _has_lease(self) -> bool:
        core = self._core
        return core.leader == core.self_id and self._mono_ms() < core.lease_until_ms

    def _is_heard(self, peer: NodeId) -> bool:
        return peer in self.heard_ms and self._mono_ms() - self.heard_ms[peer] < self._lately_ms
