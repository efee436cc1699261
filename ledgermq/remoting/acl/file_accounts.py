"""Translates the accounts of a plain_acl.yml into accounts with rules. No I/O."""

from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec

from .credentials import Credentials
from .needs import GROUP, TOPIC
from .rules import ALLOW, CUSTOM, DEFAULT, DENY, Account, Policy, Rule
from .white_addresses import WhiteAddresses

# Upstream refuses shorter keys.
MIN_KEY_CHARS: Final = 7
# Of the files that RocketMQ's packages contain.
SAMPLE_SECRETS: Final = frozenset({"12345678", "1234567890"})
# Other words of YAML for them.
_BOOLEANS: Final = {"yes": True, "on": True, "no": False, "off": False}
_ACTIONS: Final = {"PUB": "Pub", "SUB": "Sub"}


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
        rules = [
            *_rules(TOPIC, found.topic_perms, found.default_topic_perm),
            *_rules(GROUP, found.group_perms, found.default_group_perm),
        ]
        white = WhiteAddresses([found.white_remote_address])
    except ValueError as e:
        raise ValueError(f"account {name!r}: {e}") from None
    is_unlimited = found.admin and not found.topic_perms and not found.group_perms
    return Account(
        Credentials(name, found.secret_key),
        None if is_unlimited else Policy(rules),
        admin=found.admin,
        white=white,
        is_from_file=True,
    )


def _rules(kind: str, lines: list[str], default: str) -> Iterator[Rule]:
    """Yield the rules for topics or for groups; a line replaces the default for its name."""
    by_default = _actions(default)
    if by_default:
        yield Rule(f"{kind}:*", by_default, ALLOW, policy_type=DEFAULT)
    for name, allowed in dict(map(_read_line, lines)).items():
        if "*" in name:
            continue  # The file has no patterns, and no topic or group has such a name.
        if allowed:
            yield Rule(f"{kind}:{name}", allowed, ALLOW, policy_type=CUSTOM)
        if denied := [action for action in by_default if action not in allowed]:
            yield Rule(f"{kind}:{name}", denied, DENY, policy_type=CUSTOM)


def _read_line(text: str) -> tuple[str, list[str]]:
    name, equals, perm = text.partition("=")
    if not equals or not name.strip():
        raise ValueError(f"{text!r}: write NAME=PUB, NAME=SUB, NAME=PUB|SUB or NAME=DENY")
    return name.strip(), _actions(perm)


def _actions(text: str) -> list[str]:
    words = {word.strip() for word in text.split("|")}
    words = set(_ACTIONS) if words == {"ALL"} else words
    if words != {"DENY"} and not words <= _ACTIONS.keys():
        raise ValueError(f"{text.strip()!r} is no permission: PUB, SUB, PUB|SUB, ALL or DENY")
    return [action for word, action in _ACTIONS.items() if word in words]
