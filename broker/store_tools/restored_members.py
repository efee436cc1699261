"""Checks that the members of a restored log fit the dLegerPeers of the node that gets it."""

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.group.member_changes import members_in
from ledgermq.broker.queues.queue_snapshot import decode_payload
from ledgermq.broker.state.metadata import Metadata
from ledgermq.dledger.errors import CallerError
from ledgermq.dledger.group_members import read_lists
from ledgermq.dledger.member_list import MemberList, is_no_majority
from ledgermq.dledger.store.ledger import Ledger
from ledgermq.dledger.store.snapshots import Snapshot


def last_voters(ledger: Ledger, snapshot: Snapshot | None) -> MemberList | None:
    """Return the voters of the newest list in a log and its snapshot; None if there is no list."""
    metadata = Metadata()
    if snapshot is not None:
        metadata.restore(decode_payload(snapshot.payload).metadata)
    later = read_lists(ledger, snapshot.index + 1 if snapshot is not None else 0, members_in)
    found = [metadata.members, *(known for known in later if known.is_logged)][-1]
    if found is None:
        return None
    return MemberList(found.index, found.term, {i: m for i, m in found.members.items() if m.votes})


def require_same_members(config: BrokerConfig, archived: MemberList | None) -> None:
    """Check a node that is restored from an archive: it takes its members from dLegerPeers.

    Raises:
        CallerError: the group had other members.
    """
    if archived is not None and archived.members.keys() != config.dleger_peers.keys():
        raise CallerError(
            f"the archived group had the members {', '.join(sorted(archived.members))}, but"
            f" {_configured(config)}. Write dLegerPeers={archived.text} into the file of each"
            " member, with today's addresses, and repeat the restore. For a group with other"
            " members, add --other-members"
        )


def require_recent_backup(config: BrokerConfig, saved: MemberList | None) -> None:
    """Check a node that is restored from a backup: it takes its members from that backup.

    Raises:
        CallerError: these members could elect a second leader beside the group in dLegerPeers.
    """
    if saved is not None and is_no_majority(len(saved.members), len(config.dleger_peers)):
        raise CallerError(
            f"the backup has only the members {', '.join(sorted(saved.members))}, but"
            f" {_configured(config)}. If the group still runs, start this node with an empty store."
            f" To take the group back to the backup, write dLegerPeers={saved.text}"
        )


def _configured(config: BrokerConfig) -> str:
    ids = ", ".join(sorted(config.dleger_peers))
    return f"dLegerPeers in {config.file or 'the configuration'} names {ids}"
