"""Accounts of gRPC clients: who they are, and that brokers see them as those of other clients."""

import hmac

import pytest

from ledgermq.proxy.accounts import Accounts
from ledgermq.proxy.status import Rejection
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.acl.needs import Need, Perm
from tests.support.access import ADMIN, APP, RULES, write_rules

TIME = "20261222T170000Z"
HERE, WHITE = "10.0.0.1:5", "10.0.0.9:5"


def headers(keys, *, name="", secret="", upper=False):
    signature = hmac.digest((secret or keys.secret_key).encode(), TIME.encode(), "sha1").hex()
    signature = signature.upper() if upper else signature
    text = f"Credential={name or keys.access_key}, SignedHeaders=x-mq-date-time"
    return {
        "authorization": f"MQv2-HMAC-SHA1 {text}, Signature={signature}",
        "x-mq-date-time": TIME,
    }


@pytest.fixture
def accounts(tmp_path):
    conf = write_rules(tmp_path, f"globalWhiteRemoteAddresses:\n  - 10.0.0.9\n{RULES}")
    return lambda *, enabled: Accounts(Access.read(conf, enabled=enabled))


@pytest.mark.parametrize("enabled", [True, False])
@pytest.mark.parametrize(
    "sent", [headers(APP), headers(APP, upper=True), headers(APP, name="orders-app/x/RocketMQ")]
)
def test_calls_go_on_with_the_keys_of_their_account(accounts, sent, enabled):
    assert accounts(enabled=enabled).identify(sent, HERE) == APP


@pytest.mark.parametrize(
    ("sent", "reason"),
    [
        ({}, "no accessKey"),
        (headers(APP, name="nobody"), "no account nobody"),
        (headers(APP, secret="wrong"), "secretKey of orders-app"),
        ({"authorization": "Basic x"}, "no accessKey"),
    ],
)
def test_strangers_are_refused_or_go_on_unsigned(accounts, sent, reason):
    with pytest.raises(Rejection, match=reason) as refused:
        accounts(enabled=True).identify(sent, HERE)
    assert refused.value.code == 40100
    assert accounts(enabled=True).identify(sent, WHITE) == ADMIN
    assert accounts(enabled=False).identify(sent, WHITE) is None


def test_permissions_are_those_of_the_account(accounts):
    checked = accounts(enabled=True)
    checked.check(APP, HERE, [Need.topic("Orders", Perm.PUB), Need.group("orders")])
    with pytest.raises(Rejection, match="orders-app has no permission for topic Bills"):
        checked.check(APP, HERE, [Need.topic("Bills", Perm.PUB)])
