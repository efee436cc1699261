"""The findings of `mqadmin doctor` about certificates and access rules."""

from collections.abc import Iterator, Mapping

from ledgermq.base.errors import LedgerMQError
from ledgermq.base.net.dial import TlsError
from ledgermq.remoting.bodies.route import (
    CERTIFICATE_ENDS,
    HAS_ACCOUNTS,
    IS_OPEN,
    NOT_IN_EFFECT,
    OPEN_METRICS,
)

from .finding import Finding


def findings(tables: Mapping[str, Mapping[str, str]]) -> Iterator[Finding]:
    """Yield one finding for each text in the servers' statuses; servers often share their files."""
    for text, servers in _servers_by_text(tables, NOT_IN_EFFECT).items():
        yield Finding(
            f"a changed file is not in effect at {servers}",
            "It cannot be used, so the old certificate or the old accounts stay valid. After a"
            " restart the server would not work",
            text,
            "Correct the file or its permissions; the server keeps trying to load it",
        )
    for text, servers in _servers_by_text(tables, CERTIFICATE_ENDS).items():
        yield Finding(
            f"the certificate in use at {servers} needs renewal",
            "After its end no new connection opens, and running clients stop at the next failover",
            text,
            "Replace the certificate and its key, and check the job that should have renewed them",
        )
    if servers := _servers_by_text(tables, OPEN_METRICS).get("true", ""):
        yield Finding(
            f"anyone can read the metrics of {servers}",
            "They have accounts, but their metrics show the names and counts of all topics",
            "these servers have no metricsToken",
            "Run ledgermq init FOLDER, and follow its steps. Without such a folder, set that key at"
            " all servers, and give it to Prometheus (docs/operate.md)",
        )
    exposed = _servers_by_text(tables, IS_OPEN).get("true")
    if exposed and any(HAS_ACCOUNTS in table for table in tables.values()):
        yield Finding(
            f"anyone can change the routes at {exposed}",
            "The brokers have accounts, but a broker without keys can register under their name,"
            " and then gets the messages of all producers",
            "these name servers have no innerClientAuthenticationCredentials",
            "Copy that line from the brokers' files into theirs, and restart them one by one. With"
            " file accounts, give them aclEnable=true and the brokers' plain_acl.yml instead",
        )


def _servers_by_text(tables: Mapping[str, Mapping[str, str]], key: str) -> dict[str, str]:
    found: dict[str, list[str]] = {}
    for server, table in tables.items():
        for text in table.get(key, "").splitlines():
            found.setdefault(text, []).append(server)
    return {text: ", ".join(servers) for text, servers in found.items()}


def is_handshake_error(error: LedgerMQError) -> bool:
    """Whether a server has responded, but no TLS connection was possible."""
    return isinstance(error.__cause__, TlsError) and not error.__cause__.was_closed


def failed_handshake(kind: str, address: str, error: LedgerMQError) -> Finding:
    """Return the finding for an error for which `is_handshake_error` is true."""
    return Finding(
        f"the {kind} {address} runs, but no TLS connection with it is possible",
        "Its certificate or that of this program has expired or is not trusted, or it has no TLS",
        str(error),
        "Replace an expired certificate and its key; a restart is not necessary. Otherwise compare"
        " the keys tls.* of both sides (docs/security.md)",
    )
