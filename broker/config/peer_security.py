"""What the other nodes of a group, or the slaves of a master, must prove."""

from ledgermq.base.errors import CallerError
from ledgermq.base.net.tls.contexts import client_tls, server_tls
from ledgermq.base.net.tls.shared_secret import SharedSecret
from ledgermq.dledger.rpc.security import PeerSecurity

from .fields import BrokerConfig
from .log_names import BROKER_NAMES


def peer_security(config: BrokerConfig) -> PeerSecurity:
    """Read the secret and the certificates.

    Raises:
        CallerError: a file is missing or wrong, or certificates are needed without TLS.
    """
    needs_certificate, path = config.peer_needs_certificate, config.peer_secret_file
    is_enforced = config.peer_auth_mode == "enforcing"
    has_tls = config.tls["tls.server.mode"] != "disabled"
    client = client_tls(config.tls, checks_host=needs_certificate and is_enforced)
    if needs_certificate and not (has_tls and client):
        raise CallerError(
            "peerNeedsCertificate=true needs TLS. Set tls.server.mode and the certificates as"
            " docs/security.md says, and not tls.enable=false"
        )
    auth = ("require" if is_enforced else "optional") if needs_certificate else ""
    return PeerSecurity(
        server=server_tls(config.tls, client_auth=auth),
        client=client,
        secret=SharedSecret(path) if path else None,
        needs_certificate=needs_certificate,
        is_enforced=is_enforced,
        names=BROKER_NAMES,
    )
