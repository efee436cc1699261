"""The users that one server knows, and the keys of its configuration that concern them."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property

from .credentials import Credentials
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
    """

    authenticates: bool = False
    authorizes: bool = False
    inner: Credentials | None = None
    cluster: str = ""
    stored: Mapping[str, User] = field(default_factory=dict)

    @cached_property
    def inner_accounts(self) -> Mapping[str, Account]:
        """The account of the inner credentials, if there are any, by name."""
        keys = self.inner
        return {keys.access_key: Account(keys, None, admin=True)} if keys else {}

    def find(self, name: str) -> Account | None:
        """Return the account with an access key; the inner credentials come before a user."""
        if name in self.inner_accounts:
            return self.inner_accounts[name]
        user = self.stored.get(name)
        return user.account if user is not None else None
