"""The users that tests use, and the requests that manage them."""

from typing import Any

from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.acl.rules import Rule
from ledgermq.remoting.acl.users import acl_of
from ledgermq.remoting.bodies.acl import UserInfo
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request

ROOT = Credentials("root", "root-password")
INNER = Credentials("nodes", "nodes-password")
SHOP = Credentials("shop", "shop-password")
SHOP_RULES = [Rule("Topic:shop*", ["Pub", "Sub"]), Rule("Group:CG", ["Sub"])]
# Fields of a BrokerConfig, and the same as lines of its file.
WITH_USERS: dict[str, Any] = {
    "authentication_enabled": True,
    "authorization_enabled": True,
    "init_authentication_user": ROOT,
    "inner_client_authentication_credentials": INNER,
}
USER_KEYS = {
    "authenticationEnabled": "true",
    "authorizationEnabled": "true",
    "initAuthenticationUser": '{"username":"root","password":"root-password"}',
    "innerClientAuthenticationCredentials": '{"accessKey":"nodes","secretKey":"nodes-password"}',
}
# Java's brokers also need the classes that store the users.
JAVA_USER_KEYS = USER_KEYS | {
    f"{kind}MetadataProvider": f"org.apache.rocketmq.auth.{kind}.provider."
    f"Local{kind.title()}MetadataProvider"
    for kind in ("authentication", "authorization")
}


def create_user(keys: Credentials, **fields: str) -> RemotingCommand:
    """3001; `fields` are those of `UserInfo`."""
    body = UserInfo(password=keys.secret_key, **fields).encode()
    return request(RequestCode.AUTH_CREATE_USER, {"username": keys.access_key}, body)


def update_user(name: str, **fields: str) -> RemotingCommand:
    """3002; `fields` are those of `UserInfo`."""
    return request(RequestCode.AUTH_UPDATE_USER, {"username": name}, UserInfo(**fields).encode())


def delete_user(name: str) -> RemotingCommand:
    """3003."""
    return request(RequestCode.AUTH_DELETE_USER, {"username": name})


def get_user(name: str) -> RemotingCommand:
    """3004."""
    return request(RequestCode.AUTH_GET_USER, {"username": name})


def put_rules(name: str, *rules: Rule) -> RemotingCommand:
    """3006."""
    acl = acl_of(name, rules)
    return request(RequestCode.AUTH_CREATE_ACL, {"subject": acl.subject}, acl.encode())
