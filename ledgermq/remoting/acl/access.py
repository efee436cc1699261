"""The access control of one name server or broker: `aclEnable` and the rules beside it."""

import logging
import os
from pathlib import Path

from ledgermq.remoting.addresses import is_loopback, split_address
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection, Handler, HandlerResult
from ledgermq.remoting.errors import CallerError, PeerError
from ledgermq.remoting.forwarding import ACCOUNT_FIELD, client_address
from ledgermq.remoting.registry import ProcessorRegistry

from .credentials import ACCESS_KEY
from .guard import AccessGuard
from .rule_files import FILE, RuleFiles, find_folder
from .rules import SAMPLE_SECRETS, Need, Perm, Rules

log = logging.getLogger(__name__)

# RocketMQ's option for another file with rules; `apply_java_opt` makes it a variable.
_FILE_OPTION = "rocketmq.acl.plain.file"
_CONFIGURING = frozenset({RequestCode.UPDATE_BROKER_CONFIG, RequestCode.UPDATE_NAMESRV_CONFIG})


class Access:
    """Signs what this server sends, and checks what it receives if `aclEnable=true`.

    It signs as soon as there are rules: so all nodes can sign before the first one checks.

    Attributes:
        enabled: `aclEnable`.
        files: the rules; None: there are none.
        guard: checks requests; None: nothing is checked.
    """

    def __init__(self, files: RuleFiles | None = None, *, enabled: bool = False) -> None:
        """Use these rules; without any, nothing is signed."""
        self.files = files
        self.enabled = enabled
        self.guard = AccessGuard(lambda: self.rules) if enabled else None

    @classmethod
    def read(cls, conf: Path | None, *, enabled: bool) -> "Access":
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
                return cls(RuleFiles(folder), enabled=enabled)
        except CallerError as e:
            if enabled:
                raise
            log.warning("this server does not sign its requests: %s", e)
            return cls()
        if enabled:
            place = conf.parent if conf else Path(home or "") / "conf"
            raise CallerError(
                f"aclEnable=true needs accounts, and {place / FILE} does not exist. Write it as"
                " docs/security.md shows"
            )
        return cls()

    @property
    def rules(self) -> Rules:
        """Those that apply now."""
        return self.files.rules if self.files else Rules()

    def warnings(self, host: str, port: int) -> list[str]:
        """Warnings for the start of a server that listens there: who could get in."""
        found = [
            f"the account {name} has the secretKey of RocketMQ's sample file, which everybody knows"
            for name, account in self.rules.accounts.items()
            if account.credentials.secret_key in SAMPLE_SECRETS
        ]
        if not self.enabled and not is_loopback(host):
            found = [
                f"everybody who reaches port {port} can read and change everything: set"
                " aclEnable=true and write accounts (docs/security.md), or bindAddress=127.0.0.1 if"
                " only this machine needs it"
            ]
        if self.files is not None and self.rules.node is None:
            found.append(
                f"{self.files.folder / FILE}: no account has `admin: true` without topicPerms and"
                " groupPerms, so this server cannot sign its own requests. Others with"
                " aclEnable=true refuse them, unless its address is in their"
                " globalWhiteRemoteAddresses"
            )
        return found

    def reload(self) -> None:
        """Read the rules if their files have changed."""
        if self.files is not None:
            self.files.reload()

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
            checked.add(code, _only_here(handler) if code in _CONFIGURING else handler)
        return checked

    def may_send(self, connection: Connection, topic: str) -> bool:
        """Whether the client that sends heartbeats on a connection may send to a topic."""
        account, remote = connection.account, connection.remote
        need = Need.topic(topic, Perm.PUB)
        return self.guard is None or self.guard.allows(account, remote, need)

    def allows(self, connection: Connection, command: RemotingCommand, need: Need) -> bool:
        """Whether the sender of a request, perhaps forwarded, has a permission.

        For requests that do not name their topic, so that the handler must find it.
        """
        name = command.ext.get(ACCOUNT_FIELD) or command.ext.get(ACCESS_KEY, "")
        remote = client_address(connection, command)
        return self.guard is None or self.guard.allows(name, remote, need)

    def sign(self, command: RemotingCommand) -> None:
        """Sign a request of this server itself."""
        if (node := self.rules.node) is not None:
            node.sign(command)

    def vouch(self, command: RemotingCommand) -> None:
        """Sign a client's request that this server has checked and forwards."""
        if self.enabled:
            command.ext[ACCOUNT_FIELD] = command.ext.get(ACCESS_KEY, "")
            self.sign(command)


def _only_here(handler: Handler) -> Handler:
    """Refuse the request unless it comes from this machine."""

    def checked(connection: Connection, command: RemotingCommand) -> HandlerResult:
        far, own = split_address(connection.remote), split_address(connection.local)
        if far and own and (is_loopback(far[0]) or far[0] == own[0]):
            return handler(connection, command)
        raise PeerError(
            ResponseCode.NO_PERMISSION,
            "without aclEnable=true the configuration can be changed only on the server's own"
            " machine: run mqadmin there, or change its file. This request came from"
            f" {connection.remote}",
        )

    return checked
