"""Authenticates and authorizes gRPC calls with the accounts of plain_acl.yml.

mqproxy signs a client's requests to the brokers with the keys of that client's account, so brokers
check them like the requests of any other client.
"""

import hmac
import re
from collections.abc import Iterable, Mapping
from typing import Final

from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.acl.rules import Need

from .status import Code, Rejection

_HEADER: Final = "authorization"
_SIGNED_HEADER: Final = "x-mq-date-time"
# "MQv2-HMAC-SHA1 Credential=NAME/…, SignedHeaders=x-mq-date-time, Signature=HEX"
_AUTHORIZATION: Final = re.compile(
    r"MQv2-HMAC-SHA1\s+Credential=([^/,\s]*)[^,]*,.*\bSignature=([0-9a-fA-F]+)"
)


class Accounts:
    """Applies the rules of `Access` to gRPC calls."""

    def __init__(self, access: Access) -> None:
        self._access = access

    def identify(self, headers: Mapping[str, str], remote: str) -> Credentials | None:
        """Authenticate a call; return the keys that sign its broker requests, or None for unsigned.

        Raises:
            Rejection: with `aclEnable=true`, the client has no account or a wrong secret.
        """
        if _HEADER not in headers and not self._access.enabled:
            return None
        rules = self._access.rules
        match = _AUTHORIZATION.match(headers.get(_HEADER, ""))
        name, given = match.groups() if match else ("", "")
        account = rules.accounts.get(name)
        signed = headers.get(_SIGNED_HEADER, "").encode()
        if account is not None and (
            hmac.compare_digest(_sign(account.credentials, signed), given.lower())
            or _host(remote) in account.white
        ):
            return account.credentials
        if not self._access.enabled:
            return None
        if _host(remote) in rules.white:
            return rules.node
        if not name:
            reason = "the client has no accessKey: give it the keys of an account"
        elif account is None:
            reason = f"there is no account {name} in plain_acl.yml"
        else:
            reason = f"the secretKey of {name} does not match the one in plain_acl.yml"
        raise Rejection(Code.UNAUTHORIZED, reason)

    def check(self, keys: Credentials | None, remote: str, needs: Iterable[Need]) -> None:
        """Check that the client's account has the permissions that a request needs.

        Brokers check them again, unless they trust this machine's address.

        Raises:
            Rejection: the account lacks a permission.
        """
        guard = self._access.guard
        name = keys.access_key if keys else ""
        for need in needs:
            if guard is not None and not guard.allows(name, remote, need):
                kind = "group" if need.is_group else "topic"
                raise Rejection(Code.FORBIDDEN, f"{name} has no permission for {kind} {need.name}")


def _sign(keys: Credentials, text: bytes) -> str:
    return hmac.digest(keys.secret_key.encode(), text, "sha1").hex()


def _host(remote: str) -> str:
    return remote.rpartition(":")[0]
