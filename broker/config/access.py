"""The access control that a broker's configuration asks for."""

import logging
import os
from pathlib import Path

from ledgermq.base.confidential import Confidential
from ledgermq.base.errors import CallerError, PeerError
from ledgermq.base.private_files import GROUP_AND_OTHERS, close, close_folder
from ledgermq.process.user_keys import INNER_KEY
from ledgermq.remoting.acl.access import Access, secret_warning
from ledgermq.remoting.acl.rule_files import FILE, RuleFiles, find_folder
from ledgermq.remoting.acl.users import User, user_of

from .fields import BrokerConfig

log = logging.getLogger(__name__)


def read_access(config: BrokerConfig) -> Access:
    """Return the broker's access control, without the stored users.

    Raises:
        CallerError: the keys contradict each other, or plain_acl.yml is missing or wrong.
    """
    users = config.user_table(config.broker_cluster_name)
    access = Access.read(config.file, enabled=config.acl_enable, users=users)
    inner, first = users.inner, config.init_authentication_user
    if inner and first and inner.access_key == first.access_key and inner != first:
        raise CallerError(
            f"initAuthenticationUser and {INNER_KEY} give {inner.access_key} two different"
            " passwords. Use one password, or two names"
        )
    can_sign = inner or (config.acl_enable and access.rules.node)
    if users.authenticates and (config.in_group or config.is_slave) and not can_sign:
        raise CallerError(
            "authenticationEnabled=true needs credentials with which the brokers named"
            f" {config.broker_name} sign their requests to each other. Write the same line for all"
            f' of them: {INNER_KEY}={{"accessKey":"NAME","secretKey":"SECRET"}}'
        )
    if config.migrate_auth_from_v1_enabled and access.files is None:
        log.warning("migrateAuthFromV1Enabled=true, but there is no usable plain_acl.yml")
    return access


def initial_users(config: BrokerConfig, access: Access) -> list[User]:
    """Return the users that a new leader, a master or a slave creates if they are missing."""
    first = config.init_authentication_user
    users = [User(first.access_key, first.secret_key, is_super=True)] if first else []
    if first and (warning := secret_warning(first)):
        log.warning("initAuthenticationUser: %s", warning)
    if config.migrate_auth_from_v1_enabled:
        for name, account in access.rules.accounts.items():
            try:
                users.append(user_of(account))
            except PeerError as e:
                log.warning("account %s of plain_acl.yml cannot become a user: %s", name, e.remark)
    return users


def migration_problems(config: BrokerConfig) -> list[str]:
    """Return why `migrateAuthFromV1Enabled` would not create a user for each file account."""
    if not config.migrate_auth_from_v1_enabled:
        return []
    try:
        folder = find_folder(config.file, os.environ.get("ROCKETMQ_HOME"))
        accounts = RuleFiles(folder).rules.accounts if folder else {}
    except CallerError as e:
        return [f"no user would be created: {e}"]
    if not accounts:
        return [f"there is no account of {FILE} to migrate. Write the accounts, or remove this key"]
    problems = []
    for name, account in accounts.items():
        try:
            user_of(account)
        except PeerError as e:
            problems.append(f"account {name} of {FILE} cannot become a user: {e.remark}")
    return problems


def secret_files(config: BrokerConfig, access: Access) -> list[Path]:
    """Return the files of a broker's configuration that have secrets."""
    has_secret = any(isinstance(value, Confidential) for value in vars(config).values())
    files = (
        config.file if has_secret else None,
        config.peer_secret_file,
        access.files.folder / FILE if access.files and access.checks_files else None,
        *(config.tls.path(f"tls.{side}.keyPath") for side in ("server", "client")),
    )
    return list(dict.fromkeys(filter(None, files)))


def close_store(config: BrokerConfig) -> None:
    """Keep the other users of the machine out of the store, also of its parts elsewhere."""
    root = config.store_path_root_dir
    parts = [config.log_dir, config.consume_queue_dir, config.index_dir]
    if close_folder(root):
        parts = [part for part in parts if not part.is_relative_to(root)]
    else:
        parts += [root / "config", *([config.dledger_dir] if config.in_group else [])]
    for part in parts:
        close_folder(part)


def protect_passwords(config: BrokerConfig) -> None:
    """Let only the owner open the log and the snapshots of a group's node: they have passwords."""
    for folder in (config.dledger_dir, config.dledger_data_dir) if config.in_group else ():
        close(folder, GROUP_AND_OTHERS)
