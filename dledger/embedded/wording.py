"""Replaces a broker's settings and commands by a `Node`'s, in the texts of the shared layers.

Those texts arise in threads and in pure code, and some arrive from a peer. So they are changed
where they reach the program: in errors, the status and log records. A test reads all of them.
"""

import logging
import re
from collections.abc import Callable

from ledgermq.base.errors import LedgerMQError

from .errors import NodeError

# The first matching phrase wins.
PHRASES = {
    "; mqadmin fencedMessages lists them": "",
    "see mqadmin unfenceStore": "rename its file fenced-… to unfenced-…",
    "See mqadmin doctor": "Check whether two groups run",
    ". For a staging copy, see mqadmin help restoreStore": "",
    "Repeat mqadmin restoreStore --from-archive, or restore": "Restore",
    "mqadmin addPeer": "add_member()",
    "mqadmin removePeer": "remove_member()",
    "mqadmin replacePeer": "add_member(replaces=…)",
    "repeat this command": "repeat this call",
    "see --bootstrap in mqbroker -h": "see the argument recover",
    "mqbroker --bootstrap": "recover=True",
    "--bootstrap": "recover=True",
    "add --force": "pass recover='force'",
    "add --set-aside": "pass recover='force'",
    "--set-aside": "recover='force'",
    "into its file": "into its program",
    "into the file of": "into the program of",
    "(dLegerGroup)": "(one of the two is a broker)",
    "dLegerGroup": "group",
    "dLegerPeers": "peers",
    "dLegerSelfId": "name",
    "mappedFileSizeCommitLog": "file_bytes",
    "storePathRootDir": "folder",
    "storePathDLedgerCommitLog": "folder",
    "peerSecretFile": "secret_file",
    "(peerNeedsCertificate)": "(cert_file)",
    " (peerAuthMode=permissive)": "",
    "with ASYNC_FLUSH": "without fsync",
    "acknowledged messages": "acknowledged entries",
    "all messages": "all entries",
    "the messages that": "the entries that",
    "messages that only": "entries that only",
    ", which only brokers and mqproxy accept, and only from proxyProtocolTrustedAddresses": "",
    " (tls.server.mode=enforcing). Turn TLS on: in Java with -Dtls.enable=true, in Python with"
    " tls=True": ". Open all nodes with tls",
    " (tls.server.need.client.auth)": "",
    "tls.server.mode": "the argument tls",
    "tls.server.certPath": "cert_file",
    "tls.client.certPath": "cert_file",
    "tls.server.keyPath": "key_file",
    "tls.client.keyPath": "key_file",
    "tls.server.trustCertPath": "ca_file",
    "trustCertPath": "ca_file",
    "tls.server.keyPassword does not open": "key_file has a password:",
    "Set the password with which that file was written": "Remove it: openssl pkey",
}
_PHRASE = re.compile("|".join(map(re.escape, PHRASES)))
_PEERS = re.compile(r"(?<=dLegerPeers=)[^\s,]+")
# A member in the format of dLegerPeers. The name may contain "-", and so may a hostname.
_PEER = re.compile(r"([^;]+(?=-(?:\[|[\d.]+:|localhost:))|[^;]+?)-([^;]+);?")
_SHARED_LOGGERS = "ledgermq.dledger.", "ledgermq.base.net.tls.", "ledgermq.base.watched_files"


def reworded(text: str) -> str:
    """Return a text for the user of a `Node`."""
    text = _PEERS.sub(lambda found: repr(dict(_PEER.findall(found[0]))), text)
    return _PHRASE.sub(lambda found: PHRASES[found[0]], text)


def reword_logs() -> Callable[[], None]:
    """Reword the log records of the shared layers, until the returned function is called."""

    def reword(record: logging.LogRecord) -> bool:
        record.msg, record.args = reworded(record.getMessage()), None
        error = record.exc_info[1] if record.exc_info else None
        if isinstance(error, LedgerMQError) and not isinstance(error, NodeError):
            record.exc_info = None  # the line has its text
        return True

    names = [
        name for name in list(logging.root.manager.loggerDict) if name.startswith(_SHARED_LOGGERS)
    ]
    for name in names:
        logging.getLogger(name).addFilter(reword)

    def undo() -> None:
        for name in names:
            logging.getLogger(name).removeFilter(reword)

    return undo
