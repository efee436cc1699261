"""A broker's settings and commands, for the advice that the log gives."""

from typing import Final

from ledgermq.base.net.tls.names import KEY_NAMES
from ledgermq.dledger.names import Names

BROKER_NAMES: Final = Names(
    entries="messages",
    program="file",
    group="dLegerGroup",
    self_id="dLegerSelfId",
    peers="dLegerPeers",
    peers_value=lambda addresses: ";".join(map("-".join, addresses.items())),
    folder="storePathRootDir",
    data_folder="storePathDLedgerCommitLog",
    file_bytes="mappedFileSizeCommitLog",
    election_timeout="electionTimeoutMinMs",
    secret_file="peerSecretFile",
    without_secret=". For Java's slaves and in an upgrade, see peerAuthMode=permissive",
    needs_certificate="peerNeedsCertificate",
    permissive="peerAuthMode=permissive",
    recover="--bootstrap",
    recover_start="mqbroker --bootstrap",
    recover_help="--bootstrap in mqbroker -h",
    force="add --force",
    set_aside="--set-aside",
    add_member="mqadmin addPeer",
    remove_member="mqadmin removePeer",
    replace_member="mqadmin replacePeer",
    unfence="see mqadmin unfenceStore",
    find_two_groups="See mqadmin doctor",
    restore="Repeat mqadmin restoreStore --from-archive, or restore",
    list_fenced="; mqadmin fencedMessages lists them",
    staging=". For a staging copy, see mqadmin help restoreStore",
    tls=KEY_NAMES,
)
REFILL: Final = BROKER_NAMES.refill
