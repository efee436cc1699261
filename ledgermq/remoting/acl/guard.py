"""Checks who sends a request, and whether they may, before its handler runs."""

import logging
from collections.abc import Callable

import msgspec

from ledgermq.remoting.clock import mono_ms
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection, Handler, HandlerResult
from ledgermq.remoting.errors import PeerError
from ledgermq.remoting.forwarding import ACCOUNT_FIELD, CLIENT_FIELD, FORWARDING_FIELDS
from ledgermq.remoting.registry import ProcessorRegistry

from .credentials import ACCESS_KEY, decode_head, is_signed
from .needs import needs_of
from .rules import Account, Need, Perm, Rules

log = logging.getLogger(__name__)

# Refusals of one host and kind of request are logged once in this time.
_LOG_AGAIN_MS = 60_000
_MAX_LOGGED = 1000
# Administrators' requests that brokers repeat by themselves; the log does not name them.
_OF_NODES = frozenset(
    {
        RequestCode.REGISTER_BROKER,
        RequestCode.UNREGISTER_BROKER,
        RequestCode.QUERY_DATA_VERSION,
        RequestCode.BROKER_HEARTBEAT,
        RequestCode.CLIENT_LOST,
        RequestCode.REACHES_NAME_SERVER,
        RequestCode.GET_KNOWN_CONSUMERS,
        RequestCode.GET_HELD_PULLS,
        RequestCode.NOTIFY_CONSUMER_IDS_CHANGED,
    }
)


class AccessGuard:
    """Refuses requests with NO_PERMISSION; the remark says why, and what to do.

    A request that a follower forwards was checked there. The follower signs it with the account of
    the nodes, an administrator, so that no client can claim to be forwarded.
    """

    def __init__(self, rules: Callable[[], Rules]) -> None:
        """`rules` returns those that apply now."""
        self._rules = rules
        self._logged: dict[tuple[str, int], int] = {}

    def guard(self, registry: ProcessorRegistry) -> ProcessorRegistry:
        """A registry that serves the same after the check; its fast path checks by `admits`."""
        guarded = ProcessorRegistry()
        guarded.fast_path = registry.fast_path
        for code, handler in registry.items():
            guarded.add(code, self._wrap(handler))
        return guarded

    def _wrap(self, handler: Handler) -> Handler:
        def checked(connection: Connection, command: RemotingCommand) -> HandlerResult:
            try:
                self.check(connection.remote, command)
            except PeerError as e:
                self._log_refusal(connection.remote, command.code, e.remark)
                raise
            if command.code == RequestCode.HEART_BEAT:
                connection.account = command.ext.get(ACCESS_KEY, "")
            return handler(connection, command)

        return checked

    def admits(self, remote: str, data: bytes) -> bool:
        """Whether the request in a frame with a JSON header may be served as it is.

        False: decode it in full and let `check` decide.
        """
        body_at = 4 + int.from_bytes(data[1:4])
        try:
            head = decode_head(data[4:body_at])
            command = RemotingCommand(head.code, head.extFields, data[body_at:])
            client = command.ext.get(CLIENT_FIELD)
            self.check(remote, command)
        except (PeerError, msgspec.DecodeError, UnicodeDecodeError):
            return False
        return command.ext.get(CLIENT_FIELD) == client

    def check(self, remote: str, command: RemotingCommand) -> None:
        """Check a request from the address `remote`.

        Raises:
            PeerError: it is refused.
        """
        rules, ext = self._rules(), command.ext
        host = remote.rpartition(":")[0]
        if host in rules.white:
            return
        name = ext.get(ACCESS_KEY)
        if name is None:
            raise _refusal(
                f"No accessKey is configured in this client ({host}). Give it the accessKey and"
                " secretKey of an account"
            )
        account = rules.accounts.get(name)
        if account is None:
            raise _refusal(f"No acl config for {name}. Add the account to plain_acl.yml")
        if host in account.white:
            return
        if not is_signed(account.credentials.secret_key, ext, command.body):
            _check_forwarded(account, command)
        elif not (account.may_everything or FORWARDING_FIELDS.isdisjoint(ext)):
            raise _refusal(f"{name} sends fields of forwarded requests, which only brokers may")
        _check_permission(account, command, remote)

    def allows(self, name: str, remote: str, need: Need) -> bool:
        """Whether the account `name`, or any client at `remote`, has a permission."""
        rules, host = self._rules(), remote.rpartition(":")[0]
        if host in rules.white:
            return True
        account = rules.accounts.get(name)
        if account is None:
            return False
        return host in account.white or not account.lacks([need])

    def _log_refusal(self, remote: str, code: int, remark: str) -> None:
        now_ms, key = mono_ms(), (remote.rpartition(":")[0], code)
        if now_ms - self._logged.get(key, -_LOG_AGAIN_MS) < _LOG_AGAIN_MS:
            return
        if len(self._logged) >= _MAX_LOGGED:
            self._logged.clear()
        self._logged[key] = now_ms
        log.warning("request %d of %s refused: %s", code, remote, remark)


def _check_forwarded(account: Account, command: RemotingCommand) -> None:
    """Check the client's own signature, which a node that checks nothing yet has forwarded.

    Nobody vouches for the fields that it added: the address and name of the client are dropped.

    Raises:
        PeerError: the signature is wrong.
    """
    ext, name = command.ext, account.credentials.access_key
    own = {key: value for key, value in ext.items() if key not in FORWARDING_FIELDS}
    secret = account.credentials.secret_key
    if len(own) == len(ext) or not is_signed(secret, own, command.body):
        raise _refusal(f"Check signature failed for {name}: its secretKey is another one here")
    for field in (CLIENT_FIELD, ACCOUNT_FIELD):
        ext.pop(field, None)


def _check_permission(account: Account, command: RemotingCommand, remote: str) -> None:
    needs, name = needs_of(command), account.credentials.access_key
    if needs is None:
        if not account.admin:
            raise _refusal(f"Need admin permission for request {command.code}, and {name} has none")
        if command.code not in _OF_NODES:
            who, where = command.ext.get(ACCOUNT_FIELD, name), command.ext.get(CLIENT_FIELD, remote)
            log.info("request %d of administrator %s at %s", command.code, who, where)
        return
    lacking = account.lacks(needs)
    if lacking is not None:
        kind = "group" if lacking.is_group else "topic"
        resource = f"{kind} {lacking.name}" if lacking.name else "topics by default"
        perm = "PUB" if lacking.perm == Perm.PUB else "SUB"
        raise _refusal(f"No permission for {name}: it needs {perm} of {resource}")


def _refusal(reason: str) -> PeerError:
    return PeerError(ResponseCode.NO_PERMISSION, f"AclException: {reason}")
