"""The keys for users (RocketMQ 5's ACL 2.0) that brokers and mqproxy share."""

# ruff: noqa: RUF009 (a call of key() makes a field)

from dataclasses import dataclass
from typing import Any, Final

from ledgermq.base.config import values as v
from ledgermq.base.config.keys import Apply, key
from ledgermq.base.errors import CallerError, PeerError
from ledgermq.remoting import fastjson
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.acl.user_table import UserTable
from ledgermq.remoting.acl.users import new_user
from ledgermq.remoting.bodies.acl import UserInfo

INNER_KEY: Final = "innerClientAuthenticationCredentials"
_UPSTREAM_PACKAGE: Final = "org.apache.rocketmq."


def initial_user(text: str) -> Credentials:
    """Read the value of initAuthenticationUser."""
    return _credentials(text, "username", "password")


def inner_credentials(text: str) -> Credentials:
    """Read the value of innerClientAuthenticationCredentials."""
    return _credentials(text, "accessKey", "secretKey")


def _credentials(text: str, name_field: str, secret_field: str) -> Credentials:
    """Read a JSON object with a name and a secret; errors do not quote the text."""
    try:
        found = fastjson.loads(text)
    except PeerError:
        found = None
    name, secret = (
        (found.get(name_field), found.get(secret_field))
        if isinstance(found, dict)
        else (None, None)
    )
    if not (isinstance(name, str) and isinstance(secret, str)):
        raise ValueError(
            f'is not valid: write {{"{name_field}":"NAME","{secret_field}":"SECRET"}} on one line'
        )
    try:
        new_user(name, UserInfo(password=secret))
    except PeerError as e:
        raise ValueError(f"is not valid: {e.remark}") from None
    return Credentials(name, secret)


def upstream_class(text: str) -> str:
    """Read a class name; another one than RocketMQ's would decide in a way that is unknown here."""
    if not text.startswith(_UPSTREAM_PACKAGE):
        raise ValueError(
            f"is {text!r}, which is not one of RocketMQ's classes, and ledgermq cannot load it."
            " Remove the line to use the users and rules that the brokers store"
        )
    return text


def _class_key(name: str) -> Any:
    doc = "Any of RocketMQ's own classes is accepted and has no effect; others prevent startup"
    return key(name, upstream_class, "", doc)


# The readers of keys for which an empty value means the default.
OPTIONAL_READERS: Final = (initial_user, inner_credentials, upstream_class, v.own_host, v.Secret)


@dataclass(frozen=True, kw_only=True)
class InnerKeys:
    """A part of every server's configuration."""

    inner_client_authentication_credentials: Credentials | None = key(
        INNER_KEY, inner_credentials, None,
        '`{"accessKey":"…","secretKey":"…"}`, equal on all servers. They sign their own requests'
        " with it, and accept it as a Super user. A name server then takes only signed changes",
        apply=Apply.SECRET,
    )  # fmt: skip
    inner_accepted_credentials: Credentials | None = key(
        "innerAcceptedCredentials", inner_credentials, None,
        "Further inner credentials that the server accepts but does not sign with, so that they can"
        " be changed without an outage; see by-hand.md", ours=True,
        apply=Apply.SECRET,
    )  # fmt: skip


@dataclass(frozen=True, kw_only=True)
class UserKeys(InnerKeys):
    """A part of `BrokerConfig` and `ProxyConfig`."""

    authentication_enabled: bool = key(
        "authenticationEnabled", v.boolean, False,
        "Serve only the users that `mqadmin createUser` has created; see security.md",
        important=True,
    )  # fmt: skip
    authorization_enabled: bool = key(
        "authorizationEnabled", v.boolean, False,
        "Normal users may do only what their rules allow; needs authenticationEnabled",
        important=True,
    )  # fmt: skip
    authentication_provider: str = _class_key("authenticationProvider")
    authentication_metadata_provider: str = _class_key("authenticationMetadataProvider")
    authentication_strategy: str = _class_key("authenticationStrategy")
    authorization_provider: str = _class_key("authorizationProvider")
    authorization_metadata_provider: str = _class_key("authorizationMetadataProvider")
    authorization_strategy: str = _class_key("authorizationStrategy")

    def user_table(self, cluster: str) -> UserTable:
        """Return an empty table of users with these settings.

        Raises:
            CallerError: rules would be checked without signatures.
        """
        if self.authorization_enabled and not self.authentication_enabled:
            raise CallerError(
                "authorizationEnabled=true needs authenticationEnabled=true: without it a client"
                " could claim any user's name. Set both"
            )
        inner = self.inner_client_authentication_credentials
        switches = self.authentication_enabled, self.authorization_enabled
        return UserTable(*switches, inner, cluster, accepted=self.inner_accepted_credentials)
