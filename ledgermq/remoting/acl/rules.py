"""The accounts of a plain_acl.yml: who they are, and what they may do. No I/O."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Final, NamedTuple

import msgspec

from .credentials import Credentials
from .white_addresses import WhiteAddresses

# Upstream refuses shorter keys.
MIN_KEY_CHARS: Final = 7
# Of the files that RocketMQ's packages contain.
SAMPLE_SECRETS: Final = frozenset({"12345678", "1234567890"})
# Producers report there what happened to their messages.
TRACE_TOPIC: Final = "RMQ_SYS_TRACE_TOPIC"
# Messages of all topics wait there, so that an account needs a permission of its own.
_SHARED_TOPICS: Final = frozenset(
    {
        "SCHEDULE_TOPIC_XXXX",
        "rmq_sys_wheel_timer",
        "RMQ_SYS_LEDGERMQ_WHEEL",
        "RMQ_SYS_TRANS_HALF_TOPIC",
        "TRANS_CHECK_MAX_TIME_TOPIC",
    }
)
RETRY_PREFIX: Final = "%RETRY%"
# Other words of YAML for them.
_BOOLEANS: Final = {"yes": True, "on": True, "no": False, "off": False}


class Perm:
    """What an account may do with a topic or a consumer group; plain numbers, for their speed."""

    DENY: Final = 0
    PUB: Final = 1
    SUB: Final = 2
    by_name: Final = {"DENY": DENY, "PUB": PUB, "SUB": SUB}


class Need(NamedTuple):
    """A permission that a request needs."""

    name: str
    perm: int
    is_group: bool = False

    @classmethod
    def topic(cls, name: str, perm: int) -> "Need":
        """For a topic; a retry topic belongs to the consumers of its group."""
        if name.startswith(RETRY_PREFIX):
            return cls.group(name.removeprefix(RETRY_PREFIX))
        return cls(name, perm)

    @classmethod
    def group(cls, name: str) -> "Need":
        """To consume as a member of a group."""
        return cls(name, Perm.SUB, is_group=True)


class AccountLines(msgspec.Struct, kw_only=True, rename="camel"):
    """An account as the file has it."""

    access_key: str = ""
    secret_key: str = ""
    white_remote_address: str = ""
    admin: bool = False
    default_topic_perm: str = "DENY"
    default_group_perm: str = "DENY"
    topic_perms: list[str] = []
    group_perms: list[str] = []


@dataclass(frozen=True, slots=True)
class Account:
    """An account.

    Attributes:
        credentials: its keys.
        admin: it may change topics, groups and configuration.
        white: addresses from which its requests need neither signature nor permission.
        perms: by name, then whether that is a group.
    """

    credentials: Credentials
    admin: bool = False
    white: WhiteAddresses = field(default_factory=WhiteAddresses)
    default_topic_perm: int = Perm.DENY
    default_group_perm: int = Perm.DENY
    perms: Mapping[tuple[str, bool], int] = field(default_factory=dict)

    @property
    def may_everything(self) -> bool:
        """Whether it is an administrator without restrictions."""
        return self.admin and not self.perms

    def lacks(self, needs: Iterable[Need]) -> Need | None:
        """Return the first permission that the account does not have; None: it has all."""
        if self.may_everything:
            return None
        for need in needs:
            default = self.default_group_perm if need.is_group else self.default_topic_perm
            if need.name in _SHARED_TOPICS:
                default = Perm.DENY
            if not self.perms.get((need.name, need.is_group), default) & need.perm:
                return need
        return None


@dataclass(frozen=True)
class Rules:
    """All accounts, by access key, and the addresses that need none."""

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


def read_account(lines: Mapping[str, Any]) -> Account:
    """Read an account of a file.

    Raises:
        ValueError: a value is wrong; the text has no secret.
    """
    known = {name: value for name, value in lines.items() if value not in ("", None)}
    admin = str(known.get("admin", False)).lower()
    known["admin"] = _BOOLEANS.get(admin, admin)
    try:
        found = msgspec.convert(known, AccountLines, strict=False)
    except msgspec.ValidationError as e:
        problem, _, line = str(e).partition(" - at `$.")
        raise ValueError(f"account {known.get('accessKey')!r}: {line[:-1]}: {problem}") from None
    name = found.access_key
    if len(name) < MIN_KEY_CHARS or len(found.secret_key) < MIN_KEY_CHARS:
        raise ValueError(
            f"account {name!r}: accessKey and secretKey need at least {MIN_KEY_CHARS} characters"
        )
    try:
        perms = [(_perm_of(text), False) for text in found.topic_perms]
        perms += [(_perm_of(text), True) for text in found.group_perms]
        return Account(
            Credentials(name, found.secret_key),
            found.admin,
            WhiteAddresses([found.white_remote_address]),
            _read_perm(found.default_topic_perm),
            _read_perm(found.default_group_perm),
            {(resource, is_group): perm for (resource, perm), is_group in perms},
        )
    except ValueError as e:
        raise ValueError(f"account {name!r}: {e}") from None


def _perm_of(text: str) -> tuple[str, int]:
    name, equals, perm = text.partition("=")
    if not equals or not name.strip():
        raise ValueError(f"{text!r}: write NAME=PUB, NAME=SUB, NAME=PUB|SUB or NAME=DENY")
    return name.strip(), _read_perm(perm)


def _read_perm(text: str) -> int:
    found = 0
    words = [word.strip() for word in text.split("|")]
    if words != ["DENY"]:
        for word in words:
            if word not in {"PUB", "SUB"}:
                raise ValueError(f"{text.strip()!r} is no permission: PUB, SUB, PUB|SUB or DENY")
            found |= Perm.by_name[word]
    return found
