"""Writes the tables of docs/config.md and docs/config.zh.md from the tables of keys.

`python -m ledgermq.local.config_page docs/config*.md` replaces the rows of each table behind a
comment `<!-- rows: NAME -->`. The text around the tables is written by hand.
"""

import inspect
import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.config.keys import INERT, Inert, Key
from ledgermq.broker.config.load import KEYS
from ledgermq.broker.config.values import show
from ledgermq.namesrv.config import NamesrvConfig
from ledgermq.remoting.process.configuration import ServerConfig, keys_of
from ledgermq.remoting.process.restrictions import RESTRICTIONS
from ledgermq.remoting.tls import settings as tls_settings

_TABLE = re.compile(r"(<!-- rows: (\w+) -->\n\|.*\n\|[-:| ]+\n)(?:\|.*\n)*")


def render(page: str) -> str:
    """Replace the rows of all generated tables in the text of a page."""
    rows = {
        "rocketmq": _broker_rows(ours=False),
        "ours": _broker_rows(ours=True),
        "namesrv": _server_rows(NamesrvConfig),
        "tls": _tls_rows(),
        "inert": _inert_rows(),
        "refused": _refused_rows(),
    }
    return _TABLE.sub(lambda table: table[1] + "".join(rows[table[2]]), page)


def _broker_rows(*, ours: bool) -> Iterator[str]:
    defaults = BrokerConfig()
    for field_name, k in KEYS.items():
        kinds = _effective_in(k.inert)
        if k.ours == ours and kinds:
            value = show(getattr(defaults, field_name))
            default = k.default or (f"`{value}` {k.unit}".rstrip() if value else "none")
            live = "yes" if k.live else ""
            yield f"| {_name(k)} | {kinds} | {live} | {default} | {k.doc} |\n"


def _server_rows(config: type[ServerConfig]) -> Iterator[str]:
    """The keys of a name server or an endpoint, described by the docstrings of their classes."""
    keys = keys_of(config)
    names = {item.name: key for key, item in keys.items()}
    texts = _attributes(ServerConfig) | _attributes(config)
    for key, item in keys.items():
        text = re.sub(r"`(\w+)`", lambda m: f"`{names.get(m[1], m[1])}`", texts[item.name])
        default = str(item.default).lower() if item.type is bool else item.default
        live = "yes" if item.metadata["live"] else ""
        yield f"| `{key}` | `{default}` | {live} | {text[0].upper()}{text[1:].rstrip('.')} |\n"


def _attributes(described: type) -> dict[str, str]:
    """The text of each attribute in a docstring."""
    _, _, lines = inspect.cleandoc(described.__doc__ or "").partition("Attributes:\n")
    found = re.findall(r"^    (\w+): (.+(?:\n {5,}.+)*)", lines, re.MULTILINE)
    return {name: " ".join(text.split()) for name, text in found}


def _tls_rows() -> Iterator[str]:
    for name, key in tls_settings.KEYS.items():
        default = key.default_text or (f"`{key.default}`" if key.default else "none")
        yield f"| `{name}` | {default} | {key.doc} |\n"


def _effective_in(inert: Inert) -> str:
    """The kinds of broker in which a key has an effect, "" for none."""
    kinds = [name for name, reason in zip(inert._fields, inert, strict=True) if not reason]
    return "both" if len(kinds) == len(inert) else "".join(kinds)


def _name(k: Key) -> str:
    also = "".join(f", also `{alias}`" for alias in k.aliases)
    return f"`{k.name}`{also}"


def _inert_rows() -> Iterator[str]:
    """Group the keys without any effect by the reason."""
    inert = INERT | {k.name: k.inert for k in KEYS.values()}
    names = defaultdict(list)
    for name in sorted(inert):
        if all(inert[name]):
            names[inert[name]].append(f"`{name}`")
    for (group, standalone), same in sorted(names.items(), key=lambda item: -len(item[1])):
        reason = group if group == standalone else f"{group}. In a standalone broker: {standalone}"
        yield f"| {reason} | {', '.join(same)} |\n"


def _refused_rows() -> Iterator[str]:
    for name, (harmless, means, instead) in sorted(RESTRICTIONS.items()):
        yield f"| `{name}` | {f'`{harmless}`' if harmless else 'none'} | {means} | {instead} |\n"


if __name__ == "__main__":
    for path in map(Path, sys.argv[1:]):
        path.write_text(render(path.read_text("utf-8")), "utf-8")
