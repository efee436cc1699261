"""Refuses a start that would take the place of a living group (docs/adr/0011).

Copied and restored stores, and a node with --bootstrap, can form a group of their own. That group
would take the routes of their brokerName, and could fence the stores from which it was copied.
"""

from collections.abc import Collection, Mapping

from ledgermq.base.net.addresses import join_address
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.registration import Registrar
from ledgermq.broker.services import BrokerService
from ledgermq.dledger.errors import CallerError
from ledgermq.dledger.raft.effects import Role
from ledgermq.dledger.server import LogServer
from ledgermq.remoting.bodies.route import NODE, PEERS, ROLE, STORE, UNREACHABLE, match_indexes


def find_rival(
    self_id: str, members: Collection[str], running: Mapping[str, Mapping[str, str]]
) -> str | None:
    """Describe the node that shows that another group serves this brokerName; None if none does.

    Args:
        self_id: the id of the starting node.
        members: the ids whose leadership it may follow.
        running: the status of the registered nodes that respond, by address.
    """
    ids = {address: status[NODE] for address, status in running.items() if NODE in status}
    leaders = [address for address in ids if running[address].get(ROLE) == Role.LEADER.name]
    twins = [address for address, node in ids.items() if node == self_id]
    if leaders and twins:
        return f"its {self_id} runs at {twins[0]}"
    strangers = (f"{ids[at]} leads it at {at}" for at in leaders if ids[at] not in members)
    return next(strangers, None)


class RivalCheck(BrokerService):
    """Asks the registered nodes before this one joins; silent ones do not count."""

    def __init__(self, config: BrokerConfig, log: LogServer, registrar: Registrar) -> None:
        self._config, self._log, self._registrar = config, log, registrar

    async def prepare(self) -> None:
        """Raise CallerError if the start is refused."""
        log, members = self._log, list[str](self._log.members.now)
        if log.core.is_copy:
            await self._check_addresses()
            reason = "this store is a copy"
            if log.config.bootstrap:
                reason, members = f"{reason}, and the node has --bootstrap", []
        elif log.core.is_restored and not log.replaces_old_stores:
            reason = "this store was restored without --fence-old"
        elif log.config.bootstrap and not log.config.force:
            reason = "this node has --bootstrap"
        else:
            return
        config, running = self._config, await self._registrar.statuses()
        self_id = config.dleger_self_id
        if log.core.is_copy and not log.config.bootstrap:
            # The leader may have joined while this store was away.
            members += (s[NODE] for s in running.values() if self_id in match_indexes(s))
        elif log.core.is_copy:
            members += (s[NODE] for s in running.values() if self._has_moved_ahead(s))
        originals = log.core.greeting.originals
        twins = (
            f"its original runs at {at}" for at, s in running.items() if s.get(STORE) in originals
        )
        if rival := find_rival(self_id, members, running) or next(twins, None):
            raise CallerError(
                f"{reason}, but the group {config.broker_name} still works: {rival}. For a"
                " rehearsal, set another namesrvAddr or brokerName. To replace that node or its"
                " group, stop it first"
            )

    def _has_moved_ahead(self, status: Mapping[str, str]) -> bool:
        """Return whether a node leads on a new store, and expects this node at its new address."""
        self_id, members = self._config.dleger_self_id, self._log.members
        place = f"{self_id} at {join_address(*self._config.dleger_peers[self_id])}"
        is_expected = place in status.get(UNREACHABLE, "").split(", ")
        return is_expected and status.get(STORE) not in members.newest.binding.stores.values()

    async def _moves_last(self) -> bool:
        """Return whether the running members' files have all its addresses, except its own."""
        stores = self._log.members.newest.binding.stores.values()
        running = [s for s in (await self._registrar.statuses()).values() if s.get(STORE) in stores]
        known = {peer for status in running for peer in status.get(PEERS, "").split(";")}
        peers = self._config.dleger_peers
        new = [i for i, place in peers.items() if f"{i}-{join_address(*place)}" not in known]
        return len(peers) > 1 and new == [self._config.dleger_self_id]

    async def _check_addresses(self) -> None:
        """Refuse a copy that is configured for other machines than it would connect to."""
        listed = self._log.members.newest
        places = {member[:2] for member in listed.members.values()}
        is_elsewhere = len(places) > 1 and places.isdisjoint(self._config.dleger_peers.values())
        if is_elsewhere and not await self._moves_last():
            raise CallerError(
                f"this store is a copy, and its log has the members {listed.text}, but dLegerPeers"
                " has none of these addresses. To join these members, write them into dLegerPeers."
                " If the whole group has moved, start each node once with --bootstrap. For a"
                " staging copy, see mqadmin help restoreStore"
            )
