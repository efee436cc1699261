"""Authenticates and authorizes gRPC calls with users, and with the accounts of plain_acl.yml.

mqproxy signs a client's requests to the brokers with the keys of that client's account, so brokers
check them like the requests of any other client.
"""

import asyncio
import hmac
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import lru_cache, partial
from typing import Final, NamedTuple

from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.acl.credentials import Credentials, hmac_key
from ledgermq.remoting.acl.needs import Need
from ledgermq.remoting.acl.users import MAX_NAME_CHARS

from .http2.call import Call
from .status import Code, Rejection
from .users import UserCache

_HEADER: Final = "authorization"
_SIGNED_HEADER: Final = "x-mq-date-time"
# "MQv2-HMAC-SHA1 Credential=NAME/…, SignedHeaders=x-mq-date-time, Signature=HEX"
_AUTHORIZATION: Final = re.compile(
    r"MQv2-HMAC-SHA1\s+Credential=([^/,\s]*)[^,]*,.*\bSignature=([0-9a-fA-F]+)"
)


class _OpenCall(NamedTuple):
    """A stream or a long poll, with the name of its user and the function that ends it."""

    needs: Sequence[Need]
    name: str
    reject: Callable[[Rejection], None]


class Accounts:
    """Applies the rules of `Access` to gRPC calls."""

    def __init__(self, access: Access, users: UserCache | None = None) -> None:
        """`users`: the cache that supplies `access` with the brokers' users, if they are read."""
        self._access = access
        self._users = users
        self._open: dict[Call, _OpenCall] = {}

    def is_ready_for(self, headers: Mapping[str, str]) -> bool:
        """Whether `identify` can decide now; otherwise `load` must read the caller's user first.

        Marks a cached user as recently used.
        """
        if self._users is None:
            return True
        name, _ = _authorization(headers)
        is_valid = 0 < len(name) <= MAX_NAME_CHARS
        return not is_valid or self._users.touch(name) or self._access.configured(name) is not None

    async def load(self, headers: Mapping[str, str]) -> None:
        """Read the caller's user from a broker, if necessary.

        Raises:
            Rejection: no broker responds.
        """
        if self._users is not None and not self.is_ready_for(headers):
            await self._users.load(_authorization(headers)[0])

    def identify(self, headers: Mapping[str, str], remote: str) -> Credentials | None:
        """Authenticate a call; return the keys that sign its broker requests, or None for unsigned.

        Raises:
            Rejection: accounts are checked, and the client has none, a disabled one, or a wrong
                secret.
        """
        access = self._access
        if _HEADER not in headers and not access.enabled:
            return None
        name, given = _authorization(headers)
        # Without checks the file still supplies the keys, so that brokers can check.
        account = access.find(name) if access.enabled else access.rules.accounts.get(name)
        signed = headers.get(_SIGNED_HEADER, "").encode()
        if account is not None and (
            hmac.compare_digest(_sign(account.credentials.secret_key, signed), given.lower())
            or _host(remote) in account.white
        ):
            if not account.enabled:
                raise Rejection(Code.UNAUTHORIZED, f"User:{name} is disabled.")
            return account.credentials
        if not access.enabled:
            return None
        if access.checks_files and _host(remote) in access.rules.white:
            return access.own_keys
        place = "at the brokers" if self._users else "in plain_acl.yml"
        if not name:
            reason = "the client has no accessKey: give it the keys of an account"
        elif account is None:
            reason = f"there is no account {name} {place}"
        else:
            reason = f"the secretKey of {name} does not match the one {place}"
        raise Rejection(Code.UNAUTHORIZED, reason)

    def check(self, keys: Credentials | None, remote: str, needs: Iterable[Need]) -> None:
        """Check that the client's account has the permissions that a request needs.

        Brokers check them again, unless they trust this machine's address.

        Raises:
            Rejection: the account lacks a permission.
        """
        for need in needs if self._access.guard is not None else ():
            if not self.allows(keys, remote, need):
                name, kind = keys.access_key if keys else "", "group" if need.is_group else "topic"
                raise Rejection(Code.FORBIDDEN, f"{name} has no permission for {kind} {need.name}")

    def allows(self, keys: Credentials | None, remote: str, need: Need) -> bool:
        """Whether the client's account has a permission."""
        guard = self._access.guard
        return guard is None or guard.allows(keys.access_key if keys else "", remote, need)

    # --- calls that stay open -----------------------------------------------------------------

    def watch(
        self, call: Call, needs: Sequence[Need], reject: Callable[[Rejection], None]
    ) -> Callable[[], None] | None:
        """Call `reject` if a change of the user forbids the call; return what ends this watch."""
        if self._users is None:
            return None
        self._open[call] = _OpenCall(needs, _authorization(call.headers)[0], reject)
        return partial(self._unwatch, call)

    def _unwatch(self, call: Call) -> None:
        self._open.pop(call, None)

    @contextmanager
    def watching(self, call: Call) -> Iterator[None]:
        """Interrupt the current task if a change of the caller's user forbids the call.

        Raises:
            Rejection: a change of the user has forbidden the call.
        """
        task, rejections = asyncio.current_task(), list[Rejection]()
        assert task is not None

        def reject(rejection: Rejection) -> None:
            rejections.append(rejection)
            task.cancel()

        self.watch(call, (), reject)
        try:
            yield
        except asyncio.CancelledError:
            if not rejections or task.uncancel():
                raise
            raise rejections[0] from None
        finally:
            self._unwatch(call)

    def names_with_open_calls(self) -> set[str]:
        """Return the users whose changes must be noticed although they make no new calls."""
        return {watched.name for watched in self._open.values()}

    def check_again(self, name: str) -> None:
        """End the open calls of a changed user that are no longer allowed."""
        for call, watched in [item for item in self._open.items() if item[1].name == name]:
            try:
                self.check(self.identify(call.headers, call.remote), call.remote, watched.needs)
            except Rejection as e:
                self._unwatch(call)
                watched.reject(e)


def _authorization(headers: Mapping[str, str]) -> tuple[str, str]:
    """Return the name and the signature in a call's headers; both empty if there are none."""
    return _parse(headers.get(_HEADER, ""))


@lru_cache(maxsize=256)  # a client signs the time, which changes once a second
def _parse(text: str) -> tuple[str, str]:
    match = _AUTHORIZATION.match(text)
    return (match[1], match[2]) if match else ("", "")


@lru_cache(maxsize=256)
def _sign(secret_key: str, text: bytes) -> str:
    return hmac.digest(hmac_key(secret_key), text, "sha1").hex()


def _host(remote: str) -> str:
    return remote.rpartition(":")[0]
