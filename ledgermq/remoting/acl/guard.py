"""Authenticates and authorizes each request before its handler runs."""

import logging
from collections.abc import Callable, Iterable, Sequence

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.base.log_once import LogOnce
from ledgermq.base.net.addresses import without_brackets
from ledgermq.remoting.bodies.route import NEW_GROUP_WAITS
from ledgermq.remoting.codes import RequestCode, ResponseCode, permission_of
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection, Handler, HandlerResult
from ledgermq.remoting.forwarding import ACCOUNT_FIELD, CLIENT_FIELD, FORWARDING_FIELDS
from ledgermq.remoting.names import RETRY_PREFIX, TRACE_TOPIC
from ledgermq.remoting.registry import ProcessorRegistry

from .credentials import ACCESS_KEY, is_signed
from .fast_check import FastCheck, Grant
from .needs import CLUSTER, Need, Perm, RetryNeed
from .permissions import NOTHING, FileAccounts, NeedsOf, Permission, always, is_open_topic
from .rejections import Rejections
from .rules import Account, Rules
from .user_table import UserTable

log = logging.getLogger(__name__)

# Rejections of one host and kind of request are logged once in this time.
_LOG_AGAIN_MS = 60_000
_BEING_FILLED = (
    "this node cannot check users until the leader has filled it. Try again, or use another node"
)
# The requests that `FastCheck` may admit: none is audited, and their rights depend only on its
# deciding fields.
_BATCHED = frozenset(
    {
        RequestCode.SEND_MESSAGE_V2,
        RequestCode.SEND_BATCH_MESSAGE,
        RequestCode.PULL_MESSAGE,
        RequestCode.LITE_PULL_MESSAGE,
        RequestCode.POP_MESSAGE,
        RequestCode.ACK_MESSAGE,
        RequestCode.UPDATE_CONSUMER_OFFSET,
    }
)
# Action -> a request that needs it. Its row says which accounts of plain_acl.yml are allowed.
_REQUEST_FOR = {
    Perm.PUB: RequestCode.SEND_MESSAGE,
    Perm.SUB: RequestCode.PULL_MESSAGE,
    Perm.CREATE: RequestCode.UPDATE_AND_CREATE_TOPIC,
    Perm.UPDATE: RequestCode.INVOKE_BROKER_TO_RESET_OFFSET,
    Perm.DELETE: RequestCode.DELETE_TOPIC_IN_BROKER,
    Perm.GET: RequestCode.GET_TOPIC_STATS_INFO,
    Perm.LIST: RequestCode.GET_ALL_TOPIC_CONFIG,
}


class AccessGuard:
    """Rejects requests with NO_PERMISSION; the remark says why.

    A follower checks a request before it forwards it, and signs it with the nodes' account, so that
    no client can claim to be forwarded. The leader checks the forwarded user again, because the
    follower may lack the newest changes.

    Attributes:
        retry_owners: returns the existing consumer groups that use a retry topic.
        is_being_filled: returns whether this node may lack users or rules that its group has.
        waiting_for: returns the nodes without which its new group has no leader.
        fast: checks the frames of the batched paths.
        rejections: the consumer groups whose clients it has rejected.
    """

    def __init__(self, rules: Callable[[], Rules], users: UserTable | None = None) -> None:
        """`rules` returns the file's accounts that apply now; `users` count too, if given."""
        self._rules = rules
        self._users = users
        self.retry_owners: Callable[[str], Sequence[str]] = lambda _topic: ()
        self.is_being_filled: Callable[[], bool] = lambda: False
        self.waiting_for: Callable[[], str] = str
        self._once = LogOnce(log, _LOG_AGAIN_MS)
        self.rejections = Rejections()
        self.fast = FastCheck(self._grant, rules, users or UserTable())

    def guard(self, registry: ProcessorRegistry) -> ProcessorRegistry:
        """A registry that serves the same after the check; its fast path checks by `fast`."""
        guarded = ProcessorRegistry()
        guarded.fast_path = registry.fast_path
        for code, handler in registry.items():
            guarded.add(code, handler if permission_of(code).is_open else self._wrap(handler))
        return guarded

    def _wrap(self, handler: Handler) -> Handler:
        def checked(connection: Connection, command: RemotingCommand) -> HandlerResult:
            try:
                self.check(connection.remote, command)
            except PeerError as e:
                if self._may_lack_user(command.ext.get(ACCESS_KEY, "")):
                    raise PeerError(ResponseCode.SERVICE_NOT_AVAILABLE, self._why_empty()) from e
                self._log_rejection(connection.remote, command.code, e.remark)
                self.rejections.add(command, e.remark, mono_ms())
                raise
            if command.code == RequestCode.HEART_BEAT:
                connection.account = command.ext.get(ACCESS_KEY, "")
                connection.secret_key = self._secret_key(connection) or self._signer_key(command)
            return handler(connection, command)

        return checked

    def _why_empty(self) -> str:
        nodes = self.waiting_for()
        return f"this node has no users yet: {NEW_GROUP_WAITS}{nodes}" if nodes else _BEING_FILLED

    def _may_lack_user(self, name: str) -> bool:
        """Whether a rejection may be wrong, because the stored users are not complete yet."""
        if not name or self._users is None or name in self._users.inner_accounts:
            return False
        return name not in self._rules().accounts and self.is_being_filled()

    def _grant(self, remote: str, code: int, fields: dict[str, str]) -> Grant | None:
        """Decide like `check`, for requests with these fields and the right signature."""
        if code not in _BATCHED:
            return None
        # First, because a thread may replace them; the grant is then outdated from the start.
        rules, stored = self._rules(), self._users.stored if self._users else {}
        names = [fields[field] for field in (ACCESS_KEY, ACCOUNT_FIELD) if field in fields]
        users = tuple((name, stored.get(name)) for name in names)
        try:
            account = self._identify(fields.get(ACCESS_KEY), remote.rpartition(":")[0])
            if account is not None:
                self._check_signed(account, RemotingCommand(code, fields), remote)
        except PeerError:
            return None
        # The owners of a retry topic change with the consumer groups and topics.
        may_cache = not any(value.startswith(RETRY_PREFIX) for value in fields.values())
        return Grant(account.credentials.secret_key if account else None, rules, users, may_cache)

    def check(self, remote: str, command: RemotingCommand) -> None:
        """Check a request from the address `remote`.

        Raises:
            PeerError: it is rejected.
        """
        ext, host = command.ext, remote.rpartition(":")[0]
        account = self._identify(ext.get(ACCESS_KEY), host)
        if account is None:
            return
        if is_signed(account.credentials.secret_key, ext, command.body) or (
            self._users is not None and self._users.server_signer(command)
        ):
            self._check_signed(account, command, remote)
        else:
            _check_forwarded(account, command)
            self._authorize(account, command, remote, host)

    def _check_signed(self, signer: Account, command: RemotingCommand, remote: str) -> None:
        """Check the rights for a request whose fields `signer` has all signed."""
        ext, host = command.ext, remote.rpartition(":")[0]
        account: Account | None = signer
        if not FORWARDING_FIELDS.isdisjoint(ext):
            if not signer.may_everything:
                name = signer.credentials.access_key
                raise _rejection(
                    f"{name} sends fields of forwarded requests, which only brokers may"
                )
            if self._users is not None and ACCOUNT_FIELD in ext:
                remote = ext.get(CLIENT_FIELD, remote)
                host = remote.rpartition(":")[0]
                account = self._identify(ext[ACCOUNT_FIELD], host)
        if account is not None:
            self._authorize(account, command, remote, host)

    def allows(self, name: str, remote: str, need: Need | None) -> bool:
        """Whether the account `name` at `remote` has a permission; None: is a Super user."""
        host = remote.rpartition(":")[0]
        try:
            account = self._identify(name, host)
        except PeerError:
            return False
        if account is None:
            return True
        if need is None:
            return account.enabled and account.may_everything
        return account.enabled and self._lacks(account, [need], host) is None

    def explain(self, name: str, host: str, need: Need) -> tuple[bool, str]:
        """Return whether a request with this need is served, and which rule or key decides."""
        try:
            account = self._identify(name, host)
        except PeerError as e:
            return False, e.remark
        if account is None:
            return True, f"{host} is allow-listed in plain_acl.yml"
        is_free = need == Need(need.name, Perm.PUB) and is_open_topic(need.name, is_reply=True)
        code = _REQUEST_FOR[need.perm]
        permission = permission_of(code)._replace(needs_of=NOTHING if is_free else always(need))
        allowed = self._refusal(account, permission, RemotingCommand(code), host) is None
        if not account.enabled:
            return allowed, f"{name} is disabled"
        if account.policy is None:
            return allowed, f"{name} is a Super user"
        if is_free:
            return allowed, f"{'traces' if need.name == TRACE_TOPIC else 'replies'} need no rule"
        needs_of = self._needs_of(account, permission)
        if needs_of is None:
            return allowed, f"{name} has admin: {str(account.admin).lower()} in plain_acl.yml"
        if needs_of is NOTHING:
            return allowed, "every account of plain_acl.yml may read settings and statistics"
        if not self._has_rules(account):
            return allowed, "authorizationEnabled is not set"
        [need] = self._named([need])
        need = self._lacks(account, [need], host) or self._of_owners(need, [need])[0]
        if (rule := account.policy.deciding_rule(need, host)) is None:
            return allowed, f"no rule matches {need}"
        sources = f" from {','.join(rule.source_ips)}" if rule.source_ips else ""
        kind = "plain_acl.yml's" if account.is_from_file else f"the {rule.policy_type}"
        actions = ",".join(rule.actions)
        return allowed, f"{kind} rule {rule.decision} {actions} on {rule.resource}{sources}"

    def _lacks(self, account: Account, needs: Sequence[Need], host: str) -> Need | None:
        """Return the first permission that an account lacks, if its rules are enforced."""
        if account.policy is None or not self._has_rules(account):
            return None
        if RetryNeed in map(type, needs):
            needs = [found for need in needs for found in self._of_owners(need, needs)]
        return account.lacks(needs, host)

    def _of_owners(self, need: Need, needs: Sequence[Need]) -> list[Need]:
        """Replace the need for a retry topic by those for the consumer groups that use it.

        A group's requests for its own retry topic need no other: pulls get only its messages.
        """
        if not isinstance(need, RetryNeed):
            return [need]
        owners = self.retry_owners(RETRY_PREFIX + need.name)
        is_named = any(type(n) is Need and n.is_group and n.name == need.name for n in needs)
        if not owners or (is_named and need.name in owners):
            return [need]
        return [Need.group(owner, need.perm) for owner in owners]

    def is_revoked(self, connection: Connection) -> bool:
        """Whether the keys that signed a connection's last heartbeat are no longer valid."""
        return self._secret_key(connection) not in ("", connection.secret_key)

    def _signer_key(self, command: RemotingCommand) -> str:
        """Return the secret key that has signed a request; "" if there is no valid signature.

        A client at a white address is not checked, but needs its keys once the address is removed.
        """
        name, users = command.ext.get(ACCESS_KEY, ""), self._users
        account = self._rules().accounts.get(name) or (users.find(name) if users else None)
        secret = account.credentials.secret_key if account else ""
        return secret if secret and is_signed(secret, command.ext, command.body) else ""

    def _secret_key(self, connection: Connection) -> str | None:
        """Return a connection's current secret key; "": it needs none; None: none is valid."""
        try:
            account = self._identify(connection.account, connection.remote.rpartition(":")[0])
        except PeerError:
            return None
        if account is None:
            return ""
        return account.credentials.secret_key if account.enabled else None

    def _identify(self, name: str | None, host: str) -> Account | None:
        """Return the account that a client names; None if its address needs no account.

        Raises:
            PeerError: there is no such account.
        """
        rules, users = self._rules(), self._users
        if host in rules.white:
            return None
        if not name:
            raise _rejection(
                f"No accessKey is configured in this client ({host}). Give it the accessKey and"
                " secretKey of an account",
                "username cannot be null." if users else "",
            )
        account = rules.accounts.get(name)
        if account is not None:
            return None if host in account.white else account
        account = users.find(name) if users else None
        if account is None:
            raise _rejection(
                f"No acl config for {name}. Add the account to plain_acl.yml",
                f"User:{name} is not found." if users else "",
            )
        return account

    def _has_rules(self, account: Account) -> bool:
        """Whether the rules of an account are enforced; see authorizationEnabled."""
        return self._users is None or self._users.authorizes or account.is_from_file

    def _authorize(
        self, account: Account, command: RemotingCommand, remote: str, host: str
    ) -> None:
        permission = permission_of(command.code)
        if refusal := self._refusal(account, permission, command, host):
            raise refusal
        if permission.is_audited:
            who = command.ext.get(ACCOUNT_FIELD, account.credentials.access_key)
            where = command.ext.get(CLIENT_FIELD, remote)
            log.info("request %d of administrator %s at %s", command.code, who, where)

    def _refusal(
        self, account: Account, permission: Permission, command: RemotingCommand, host: str
    ) -> PeerError | None:
        """Decide whether an account may send a request; `check` and `explain` both do it here."""
        if not account.enabled:
            name = account.credentials.access_key
            return PeerError(ResponseCode.NO_PERMISSION, f"User:{name} is disabled.")
        needs_of = self._needs_of(account, permission)
        if needs_of is None:
            return None if account.admin else _no_administrator(account, command.code, host)
        lacking = self._lacks(account, self._named(needs_of(command)), host)
        return _no_permission(account, lacking, host) if lacking else None

    def _needs_of(self, account: Account, permission: Permission) -> NeedsOf | None:
        """Return what this account needs for a request; None: it must be an administrator."""
        of_file = permission.file_accounts
        if (account.is_from_file or self._users is None) and of_file is not FileAccounts.BY_RULES:
            return NOTHING if of_file is FileAccounts.ALL else None
        return permission.needs_of

    def _named(self, needs: Iterable[Need]) -> list[Need]:
        """Add the cluster's name to the needs for it."""
        cluster = self._users.cluster if self._users else ""
        return [need._replace(name=cluster) if need.kind == CLUSTER else need for need in needs]

    def _log_rejection(self, remote: str, code: int, remark: str) -> None:
        key = remote.rpartition(":")[0], code
        self._once.warning("request %d of %s refused: %s", code, remote, remark, key=key)


def _check_forwarded(account: Account, command: RemotingCommand) -> None:
    """Check the client's own signature, which a node that checks nothing yet has forwarded.

    The fields that the node added are not signed, so the client's address and name are dropped.

    Raises:
        PeerError: the signature is wrong.
    """
    ext, name = command.ext, account.credentials.access_key
    own = {key: value for key, value in ext.items() if key not in FORWARDING_FIELDS}
    secret = account.credentials.secret_key
    if len(own) == len(ext) or not is_signed(secret, own, command.body):
        raise _rejection(
            f"Check signature failed for {name}: its secretKey is another one here",
            "" if account.is_from_file else "check signature failed.",
        )
    for field in (CLIENT_FIELD, ACCOUNT_FIELD):
        ext.pop(field, None)


def _no_administrator(account: Account, code: int, host: str) -> PeerError:
    name = account.credentials.access_key
    if account.is_from_file:
        return _rejection(f"Need admin permission for request {code}, and {name} has none")
    return PeerError(
        ResponseCode.NO_PERMISSION,
        f"User:{name} has no permission for request {code} from {without_brackets(host)}, it needs"
        " a Super user.",
    )


def _no_permission(account: Account, need: Need, host: str) -> PeerError:
    name = account.credentials.access_key
    if account.is_from_file:
        resource = f"{need.kind.lower()} {need.name}" if need.name else "topics by default"
        perm = "PUB" if need.perm == Perm.PUB else "SUB"
        return _rejection(f"No permission for {name}: it needs {perm} of {resource}")
    is_denied = account.policy is not None and account.policy.decide(need, host) is not None
    reason = "the decision is deny" if is_denied else "no matched policies"
    return PeerError(
        ResponseCode.NO_PERMISSION,
        f"User:{name} has no permission to access {need.kind}:{need.name} from"
        f" {without_brackets(host)}, {reason}. It needs {need}.",
    )


def _rejection(for_file: str, for_users: str = "") -> PeerError:
    """Return an error with RocketMQ 5's remark if there is one, else with that of RocketMQ 4.9."""
    return PeerError(ResponseCode.NO_PERMISSION, for_users or f"AclException: {for_file}")
