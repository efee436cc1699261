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
