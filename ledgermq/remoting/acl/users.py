"""The users of RocketMQ 5 (ACL 2.0): their stored form, validation, and changes. No I/O.

Invalid input raises `PeerError` with upstream's code; no error text contains a password.
"""

from collections.abc import Collection, Iterable, Sequence
from functools import cached_property
from ipaddress import ip_network
from typing import Final

import msgspec
from msgspec.structs import replace

from ledgermq.base.errors import PeerError, shortened
from ledgermq.remoting.bodies.acl import AclInfo, PolicyEntry, PolicyInfo, UserInfo
from ledgermq.remoting.names import RETRY_PREFIX
from ledgermq.remoting.response_codes import ResponseCode

from .credentials import Credentials
from .needs import ACTIONS, CLUSTER, GROUP, TOPIC, Need
from .rules import ALLOW, CUSTOM, DEFAULT, DENY, MAX_RESOURCE_CHARS, Account, Policy, Rule

# Limits; docs/reference/limits.md states them.
MAX_NAME_CHARS: Final = 128
MAX_PASSWORD_CHARS: Final = 256
MAX_USERS: Final = 20_000
MAX_RULES_PER_USER: Final = 1000
MAX_RULES: Final = 100_000
MAX_SOURCE_IPS: Final = 64

SUPER: Final = "Super"
NORMAL: Final = "Normal"
ENABLE: Final = "enable"
DISABLE: Final = "disable"
_SUBJECT_TYPE: Final = "User"
_NAMESPACE: Final = "Namespace"
_RESOURCE_TYPES: Final = (TOPIC, GROUP, CLUSTER, _NAMESPACE)
# With the full-width comma and semicolon, and the ideographic comma.
_SEPARATORS: Final = frozenset(",;\uff0c\uff1b\u3001")
_MAX_ADDRESS_CHARS: Final = 49
_QUOTED_CHARS: Final = 60


class User(msgspec.Struct, frozen=True, array_like=True, dict=True):
    """A user with its rules, as a broker stores it."""

    name: str
    password: str
    is_super: bool = False
    enabled: bool = True
    rules: Sequence[Rule] = []

    def __repr__(self) -> str:
        return f"User({self.name!r})"

    @cached_property
    def account(self) -> Account:
        """The user as the guard checks it; built when the user first signs a request."""
        policy = None if self.is_super else Policy(self.rules)
        keys = Credentials(self.name, self.password)
        return Account(keys, policy, admin=self.is_super, enabled=self.enabled)

    def info(self, *, with_password: bool = False) -> UserInfo:
        """Return the user's wire form."""
        return UserInfo(
            username=self.name,
            password=self.password if with_password else None,
            user_type=SUPER if self.is_super else NORMAL,
            user_status=ENABLE if self.enabled else DISABLE,
        )


def invalid(reason: str) -> PeerError:
    """Return the error for invalid input; upstream responds to it with NO_PERMISSION."""
    return PeerError(ResponseCode.NO_PERMISSION, reason)


# --- users ----------------------------------------------------------------------------------------


def new_user(name: str, info: UserInfo) -> User:
    """Return a user without rules; by default it is Normal and enabled."""
    if not name.isprintable() or name != name.strip() or not 0 < len(name) <= MAX_NAME_CHARS:
        raise invalid(
            f"the username {_quoted(name)} is invalid: use 1 to {MAX_NAME_CHARS} printable"
            " characters, without a space at either end"
        )
    if not (info.password or "").strip():
        raise invalid(
            "password can not be blank. RocketMQ's mqadmin copyUser reads passwords only with -u"
        )
    return changed_user(User(name, ""), info)


def changed_user(user: User, info: UserInfo) -> User:
    """Return the user with the fields that `info` sets; blank fields change nothing."""
    if info.password and info.password.strip():
        if len(info.password) > MAX_PASSWORD_CHARS or not info.password.isprintable():
            raise invalid(f"the password must have 1 to {MAX_PASSWORD_CHARS} printable characters")
        user = replace(user, password=info.password)
    if info.user_type:
        user = replace(user, is_super=_word("userType", info.user_type, (SUPER, NORMAL)) == SUPER)
    if info.user_status:
        status = _word("userStatus", info.user_status, (ENABLE, DISABLE))
        user = replace(user, enabled=status == ENABLE)
    return user


def user_of(account: Account) -> User:
    """Return the user that replaces an account of plain_acl.yml; it has no allow-listed address."""
    keys = account.credentials
    user = new_user(keys.access_key, UserInfo(password=keys.secret_key))
    if account.admin or account.policy is None:
        return replace(user, is_super=True)
    return replace(user, rules=[checked_rule(rule) for rule in account.policy.rules])


def check_totals(user: User, known: User | None, users: Collection[User]) -> None:
    """Check that a broker with `users` has room for `user` in the place of `known`."""
    if known is None and len(users) >= MAX_USERS:
        raise invalid(f"this broker has {MAX_USERS} users, which is the maximum. Delete some first")
    added = len(user.rules) - (len(known.rules) if known else 0)
    if added > 0 and len(user.rules) > MAX_RULES_PER_USER:
        raise invalid(
            f"{subject_of(user.name)} would have {len(user.rules)} rules; the maximum is"
            f" {MAX_RULES_PER_USER}. Replace some by a prefix rule, such as Topic:shop*"
        )
    if added > 0 and sum(len(other.rules) for other in users) + added > MAX_RULES:
        raise invalid(
            f"all users together would have more than {MAX_RULES} rules, which is the maximum."
            " Replace some by a prefix rule, such as Topic:shop*"
        )


# --- rules ----------------------------------------------------------------------------------------


def rule_selection(resource: str | None, policy_type: str | None) -> tuple[str | None, str | None]:
    """Validate the resource and policy type of a deletion; None selects all."""
    return _resource(resource) if resource else None, policy_type and _policy_type(policy_type)


def asked_need(resource: str, action: str) -> Need:
    """Return the permission for one action on one resource."""
    kind, _, name = _resource(resource).partition(":")
    perm = ACTIONS[_word("action", action, [word for word in ACTIONS if word != "All"])]
    is_several = (name.endswith("*") and name != "*") or not _SEPARATORS.isdisjoint(name)
    if kind not in (TOPIC, GROUP, CLUSTER) or is_several:
        raise invalid(f"{_quoted(resource)} is not one resource: write, for example, Topic:Orders")
    return Need.topic(name, perm) if kind == TOPIC else Need(name, perm, kind)


def checked_rule(rule: Rule) -> Rule:
    """Validate a rule, and return it in upstream's spelling."""
    resource = _resource(rule.resource)
    if not rule.actions:
        raise invalid(f"the rule for {resource} has no actions: give some of {', '.join(ACTIONS)}")
    if len(rule.source_ips) > MAX_SOURCE_IPS:
        raise invalid(
            f"the rule for {resource} has {len(rule.source_ips)} source IPs; the maximum is"
            f" {MAX_SOURCE_IPS}. Use CIDR ranges"
        )
    return Rule(
        resource,
        list(dict.fromkeys(_word("action", action, ACTIONS) for action in rule.actions)),
        _word("decision", rule.decision, (ALLOW, DENY)),
        [_source_ip(text.strip()) for text in rule.source_ips],
        _policy_type(rule.policy_type),
    )


def new_rule(rule: Rule) -> Rule:
    """Like `checked_rule`, and reject a rule that can never match; stored ones stay readable."""
    rule = checked_rule(rule)
    kind, _, name = rule.resource.partition(":")
    if kind == _NAMESPACE:
        advice = f"write Topic:{name.rstrip('*')}%* and Group:{name.rstrip('*')}%*"
    elif not _SEPARATORS.isdisjoint(name):
        advice = "give one resource for each rule; mqadmin separates them by commas"
    elif kind == TOPIC and name.startswith(RETRY_PREFIX) and rule.decision == DENY:
        advice = f"name its consumer group, as in Group:{name.removeprefix(RETRY_PREFIX)}"
    else:
        return rule
    raise invalid(f"a rule for {_quoted(rule.resource)} can never match: {advice}")


def rules_in(acl: AclInfo) -> list[Rule]:
    """Return the rules of their wire form, not validated."""
    return [
        Rule(e.resource, e.actions, e.decision, e.source_ips or [], policy.policy_type or CUSTOM)
        for policy in acl.policies
        for e in policy.entries
    ]


def acl_of(name: str, rules: Iterable[Rule], *, empty_lists: bool = False) -> AclInfo:
    """Return the wire form of a user's rules; `empty_lists` keeps empty lists of addresses."""
    entries: dict[str, list[PolicyEntry]] = {}
    for rule in rules:
        entry = PolicyEntry(
            resource=rule.resource,
            actions=list(rule.actions),
            source_ips=list(rule.source_ips) if rule.source_ips or empty_lists else None,
            decision=rule.decision,
        )
        entries.setdefault(rule.policy_type, []).append(entry)
    policies = [PolicyInfo(policy_type=kind, entries=found) for kind, found in entries.items()]
    return AclInfo(subject=subject_of(name), policies=policies)


def subject_of(name: str) -> str:
    """Return a user's name as requests about rules have it."""
    return f"{_SUBJECT_TYPE}:{name}"


def name_in(subject: str) -> str:
    """Return the user's name in a subject."""
    kind, _, name = subject.partition(":")
    if kind.lower() != _SUBJECT_TYPE.lower() or not name:
        raise invalid(f"the subject {_quoted(subject)} is invalid: write User:NAME")
    return name


def _resource(text: str) -> str:
    if text.strip() == "*":
        return "*"
    kind, colon, name = text.strip().partition(":")
    is_name = name.isprintable() and " " not in name and "*" not in name[:-1]
    if not colon or not is_name or not 0 < len(name) <= MAX_RESOURCE_CHARS:
        raise invalid(
            f"the resource {_quoted(text)} is invalid: write TYPE:NAME, TYPE:PREFIX*, TYPE:* or *,"
            f" such as Topic:shop*; a name has at most {MAX_RESOURCE_CHARS} characters"
        )
    return f"{_word('resource type', kind, _RESOURCE_TYPES)}:{name}"


def _policy_type(text: str | None) -> str:
    return _word("policyType", text or CUSTOM, (CUSTOM, DEFAULT))


def _source_ip(text: str) -> str:
    try:
        if len(text) <= _MAX_ADDRESS_CHARS and "%" not in text:
            ip_network(text, strict=False)
            return text
    except ValueError:
        pass
    raise invalid(
        f"the source IP {_quoted(text)} is invalid: write an address or a CIDR range, such as"
        " 10.0.0.0/8"
    )


def _word(what: str, text: str, words: Collection[str]) -> str:
    """Return the one of `words` that equals the text, ignoring case."""
    for word in words:
        if word.lower() == text.strip().lower():
            return word
    raise invalid(f"the {what} {_quoted(text)} is unknown: write one of {', '.join(words)}")


def _quoted(text: str) -> str:
    return repr(shortened(text, _QUOTED_CHARS))
