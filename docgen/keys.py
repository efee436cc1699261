"""The rows of the tables of configuration keys."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping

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
        "rocketmq": _rows(_broker_cells(ours=False)),
        "ours": _rows(_broker_cells(ours=True)),
        "namesrv": _rows(_name_server_cells()),
        "proxy": _rows(_plain_cells(keys_of(ProxyConfig))),
        "tls": _rows(_plain_cells(tls_settings.KEYS)),
        "inert": _inert_rows(),
        "refused": _refused_rows(),
    }
    return {name: "".join(table).rstrip() for name, table in rows.items()}


def _rows(cells_of_keys: Iterable[tuple[Key, str]]) -> Iterator[str]:
    """Give keys with the same cells one row."""
    names = defaultdict(list)
    for k, cells in cells_of_keys:
        names[cells].append(_name(k))
    for cells, same in names.items():
        yield f"| {', '.join(same)} | {cells} |\n"


def _broker_cells(*, ours: bool) -> Iterator[tuple[Key, str]]:
    of_archive = keys_of(ArchiveKeys)  # a standalone broker does not start with an archive
    for field, k in KEYS.items():
        kinds = [kind for kind in ("group", "standalone") if kind not in k.inert]
        if k.ours == ours and kinds:
            where = kinds[0] if k.inert or field in of_archive else "both"
            yield k, f"{where} | {_live(k)} | {_default(k)} | {k.doc}"


def _name_server_cells() -> Iterator[tuple[Key, str]]:
    for k in keys_of(NamesrvConfig).values():
        yield k, f"{_default(k)} | {_live(k)} | {k.doc}"


def _plain_cells(keys: Mapping[str, Key]) -> Iterator[tuple[Key, str]]:
    for k in keys.values():
        yield k, f"{_default(k)} | {k.doc}"


def _live(k: Key) -> str:
    return "yes" if k.live else ""


def _default(k: Key) -> str:
    value = show(k.value)
    return k.default or (f"`{value}` {k.unit}".rstrip() if value else "none")


def _name(k: Key) -> str:
    also = "".join(f", also `{alias}`" for alias in k.aliases)
    return f"`{k.name}`{also}"


def _inert_rows() -> Iterator[str]:
    """Group the keys without any effect by the reason, which may differ by the kind of broker."""
    in_group, alone = inert_keys(in_group=True), inert_keys(in_group=False)
    names = defaultdict(list)
    for name in sorted(in_group.keys() & alone.keys()):
        group, standalone = in_group[name], alone[name]
        by_kind = f"group: {group}", f"standalone: {standalone}"
        for reason in [group] if group == standalone else by_kind:
            names[reason].append(f"`{name}`")
    for reason, same in sorted(names.items(), key=lambda item: -len(item[1])):
        yield f"| {reason} | {', '.join(same)} |\n"


def _refused_rows() -> Iterator[str]:
    for name, (harmless, means, _) in sorted(RESTRICTIONS.items()):
        if name not in FIELD_OF:
            accepted = f"`{harmless}`" if harmless else "none"
            yield f"| `{name}` | {accepted} | {means} |\n"
