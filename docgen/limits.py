"""Gives templates the constants and the defaults of keys, and writes them with units."""

import dataclasses
from collections.abc import Callable, Mapping
from importlib import import_module
from typing import Any

from ledgermq.base.config.keys import keys_of
from ledgermq.broker.config.load import BrokerConfig
from ledgermq.namesrv.config import NamesrvConfig
from ledgermq.proxy.config import ProxyConfig

_SIZES = {"GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10, "bytes": 1}
_DURATIONS = {"days": 86_400_000, "h": 3_600_000, "min": 60_000, "s": 1000, "ms": 1}
# "60 s" and "24 h" read better than "1 min" and "1 days".
_SMALLEST = {"days": 2, "min": 3}


def const(module: str, name: str) -> Any:
    """Return an attribute of a module below `ledgermq`; for a field of a class, its default."""
    found: Any = import_module(f"ledgermq.{module}")
    for part in name.split("."):
        defaults = dict(getattr(found, "_field_defaults", {}))
        if isinstance(found, type) and dataclasses.is_dataclass(found):
            defaults = {field.name: field.default for field in dataclasses.fields(found)}
        found = defaults[part] if part in defaults else getattr(found, part)
    return found


def _defaults(config: type) -> Callable[[str], Any]:
    return {key.name: key.value for key in keys_of(config).values()}.__getitem__


def _with_unit(value: float, units: Mapping[str, int]) -> str:
    whole = round(value)
    unit = next(u for u, n in units.items() if whole % n == 0 and whole >= n * _SMALLEST.get(u, 1))
    return f"{whole // units[unit]:,} {unit}"


FUNCTIONS: dict[str, Callable[..., Any]] = {
    "const": const,
    "key": _defaults(BrokerConfig),
    "namesrv_key": _defaults(NamesrvConfig),
    "proxy_key": _defaults(ProxyConfig),
}
FILTERS: dict[str, Callable[[float], str]] = {
    "n": lambda number: f"{round(number):,}",
    "size": lambda size: _with_unit(size, _SIZES),
    "ms": lambda ms: _with_unit(ms, _DURATIONS),
    "s": lambda seconds: _with_unit(seconds * 1000, _DURATIONS),
}
