"""What the other nodes of a group, or the slaves of a master, must prove."""

import logging
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from ledgermq.base.errors import CallerError
from ledgermq.base.net.tls.contexts import client_tls, server_tls
from ledgermq.base.net.tls.shared_secret import SharedSecret, derived_secret, read_secrets
from ledgermq.dledger.rpc.rollout import Rollout
from ledgermq.dledger.rpc.security import PeerSecurity
from ledgermq.process.user_keys import INNER_KEY
from ledgermq.remoting.acl.access import Access

from .fields import BrokerConfig
from .log_names import BROKER_NAMES

log = logging.getLogger(__name__)

# An empty file in the store: the rollout of the derived secret is complete.
_MARK: Final = "peer-secret-enforced"
_DERIVED_NAMES: Final = replace(BROKER_NAMES, secret_file=INNER_KEY)


def peer_security(config: BrokerConfig, access: Access) -> PeerSecurity:
    """Read the secret and the certificates; see also `with_rollout`.

    Raises:
        CallerError: a file is missing or wrong, certificates are needed without TLS, or a node
            with accounts can have no secret.
    """
    needs_certificate = config.peer_needs_certificate
    is_enforced = config.peer_auth_mode == "enforcing"
    has_tls = config.tls["tls.server.mode"] != "disabled"
    client = client_tls(config.tls, checks_host=needs_certificate and is_enforced)
    if needs_certificate and not (has_tls and client):
        raise CallerError(
            "peerNeedsCertificate=true needs TLS. Set tls.server.mode and the certificates as"
            " docs/by-hand.md says, and not tls.enable=false"
        )
    auth = ("require" if is_enforced else "optional") if needs_certificate else ""
    return PeerSecurity(
        server=server_tls(config.tls, client_auth=auth),
        client=client,
        secret=_secret(config, access),
        needs_certificate=needs_certificate,
        is_enforced=is_enforced,
        refusal=config.refusal,
        names=BROKER_NAMES if config.peer_secret_file else _DERIVED_NAMES,
    )


def _secret(config: BrokerConfig, access: Access) -> SharedSecret | None:
    path, is_enforced = config.peer_secret_file, config.peer_auth_mode == "enforcing"

    def read() -> list[bytes]:
        # While a group changes to a file, the nodes without it still demand the derived secret.
        keys = () if path and is_enforced else access.server_keys
        derived = [derived_secret(one.access_key, one.secret_key) for one in keys]
        return [*(read_secrets(path) if path else ()), *derived]

    if path or access.server_keys:
        return SharedSecret(read)
    if not (access.enabled and is_enforced) or config.peer_needs_certificate:
        return None
    if config.in_group or config.is_slave:
        raise CallerError(
            f"with accounts, the brokers named {config.broker_name} need a secret for their"
            " replication. Give plain_acl.yml an account with `admin: true` and no lists of"
            " permissions, or set peerSecretFile (docs/by-hand.md)"
        )
    return SharedSecret(read)  # It is empty, so no slave can prove it.


def with_rollout(security: PeerSecurity, config: BrokerConfig, *, is_new: bool) -> PeerSecurity:
    """Let a derived secret wait for the other nodes, unless they have all proved it before.

    Args:
        is_new: the broker has no store yet. Such a node does not wait, nor does any master.
    """
    mark = config.store_path_root_dir / _MARK
    if not (config.has_accounts and security.is_enforced):
        with suppress(OSError):
            mark.unlink()  # after a rollback, the next upgrade waits again
        return security if config.peer_secret_file else replace(security, rollout=Rollout(None))
    if config.peer_secret_file or not (config.in_group or config.is_slave):
        return security
    if is_new and config.in_group:
        _save(mark)
    elif not mark.exists():
        return replace(security, rollout=Rollout(partial(_save, mark)))
    return security


def _save(mark: Path) -> None:
    log.info("from now on, only nodes that know the secret may take part in the replication")
    try:
        mark.touch()
    except OSError as e:
        log.warning("%s: %s. After a restart, all nodes must prove the secret again", mark, e)
