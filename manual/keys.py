"""The rows of the tables of configuration keys."""

from collections import defaultdict
from collections.abc import Iterator, Mapping

from ledgermq.base.config.keys import Key, keys_of
from ledgermq.base.config.values import show
from ledgermq.base.net.tls import settings as tls_settings
from ledgermq.broker.config.archive_keys import ArchiveKeys
from ledgermq.broker.config.load import FIELD_OF, KEYS, inert_keys
from ledgermq.namesrv.config import NamesrvConfig
from ledgermq.process.restrictions import RESTRICTIONS
from ledgermq.proxy.config import ProxyConfig


def tables() -> dict[str, str]:
    """Return the rows of each table."""
    rows = {
        "rocketmq": _broker_rows(ours=False),
        "ours": _broker_rows(ours=True),
        "namesrv": _name_server_rows(),
        "proxy": _plain_rows(keys_of(ProxyConfig)),
        "tls": _plain_rows(tls_settings.KEYS),
        "inert": _inert_rows(),
        "refused": _refused_rows(),
    }
    return {name: "".join(table).rstrip() for name, table in rows.items()}


def _broker_rows(*, ours: bool) -> Iterator[str]:
    of_archive = keys_of(ArchiveKeys)  # a standalone broker does not start with an archive
    for field, k in KEYS.items():
        kinds = [kind for kind in ("group", "standalone") if kind not in k.inert]
        if k.ours == ours and kinds:
            where = kinds[0] if k.inert or field in of_archive else "both"
            yield f"| {_name(k)} | {where} | {_live(k)} | {_default(k)} | {k.doc} |\n"


def _name_server_rows() -> Iterator[str]:
    for k in keys_of(NamesrvConfig).values():
        yield f"| {_name(k)} | {_default(k)} | {_live(k)} | {k.doc} |\n"


def _plain_rows(keys: Mapping[str, Key]) -> Iterator[str]:
    for k in keys.values():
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
