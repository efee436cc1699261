"""RocketMQ's keys that limit who may do what, or how much, and that a server here does not obey.

A server that ignored one would serve those whom its operator has shut out. So it refuses to start
with such a key, unless the value limits nothing.
"""

from difflib import get_close_matches
from typing import Final, NamedTuple

from ledgermq.base.net.tls.settings import KEYS as TLS_KEYS


class Restriction(NamedTuple):
    """One key.

    Attributes:
        harmless: the value with which RocketMQ limits nothing, its default.
        means: what other values ask for.
        instead: what to do, as a sentence.
    """

    harmless: str
    means: str
    instead: str


_ACCOUNTS: Final = (
    "Write aclEnable=true and the accounts into plain_acl.yml"
    " (docs/by-hand.md), then remove this line"
)
_NO_USERS: Final = f"Only brokers and mqproxy have users. {_ACCOUNTS}"
_NO_EXCEPTIONS: Final = "Every request is checked: give its clients a user, and remove the line"
_CERTIFICATE: Final = "Write the key {} (docs/by-hand.md)"
_NO_SUBSTITUTE: Final = "Nothing here replaces it: remove the line if the broker may run without"

RESTRICTIONS: Final[dict[str, Restriction]] = {
    "authenticationEnabled": Restriction("false", "only known users are served", _NO_USERS),
    "authenticationWhitelist": Restriction("", "some requests need no user", _NO_EXCEPTIONS),
    "authorizationEnabled": Restriction("false", "users need permissions", _NO_USERS),
    "authorizationWhitelist": Restriction("", "some requests need no rule", _NO_EXCEPTIONS),
    "coldDataFlowControlEnable": Restriction(
        "false", "consumers that read old messages are slowed down", _NO_SUBSTITUTE
    ),
    "disableConsumeIfConsumerReadSlowly": Restriction(
        "false", "consumer groups that are far behind are stopped", _NO_SUBSTITUTE
    ),
    "enableACL": Restriction(
        "false",
        "only known accounts are served",
        "Remove this line: authenticationEnabled=true does that with users, and aclEnable=true with"
        " the accounts of a file (docs/by-hand.md)",
    ),
    "enableNetWorkFlowControl": Restriction(
        "false", "pulls are refused when the network is busy", _NO_SUBSTITUTE
    ),
    "haFlowControlEnable": Restriction(
        "false", "slaves get at most maxHaTransferByteInSecond", _NO_SUBSTITUTE
    ),
    "minInSyncReplicas": Restriction(
        "1",
        "sends are refused while fewer brokers have the log",
        "A group of conf/dledger refuses sends without a majority. Remove the line if"
        " SLAVE_NOT_AVAILABLE in the responses is enough",
    ),
    "rejectPullConsumerEnable": Restriction(
        "false", "consumers that pull by themselves are refused", _NO_SUBSTITUTE
    ),
    "startAcceptSendRequestTimeStamp": Restriction(
        "0", "sends are refused until then", "Remove the line, and start the broker at that time"
    ),
    "timerCongestNumEachSlot": Restriction(
        "2147483647", "timer messages are refused when many are due at once", _NO_SUBSTITUTE
    ),
    "tls.ciphers": Restriction(
        "", "only these ciphers are accepted", "OpenSSL's defaults are served: remove the line"
    ),
    "tls.protocols": Restriction(
        "", "only these versions are accepted", "TLS 1.2 and 1.3 are served: remove the line"
    ),
    "tlsCertPath": Restriction(
        "", "clients check this certificate", _CERTIFICATE.format("tls.server.certPath")
    ),
    "tlsKeyPath": Restriction(
        "", "clients check its certificate", _CERTIFICATE.format("tls.server.keyPath")
    ),
    "tlsTestModeEnable": Restriction(
        "true",
        "clients check the certificate",
        _CERTIFICATE.format("tls.server.certPath"),
    ),
    "useTLS": Restriction(
        "false", "this process connects to others by TLS only", _CERTIFICATE.format("tls.enable")
    ),
}


# Supported keys that restrict access.
_GUARDS: Final = ("aclEnable", "bindAddress", "peerSecretFile", "peerNeedsCertificate", *TLS_KEYS)
_BY_LOWER_CASE: Final = {name.lower(): name for name in (*_GUARDS, *RESTRICTIONS)}
_LIKENESS: Final = 0.8


def why_misspelt(key: str, value: str) -> str:
    """Return why a server cannot start with an unknown key: it resembles a restriction."""
    found = get_close_matches(key.lower(), _BY_LOWER_CASE, n=1, cutoff=_LIKENESS)
    if not found or value.strip().lower() in {"", "false"}:
        return ""
    return (
        f"{key} is no key. {_BY_LOWER_CASE[found[0]]}, which it resembles, keeps others out, so"
        " this line is not ignored: correct it, or remove it"
    )


def why_refused(key: str, value: str) -> str:
    """Return why a server cannot start with this setting, and what to write; "" if it can."""
    found = RESTRICTIONS.get(key)
    if found is None or value.strip().lower() in {"", found.harmless}:
        return ""
    return (
        f"{key} is {value!r}, so {found.means}, and ledgermq does not obey this key."
        f" {found.instead}"
    )
