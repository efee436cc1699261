"""Keys for whom a broker trusts: users, the nodes of its group, slaves, and load balancers."""

# ruff: noqa: RUF009 (a call of key() makes a field)

from dataclasses import dataclass
from pathlib import Path

from ledgermq.base.config import values as v
from ledgermq.base.config.keys import Apply, key
from ledgermq.base.config.paths import path_of
from ledgermq.process.user_keys import UserKeys, initial_user
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.acl.white_addresses import WhiteAddresses
from ledgermq.remoting.proxy_header import NO_BALANCERS, read_balancers


@dataclass(frozen=True, kw_only=True)
class SecurityKeys(UserKeys):
    """A part of `BrokerConfig`."""

    init_authentication_user: Credentials | None = key(
        "initAuthenticationUser", initial_user, None,
        '`{"username":"…","password":"…"}`: a Super user that a master or a new leader creates if'
        " it is missing", apply=Apply.SECRET,
    )  # fmt: skip
    migrate_auth_from_v1_enabled: bool = key(
        "migrateAuthFromV1Enabled", v.boolean, False,
        "A master or a new leader creates a user for each account of plain_acl.yml that has none",
    )  # fmt: skip
    peer_secret_file: Path | None = key(
        "peerSecretFile", path_of, None,
        "File with a secret that all nodes of a group, or a master and its slaves, must know; at"
        " least 32 characters. Without it, brokers with accounts derive one from their keys",
        ours=True, apply=Apply.PATH,
    )  # fmt: skip
    peer_needs_certificate: bool = key(
        "peerNeedsCertificate", v.boolean, False,
        "The other nodes need a certificate of tls.server.trustCertPath with the host that"
        " dLegerPeers gives them; a slave one with its IP address", ours=True,
    )  # fmt: skip
    peer_auth_mode: str = key(
        "peerAuthMode", v.choice("permissive", "enforcing"), "enforcing",
        "enforcing: nodes without the secret or certificate are rejected. permissive: they are"
        " logged, as for Java's slaves, or a group that gets a file node by node",
        ours=True,
    )  # fmt: skip
    proxy_protocol_trusted_addresses: str = key(
        "proxyProtocolTrustedAddresses", v.checked(read_balancers), NO_BALANCERS,
        "Load balancers that may name the client in a PROXY protocol header, as"
        " `10.0.0.5;10.0.1.*`", ours=True, apply=Apply.RESTRICTS,
    )  # fmt: skip

    @property
    def balancers(self) -> WhiteAddresses | None:
        """The patterns in `proxy_protocol_trusted_addresses`; None if it names none."""
        text = self.proxy_protocol_trusted_addresses
        return None if text == NO_BALANCERS else read_balancers(text)
