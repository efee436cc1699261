# ruff: noqa: RUF012 (msgspec gives every instance an empty list of its own)
"""The rules of access control, as operators see them."""

from .base import Body


class AccountInfo(Body):
    """An account; a server never sends its secret key."""

    access_key: str = ""
    secret_key: str | None = None
    white_remote_address: str | None = None
    admin: bool = False
    default_topic_perm: str | None = None
    default_group_perm: str | None = None
    topic_perms: list[str] | None = None
    group_perms: list[str] | None = None


class RulesBody(Body):
    """Reply of 54."""

    global_white_addrs: list[str] = []
    plain_access_configs: list[AccountInfo] = []


class UserInfo(Body):
    """Body of 3001 and 3002, where None leaves a value as it is; response of 3004 and 3005."""

    username: str = ""
    password: str | None = None
    user_type: str | None = None
    user_status: str | None = None

    def __repr__(self) -> str:
        return f"UserInfo({self.username!r})"


class PolicyEntry(Body):
    """One rule; see `acl.rules.Rule`."""

    resource: str = ""
    actions: list[str] = []
    source_ips: list[str] | None = None
    decision: str = ""


class PolicyInfo(Body):
    """The rules of one policy type."""

    policy_type: str | None = None
    entries: list[PolicyEntry] = []


class AclInfo(Body):
    """The rules of one user: body of 3006 and 3007, response of 3009 and 3010."""

    subject: str = ""
    policies: list[PolicyInfo] = []
