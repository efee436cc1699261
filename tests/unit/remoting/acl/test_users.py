"""The decision of rules, and the validation of users and rules."""

from itertools import product

import pytest

from ledgermq.base.errors import PeerError
from ledgermq.broker.requests.handlers import HANDLERS
from ledgermq.remoting.acl import users
from ledgermq.remoting.acl.file_accounts import read_account
from ledgermq.remoting.acl.guard import AccessGuard
from ledgermq.remoting.acl.needs import CLUSTER, Need, Perm
from ledgermq.remoting.acl.rules import Policy, Rule, Rules
from ledgermq.remoting.acl.user_table import UserTable
from ledgermq.remoting.acl.users import User
from ledgermq.remoting.bodies.acl import UserInfo
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.command import RemotingCommand, request
from tests.support.access import signed
from tests.support.requests import send_request
from tests.support.users import INNER, SHOP, SHOP_RULES

PUB = Need("shop-eu", Perm.PUB)


def allow(resource: str, *actions: str, **more: object) -> Rule:
    return Rule(resource, actions or ["Pub"], "Allow", **more)  # type: ignore[arg-type]


def deny(resource: str, *actions: str, **more: object) -> Rule:
    return Rule(resource, actions or ["Pub"], "Deny", **more)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("rules", "decision"),
    [
        ([], None),
        ([allow("Topic:shop"), allow("Group:shop-eu"), allow("Topic:shop-eu", "Sub")], None),
        ([allow("Topic:shop-eu*")], "Allow"),
        ([allow("*", "All")], "Allow"),
        ([allow("Topic:shop-eu"), deny("Topic:shop-eu*")], "Allow"),
        ([deny("Topic:shop-*"), allow("Topic:shop*")], "Deny"),
        ([allow("Topic:s*"), deny("Topic:*")], "Allow"),
        ([allow("Topic:*"), deny("*")], "Allow"),
        ([allow("Topic:shop-eu"), deny("Topic:shop-eu", "All")], "Deny"),
        ([deny("Topic:shop-eu", "Sub"), allow("*")], "Allow"),
        ([deny("*"), allow("Topic:shop-eu", policy_type="Default")], "Deny"),
        ([deny("*", "Sub"), allow("Topic:*", policy_type="Default")], "Allow"),
        ([allow("*", source_ips=["10.0.0.0/8", "::1"])], "Allow"),
        ([allow("*", source_ips=["10.1.2.4", "::/0"])], None),
        ([deny("Topic:*", source_ips=["192.168.0.0/16"]), allow("*")], "Allow"),
    ],
)
def test_most_specific_rule_decides(rules: list[Rule], decision: str | None) -> None:
    for ordered, host in product((rules, rules[::-1]), ("10.1.2.3", "[::ffff:10.1.2.3]")):
        assert Policy(ordered).decide(PUB, host) == decision


def test_topics_with_the_messages_of_others_need_their_exact_name() -> None:
    waiting = Need("SCHEDULE_TOPIC_XXXX", Perm.SUB | Perm.GET)
    assert Policy([allow("*", "All"), allow("Topic:S*", "All")]).decide(waiting, "") is None
    assert Policy([allow("Topic:SCHEDULE_TOPIC_XXXX", "Sub")]).decide(waiting, "") == "Allow"


def test_migrated_account_has_the_same_permissions() -> None:
    lines = {"defaultTopicPerm": "SUB", "topicPerms": ["A=PUB", "B=DENY", "C*=PUB"]}
    account = read_account({"accessKey": "someone", "secretKey": "12345678", **lines})
    needs = [Need(*pair) for pair in product(("A", "B", "C1"), (Perm.PUB, Perm.SUB))]
    for found in (account, users.user_of(account).account):
        allowed = [need for need in needs if not found.lacks([need])]
        assert allowed == [Need("A", Perm.PUB), Need("C1", Perm.SUB)]


def test_words_are_read_in_any_case() -> None:
    rule = Rule(" topic:Shop* ", ["pub", "PUB", " sub"], "deny", [" 10.0.0.1/8"], "default")
    expected = Rule("Topic:Shop*", ["Pub", "Sub"], "Deny", ["10.0.0.1/8"], "Default")
    assert users.checked_rule(rule) == expected
    info = UserInfo(password="p", user_type="SUPER", user_status="Disable")
    assert users.new_user("u", info) == User("u", "p", is_super=True, enabled=False)


@pytest.mark.parametrize(
    ("rule", "problem"),
    [
        (allow("Topic:a", "Publish"), "action 'Publish' is unknown: write one of Pub, Sub"),
        (Rule("Topic:a", []), "has no actions"),
        (Rule("Topic:a", ["Pub"], ""), "decision '' is unknown"),
        (allow("Queue:a"), "resource type 'Queue' is unknown"),
        (allow("shop"), "resource 'shop' is invalid"),
        (allow("Topic:"), "is invalid"),
        (allow("Topic:a*b"), "is invalid"),
        (allow("Topic:" + "a" * 256), "at most 255"),
        (allow("*", source_ips=["10.0.0.0/33"]), "source IP '10.0.0.0/33' is invalid"),
        (allow("*", source_ips=[""]), "source IP '' is invalid"),
        (allow("*", source_ips=["::1"] * 65), "the maximum is 64"),
        (allow("*", policy_type="Other"), "policyType 'Other' is unknown"),
    ],
)
def test_invalid_rule(rule: Rule, problem: str) -> None:
    with pytest.raises(PeerError, match=problem) as error:
        users.checked_rule(rule)
    assert error.value.code == 16


@pytest.mark.parametrize(
    ("name", "fields", "problem"),
    [
        ("u" * 129, {}, "1 to 128"),
        ("a\nb", {}, "printable"),
        ("u", {"password": " "}, "password can not be blank"),
        ("u", {"password": "hidden" * 50}, "1 to 256"),
        ("u", {"password": "hidden\ud800"}, "printable"),
        ("u", {"user_type": "Admin"}, "one of Super, Normal"),
        ("u", {"user_status": "off"}, "one of enable, disable"),
    ],
)
def test_invalid_user(name: str, fields: dict[str, str], problem: str) -> None:
    with pytest.raises(PeerError, match=problem) as error:
        users.new_user(name, UserInfo(**{"password": "hidden", **fields}))
    assert "hidden" not in str(error.value)


def test_limits_of_users_and_rules() -> None:
    full = User("u", "p", rules=[allow(f"Topic:{i}") for i in range(users.MAX_RULES_PER_USER)])
    with pytest.raises(PeerError, match="1001 rules; the maximum is 1000"):
        users.check_totals(User("u", "p", rules=[*full.rules, deny("Topic:more")]), full, [full])
    with pytest.raises(PeerError, match="more than 100000 rules"):
        users.check_totals(full, None, [full] * 100)
    with pytest.raises(PeerError, match="20000 users"):
        users.check_totals(User("v", "p"), None, [full] * users.MAX_USERS)
    users.check_totals(full, full, [full] * users.MAX_USERS)  # it can still be disabled


def guard_of(user: User, *, authorizes: bool = True) -> AccessGuard:
    return AccessGuard(Rules, UserTable(True, authorizes, INNER, "C", {user.name: user}))


def is_allowed(guard: AccessGuard, command: RemotingCommand) -> bool:
    try:
        guard.check("10.0.0.1:5", signed(SHOP, command))
    except PeerError:
        return False
    return True


def test_user_without_rules_gets_nothing() -> None:
    guard = guard_of(User(SHOP.access_key, SHOP.secret_key))
    fields = {"topic": "T", "consumerGroup": "G", "group": "G"}
    allowed = {code for code in HANDLERS if is_allowed(guard, request(code, dict(fields)))}
    # Their handlers check the topic, their empty bodies name nothing, or they grant nothing.
    assert allowed == {
        Code.END_TRANSACTION, Code.VIEW_MESSAGE_BY_ID, Code.CHECK_CLIENT_CONFIG, Code.HEART_BEAT,
        Code.BATCH_ACK_MESSAGE, Code.UPDATE_AND_CREATE_TOPIC_LIST, Code.RELAY_HELLO,
        Code.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST, Code.GET_GROUPS_TO_UPDATE,
        Code.FAIL_MESSAGES,
    }  # fmt: skip
    failures = b'{"acks": [{"c": "G", "t": "T"}]}'
    assert not is_allowed(guard, request(Code.FAIL_MESSAGES, {}, failures))
    named = b'{"groupConfigList": [{"groupName": "G"}]}'
    assert not is_allowed(guard, request(Code.GET_GROUPS_TO_UPDATE, {}, named))
    creator = guard_of(User(SHOP.access_key, SHOP.secret_key, rules=[allow("Group:G", "Create")]))
    assert is_allowed(creator, request(Code.GET_GROUPS_TO_UPDATE, {}, named))


@pytest.mark.parametrize("authorizes", [True, False])
@pytest.mark.parametrize("code", [99_999, Code.CHANGE_MEMBERS, Code.UPDATE_AND_CREATE_ACL_CONFIG])
def test_unlisted_request_needs_a_super_user(code: int, authorizes: bool) -> None:
    user = User(SHOP.access_key, SHOP.secret_key, rules=[allow("*", "All")])
    assert not is_allowed(guard_of(user, authorizes=authorizes), request(code))
    assert is_allowed(guard_of(User(user.name, user.password, is_super=True)), request(code))


def test_rules_count_only_with_authorization() -> None:
    user = User(SHOP.access_key, SHOP.secret_key)
    assert is_allowed(guard_of(user, authorizes=False), send_request("T"))


def test_leader_checks_a_forwarded_user_at_the_address_of_the_client() -> None:
    """The follower that vouches for it may be behind."""
    rules = [allow("Topic:*", source_ips=["10.9.0.0/16"])]

    def check(user: User, client: str) -> None:
        command = send_request("T")
        command.ext.update(lmqHop="1", lmqAccount="shop", lmqClient=client)
        guard_of(user).check("10.0.0.2:5", signed(INNER, command))

    check(User("shop", "p", rules=rules), "10.9.0.1:5")
    with pytest.raises(PeerError, match=r"from 10\.8\.0\.1, no matched policies"):
        check(User("shop", "p", rules=rules), "10.8.0.1:5")
    with pytest.raises(PeerError, match="User:shop is disabled"):
        check(User("shop", "p", enabled=False, rules=rules), "10.9.0.1:5")
    with pytest.raises(PeerError, match="User:shop is not found"):
        check(User("other", "p", rules=SHOP_RULES), "10.9.0.1:5")


@pytest.mark.parametrize(
    ("code", "ext", "body", "needs"),
    [
        (Code.GET_MAX_OFFSET, {"topic": "T"}, b"", [Need("T", Perm.SUB | Perm.GET)]),
        (Code.GET_MAX_OFFSET, {"topic": "%RETRY%g"}, b"", [Need.group("g", Perm.SUB | Perm.GET)]),
        (Code.UPDATE_AND_CREATE_TOPIC, {"topic": "T"}, b"", [Need("T", Perm.CREATE)]),
        (Code.UPDATE_AND_CREATE_TOPIC_LIST, {}, b'{"topicConfigList":[{"topicName":"T"}]}',
         [Need("T", Perm.CREATE)]),
        (Code.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, {}, b'{"groupName":"g"}',
         [Need.group("g", Perm.CREATE)]),
        (Code.DELETE_SUBSCRIPTIONGROUP, {"groupName": "g"}, b"", [Need.group("g", Perm.DELETE)]),
        (Code.CLONE_GROUP_OFFSET, {"srcGroup": "a", "destGroup": "b"}, b"",
         [Need("*", Perm.UPDATE), Need.group("a", Perm.UPDATE), Need.group("b", Perm.UPDATE)]),
        (Code.GET_ALL_TOPIC_CONFIG, {}, b"", [Need("*", Perm.LIST | Perm.GET)]),
        (Code.AUTH_LIST_USER, {}, b"", [Need("", Perm.GET, CLUSTER)]),
        (Code.AUTH_DELETE_ACL, {}, b"", [Need("", Perm.UPDATE, CLUSTER)]),
    ],
)  # fmt: skip
def test_what_operators_need(code: int, ext: dict[str, str], body: bytes, needs: object) -> None:
    assert list(code.row.permission.needs_of(request(code, ext, body))) == needs
