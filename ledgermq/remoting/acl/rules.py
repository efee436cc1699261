"""Accounts, their rules, and the decision whether the rules allow a request. No I/O.

Users and the accounts of plain_acl.yml both become an `Account`.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from ipaddress import IPv4Network, IPv6Network, ip_network
from itertools import count
from typing import Final, NamedTuple

import msgspec

from ledgermq.remoting import names

from .credentials import Credentials
from .needs import ACTIONS, TOPIC, Need, Perm
from .white_addresses import WhiteAddresses, read_host

# Decisions and policy types, in upstream's spelling.
ALLOW: Final = "Allow"
DENY: Final = "Deny"
CUSTOM: Final = "Custom"
DEFAULT: Final = "Default"

# Longest name in a rule; no topic or group has a longer one.
MAX_RESOURCE_CHARS: Final = 255
# Messages of all topics wait there, so only a rule with the exact name gives access to them.
_SHARED_TOPICS: Final = frozenset(
    {
        names.SCHEDULE_TOPIC,
        names.TIMER_TOPIC,
        names.WHEEL_TOPIC,
        names.HALF_TOPIC,
        names.CHECK_MAX_TIME_TOPIC,
    }
)
# Decisions that the process caches, for all accounts together.
_CACHED_DECISIONS: Final = 8192


class Rule(msgspec.Struct, frozen=True, array_like=True):
    """Allows or denies a user some actions on a resource.

    Example:
        await admin.set_rules("shop", [Rule("Topic:shop*", ["Pub", "Sub"])])

    Attributes:
        resource: "Topic:", "Group:" or "Cluster:", then a name, a prefix and "*", or "*"; or "*"
            alone.
        actions: any of "Pub", "Sub", "Create", "Update", "Delete", "Get", "List", "All".
        decision: "Allow" or "Deny".
        source_ips: the rule applies only to clients at these addresses or CIDR ranges, if any.
        policy_type: "Custom", or "Default" for a rule that counts only if no Custom rule matches.
    """

    resource: str
    actions: Sequence[str]
    decision: str = ALLOW
    source_ips: Sequence[str] = []
    policy_type: str = CUSTOM


class _Entry(NamedTuple):
    """A rule, parsed for `Policy.decide`."""

    perm: int
    networks: list[IPv4Network | IPv6Network]
    rule: Rule

    def applies(self, perm: int, host: str) -> bool:
        if not self.perm & perm:
            return False
        if not self.networks:
            return True
        # An unverified address, "CLIENT via RELAY", gains no right and escapes no denial.
        hosts = [host] if self.rule.decision == ALLOW else host.split(" via ")
        addresses = filter(None, map(read_host, hosts))
        return any(address in network for address in addresses for network in self.networks)


class Policy:
    """The rules of one account, indexed by policy type and resource."""

    def __init__(self, rules: Sequence[Rule]) -> None:
        """Index valid rules; see `users.checked_rule`."""
        self.rules = rules
        self._number = next(_numbers)
        self._entries: dict[tuple[str, str], list[_Entry]] = {}
        for rule in sorted(rules, key=lambda rule: rule.decision != DENY):
            perm = 0
            for action in rule.actions:
                perm |= ACTIONS[action]
            networks = [ip_network(text, strict=False) for text in rule.source_ips]
            entries = self._entries.setdefault((rule.policy_type, rule.resource), [])
            entries.append(_Entry(perm, networks, rule))
        named = (rule.resource.partition(":")[2] for rule in rules)
        self._prefix_lengths = sorted({len(n) - 1 for n in named if n.endswith("*")}, reverse=True)

    def allows(self, need: Need, host: str) -> bool:
        """Whether `decide` returns Allow; the result is cached."""
        key = self._number, need, host
        if (allowed := _decisions.get(key)) is None:
            allowed = self.decide(need, host) == ALLOW
            if len(_decisions) >= _CACHED_DECISIONS:
                _decisions.clear()
            if len(need.name) <= MAX_RESOURCE_CHARS:
                _decisions[key] = allowed
        return allowed

    def decide(self, need: Need, host: str) -> str | None:
        """Return the decision of `deciding_rule`; None if no rule matches."""
        rule = self.deciding_rule(need, host)
        return rule.decision if rule else None

    def deciding_rule(self, need: Need, host: str) -> Rule | None:
        """Return the most specific rule that matches.

        Custom rules come before Default ones, and among equally specific rules Deny wins.
        """
        for policy_type in (CUSTOM, DEFAULT):
            for resource in self._resources(need):
                for entry in self._entries.get((policy_type, resource), ()):
                    if entry.applies(need.perm, host):
                        return entry.rule
        return None

    def _resources(self, need: Need) -> Iterator[str]:
        """Yield the resources under which a matching rule may be stored, most specific first."""
        name, perm, kind = need
        yield f"{kind}:{name}"
        if kind != TOPIC or name not in _SHARED_TOPICS or not perm & (Perm.PUB | Perm.SUB):
            yield from (f"{kind}:{name[:n]}*" for n in self._prefix_lengths if n <= len(name))
            yield "*"


# A change of rules creates a new `Policy`, so a cached decision never becomes wrong. The key has
# the policy's number, not the policy, so that a replaced one is freed.
_decisions: dict[tuple[int, Need, str], bool] = {}
_numbers: Final = count()


@dataclass(frozen=True, slots=True)
class Account:
    """An identity that can sign requests.

    Attributes:
        credentials: its keys.
        policy: its rules; None: it may do everything.
        admin: it may send the requests that no rule can allow.
        enabled: False for a disabled user.
        white: addresses from which its requests need neither signature nor permission.
        is_from_file: it is an account of plain_acl.yml, whose rules cover only messages.
    """

    credentials: Credentials
    policy: Policy | None
    admin: bool = False
    enabled: bool = True
    white: WhiteAddresses = field(default_factory=WhiteAddresses)
    is_from_file: bool = False

    @property
    def may_everything(self) -> bool:
        """Whether it is a Super user, or an administrator without restrictions."""
        return self.policy is None

    def lacks(self, needs: Iterable[Need], host: str = "") -> Need | None:
        """Return the first permission that a client at `host` does not have; None: it has all."""
        if self.policy is not None:
            for need in needs:
                if not self.policy.allows(need, host):
                    return need
        return None


@dataclass(frozen=True)
class Rules:
    """The accounts of plain_acl.yml, by access key, and the addresses that need none."""

    accounts: Mapping[str, Account] = field(default_factory=dict)
    white: WhiteAddresses = field(default_factory=WhiteAddresses)

    @cached_property
    def node(self) -> Credentials | None:
        """With what the nodes of a cluster sign: the first administrator without restrictions."""
        return next((a.credentials for a in self.accounts.values() if a.may_everything), None)

    @cached_property
    def any_account(self) -> Credentials | None:
        """With what tools on a server's machine ask for its state, which any account may read."""
        return self.node or next((a.credentials for a in self.accounts.values()), None)
