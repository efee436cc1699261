"""Writes the tables of docs/config.md and docs/config.zh.md from the tables of keys.

`python -m ledgermq.local.config_page docs/config*.md` replaces the rows of each table behind a
comment `<!-- rows: NAME -->`. The text around the tables is written by hand.
"""

import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from ledgermq.base.config.keys import Key, keys_of
from ledgermq.base.config.values import show
from ledgermq.base.net.tls import settings as tls_settings
from ledgermq.broker.config.load import FIELD_OF, KEYS, inert_keys
from ledgermq.namesrv.config import NamesrvConfig
from ledgermq.process.restrictions import RESTRICTIONS

_TABLE = re.compile(r"(<!-- rows: (\w+) -->\n\|.*\n\|[-:| ]+\n)(?:\|.*\n)*")


def render(page: str) -> str:
    """Replace the rows of all generated tables in the text of a page."""
    rows = {
        "rocketmq": _broker_rows(ours=False),
        "ours": _broker_rows(ours=True),
        "namesrv": _name_server_rows(),
        "tls": _tls_rows(),
        "inert": _inert_rows(),
        "refused": _refused_rows(),
    }
    return _TABLE.sub(lambda table: table[1] + "".join(rows[table[2]]), page)


def _broker_rows(*, ours: bool) -> Iterator[str]:
    for k in KEYS.values():
        kinds = [kind for kind in ("group", "standalone") if kind not in k.inert]
        if k.ours == ours and kinds:
            where = kinds[0] if k.inert else "both"
            yield f"| {_name(k)} | {where} | {_live(k)} | {_default(k)} | {k.doc} |\n"


def _name_server_rows() -> Iterator[str]:
    for k in keys_of(NamesrvConfig).values():
        yield f"| {_name(k)} | {_default(k)} | {_live(k)} | {k.doc} |\n"


def _tls_rows() -> Iterator[str]:
    for k in tls_settings.KEYS.values():
        yield f"| {_name(k)} | {_default(k)} | {k.doc} |\n"


def _live(k: Key) -> str:
    return "yes" if k.live else ""


def _default(k: Key) -> str:
    value = show(k.value)
    return k.default or (f"`{value}` {k.unit}".rstrip() if value else "none")


def _name(k: Key) -> str:
    also = "".join(f", also `{alias}`" for alias in k.aliases)
    return f"`{k.name}`{also}"


def _inert_rows() -> Iterator[str]:
    """Group the keys without any effect by the reason."""
    in_group, alone = inert_keys(in_group=True), inert_keys(in_group=False)
    names = defaultdict(list)
    for name in sorted(in_group.keys() & alone.keys()):
        names[in_group[name], alone[name]].append(f"`{name}`")
    for (group, standalone), same in sorted(names.items(), key=lambda item: -len(item[1])):
        reason = group if group == standalone else f"{group}. In a standalone broker: {standalone}"
        yield f"| {reason} | {', '.join(same)} |\n"


def _refused_rows() -> Iterator[str]:
    for name, (harmless, means, instead) in sorted(RESTRICTIONS.items()):
        if name not in FIELD_OF:
            accepted = f"`{harmless}`" if harmless else "none"
            yield f"| `{name}` | {accepted} | {means} | {instead} |\n"


if __name__ == "__main__":
    for path in map(Path, sys.argv[1:]):
        path.write_text(render(path.read_text("utf-8")), "utf-8")
