"""The access control of one server: its users, and the accounts of its plain_acl.yml."""

import logging
import os
import re
from collections.abc import Awaitable, Iterable
from pathlib import Path

from ledgermq.base.errors import CallerError, PeerError
from ledgermq.base.net.addresses import is_loopback, split_address
from ledgermq.base.net.loopback_hosts import hosts_by_port, is_loopback_host
from ledgermq.remoting.codes import ResponseCode, permission_of
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection, Handler, HandlerResult
from ledgermq.remoting.forwarding import ACCOUNT_FIELD, client_address
from ledgermq.remoting.names import RETRY_PREFIX
from ledgermq.remoting.registry import ProcessorRegistry

from .credentials import ACCESS_KEY, Credentials, is_signed
from .file_accounts import SAMPLE_SECRETS
from .guard import AccessGuard
from .needs import Need, Perm
from .rule_files import FILE, RuleFiles, find_folder
from .rules import Account, Rules
from .user_table import UserTable

log = logging.getLogger(__name__)

# RocketMQ's option for another file with rules; `apply_java_opt` makes it a variable.
_FILE_OPTION = "rocketmq.acl.plain.file"
_NO_RULES = Rules()


def secret_warning(keys: Credentials) -> str:
    """Return a warning about a secret that others know or can guess; else ""."""
    account = f"the account {keys.access_key}"
    if keys.secret_key in SAMPLE_SECRETS:
        return f"{account} has the secretKey of RocketMQ's sample file, which everybody knows"
    if re.fullmatch(r"\$\{\w+\}", keys.secret_key):
        return f"{account} has a placeholder ${{…}} as its secret; it is not expanded. Replace it"
    return ""


class Access:
    """Signs what this server sends, and checks what it receives.

    It signs as soon as it has keys, so all nodes can sign before the first one checks.

    Attributes:
        files: plain_acl.yml and the files beside it; None: there are none.
        checks_files: `aclEnable`.
        users: the users; they count with `authenticationEnabled`.
        enabled: whether either key is set.
        guard: checks requests; None: nothing is checked.
        admits: the guard's `FastCheck.admits`, or None.
    """

    def __init__(
        self,
        files: RuleFiles | None = None,
        *,
        enabled: bool = False,
        users: UserTable | None = None,
    ) -> None:
        """Use the accounts of `files` if `enabled`, and `users` if they are authenticated."""
        self.files = files
        self._reported = self.rules
        self.checks_files = enabled
        self.users = users or UserTable()
        self.enabled = enabled or self.users.authenticates
        self.guard: AccessGuard | None = None
        if self.enabled:
            rules = (lambda: self.rules) if enabled else (lambda: _NO_RULES)
            self.guard = AccessGuard(rules, self.users if self.users.authenticates else None)
        self.admits = self.guard.fast.admits if self.guard else None

    @classmethod
    def read(cls, conf: Path | None, *, enabled: bool, users: UserTable | None = None) -> Access:
        """Read the rules in $ROCKETMQ_HOME/conf, or beside the configuration file `conf`.

        Raises:
            CallerError: `enabled`, and the rules are missing or wrong.
        """
        home = os.environ.get("ROCKETMQ_HOME")
        file = os.environ.get(_FILE_OPTION, "")
        if enabled and file not in {"", f"conf/{FILE}"}:
            raise CallerError(
                f"-D{_FILE_OPTION}={file} is not obeyed, so other accounts would be served. Write"
                f" them into conf/{FILE}, or into a file of the folder conf/acl, and remove the"
                " option from JAVA_OPT"
            )
        try:
            folder = find_folder(conf, home)
            if folder is not None:
                return cls(RuleFiles(folder), enabled=enabled, users=users)
        except CallerError as e:
            if enabled:
                raise
            log.warning("this server does not use plain_acl.yml: %s", e)
            return cls(users=users)
        if enabled:
            place = conf.parent if conf else Path(home or "") / "conf"
            raise CallerError(
                f"aclEnable=true needs accounts, and {place / FILE} does not exist. Write it as"
                " docs/by-hand.md shows"
            )
        return cls(users=users)

    @property
    def rules(self) -> Rules:
        """The accounts in the files; only with `checks_files` may clients use them."""
        return self.files.rules if self.files else _NO_RULES

    @property
    def own_keys(self) -> Credentials | None:
        """With what this server signs its own requests.

        While the files count, their administrator comes first: the other servers may not have the
        inner credentials yet.
        """
        of_file, inner = self.rules.node, self.users.inner
        return (of_file or inner) if self.checks_files else (inner or of_file)

    @property
    def server_keys(self) -> list[Credentials]:
        """The keys with which other servers may sign. Files that users have replaced have none."""
        of_file = self.rules.node if self.checks_files or not self.enabled else None
        return [*self.users.server_keys, *filter(None, [of_file])]

    def configured(self, name: str) -> Account | None:
        """Return the account that overrides a user of this name: the file's, or the inner one."""
        of_file = self.rules.accounts.get(name) if self.checks_files else None
        return of_file or self.users.inner_accounts.get(name)

    def find(self, name: str) -> Account | None:
        """Return the account that has an access key here."""
        return self.configured(name) or self.users.find(name)

    def warnings(self, host: str, port: int) -> list[str]:
        """Return the startup warnings about unprotected access; strangers get in at `host`."""
        accounts = {**self.rules.accounts, **self.users.inner_accounts}.values()
        found = [text for account in accounts if (text := secret_warning(account.credentials))]
        if not self.enabled and host and not is_loopback(host):
            found = [
                f"everybody who reaches port {port} can read and change everything: set"
                " up accounts (docs/security.md), or remove bindAddress if only this machine needs"
                " it"
            ]
        if self.files is not None and self.own_keys is None:
            found.append(
                f"{self.files.folder / FILE}: no account has `admin: true` without topicPerms and"
                " groupPerms, so this server cannot sign its own requests. Others with"
                " aclEnable=true refuse them, unless its address is in their"
                " globalWhiteRemoteAddresses"
            )
        return found

    def reload(self) -> bool:
        """Read changed files; return whether the rules have changed since the last call."""
        if self.files is not None:
            self.files.reload()
        before, self._reported = self._reported, self.rules
        return self.checks_files and self.rules is not before

    def guarded(self, registry: ProcessorRegistry) -> ProcessorRegistry:
        """The registry, with a check before each handler if that is enabled.

        Otherwise only requests that change the configuration are checked: they must come from this
        machine.
        """
        if self.guard is not None:
            return self.guard.guard(registry)
        checked = ProcessorRegistry()
        checked.fast_path = registry.fast_path
        for code, handler in registry.items():
            checked.add(code, _only_here(handler) if permission_of(code).is_local else handler)
        return checked

    def may_send(self, connection: Connection, topic: str) -> bool:
        """Whether the client that sends heartbeats on a connection may send to a topic."""
        return self._grants(connection, Need.topic(topic, Perm.PUB))

    def may_consume(self, connection: Connection, group: str, topics: Iterable[str]) -> bool:
        """Whether that client may stay a member of a consumer group with these topics."""
        named = (Need.topic(t, Perm.SUB) for t in topics if t != RETRY_PREFIX + group)
        return all(self._grants(connection, need) for need in (Need.group(group), *named))

    def _grants(self, connection: Connection, need: Need) -> bool:
        return self.guard is None or self.guard.allows(connection.account, connection.remote, need)

    def is_revoked(self, connection: Connection) -> bool:
        """Whether the keys that signed a connection's last heartbeat are no longer valid."""
        return self.guard is not None and self.guard.is_revoked(connection)

    def allows(self, connection: Connection, command: RemotingCommand, need: Need | None) -> bool:
        """Whether the sender of a request, perhaps forwarded, has a permission.

        For requests that do not name their topic, so that the handler must find it.
        """
        remote = client_address(connection, command)
        return self.guard is None or self.guard.allows(_sender(command), remote, need)

    def rejection(
        self, name: str | None, connection: Connection, command: RemotingCommand
    ) -> RemotingCommand | None:
        """Check a request of the account `name` again, None: of any; return the error, if any."""
        if self.guard is not None and name in (None, _sender(command)):
            try:
                self.guard.check(connection.remote, command)
            except PeerError as e:
                return response(e.code, e.remark)
        return None

    def is_super(self, connection: Connection, command: RemotingCommand) -> bool:
        """Whether the sender of a request, perhaps forwarded, may do everything."""
        return self.allows(connection, command, None)

    def super_signer(self, command: RemotingCommand) -> Credentials | None:
        """Return the keys of the Super user that has signed a request, even without `enabled`."""
        account = self.find(command.ext.get(ACCESS_KEY, ""))
        if account is None or not (account.enabled and account.may_everything):
            return None
        if is_signed(account.credentials.secret_key, command.ext, command.body):
            return account.credentials
        return self.users.server_signer(command)

    def sign(self, command: RemotingCommand) -> None:
        """Sign a request of this server itself."""
        if (keys := self.own_keys) is not None:
            keys.sign(command)

    def vouch(self, command: RemotingCommand) -> None:
        """Sign a client's request that this server has checked and forwards."""
        if self.enabled:
            command.ext[ACCOUNT_FIELD] = command.ext.get(ACCESS_KEY, "")
            self.sign(command)


def _sender(command: RemotingCommand) -> str:
    """The access key of the client that sent a request, which a follower may have forwarded."""
    return command.ext.get(ACCOUNT_FIELD) or command.ext.get(ACCESS_KEY, "")


def _only_here(handler: Handler) -> Handler:
    """Refuse the request unless it comes from this machine."""

    def checked(connection: Connection, command: RemotingCommand) -> HandlerResult:
        far, own = split_address(connection.remote), split_address(connection.local)
        if far and own and (is_loopback(far[0]) or far[0] == own[0]):
            return handler(connection, command)
        if far and hosts_by_port():
            return from_container(far[0], connection, command)
        raise _not_from_here(connection)

    async def from_container(
        ip: str, connection: Connection, command: RemotingCommand
    ) -> RemotingCommand | None:
        if not await is_loopback_host(ip):
            raise _not_from_here(connection)
        result = handler(connection, command)
        return await result if isinstance(result, Awaitable) else result

    return checked


def _not_from_here(connection: Connection) -> PeerError:
    return PeerError(
        ResponseCode.NO_PERMISSION,
        "without aclEnable=true or users, the configuration can be changed only on the server's"
        " own machine: run mqadmin there, or change its file. This request came from"
        f" {connection.remote}",
    )
