"""The users that one server knows, and the keys of its configuration that concern them."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property

from ledgermq.remoting.command import RemotingCommand

from .credentials import ACCESS_KEY, Credentials, is_signed
from .rules import Account
from .users import User


@dataclass
class UserTable:
    """Finds the account of a user.

    Attributes:
        authenticates: authenticationEnabled.
        authorizes: authorizationEnabled.
        inner: innerClientAuthenticationCredentials. They count as a Super user without being
            stored, so that a node with an empty store can forward requests.
        cluster: the name in rules for `Cluster:`.
        stored: the users by name; the server keeps them current.
        accepted: innerAcceptedCredentials. They count like `inner`, and may have the same name.
    """

    authenticates: bool = False
    authorizes: bool = False
    inner: Credentials | None = None
    cluster: str = ""
    stored: Mapping[str, User] = field(default_factory=dict)
    accepted: Credentials | None = None

    @property
    def server_keys(self) -> list[Credentials]:
        """The keys with which the other servers may sign."""
        return [keys for keys in (self.inner, self.accepted) if keys]

    @cached_property
    def inner_accounts(self) -> Mapping[str, Account]:
        """The accounts of `server_keys`, by name."""
        return {k.access_key: Account(k, None, admin=True) for k in reversed(self.server_keys)}

    def server_signer(self, command: RemotingCommand) -> Credentials | None:
        """Return those of `server_keys` that have signed a request."""
        ext = command.ext
        named = (keys for keys in self.server_keys if keys.access_key == ext.get(ACCESS_KEY))
        return next((k for k in named if is_signed(k.secret_key, ext, command.body)), None)

    def find(self, name: str) -> Account | None:
        """Return the account with an access key; the inner credentials come before a user."""
        if name in self.inner_accounts:
            return self.inner_accounts[name]
        user = self.stored.get(name)
        return user.account if user is not None else None
