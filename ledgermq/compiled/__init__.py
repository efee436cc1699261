"""Compiled versions ("twins") of a few performance-critical functions; see docs/performance.md.

A twin has the same name, arguments and results as a pure Python function and replaces it if the
twins are built. `LEDGERMQ_PURE=1` disables the twins.
"""

import logging
import os
from collections.abc import Callable
from importlib import import_module
from types import ModuleType
from typing import NamedTuple, TypeVar

log = logging.getLogger(__name__)

# Each compiled module must have this value in its INTERFACE. Increase it with every change to the
# arguments or results of a twin, so that modules of an older build are not used.
INTERFACE = 8

T = TypeVar("T")


class Pair(NamedTuple):
    """A pure function or class, and the twin that replaces it."""

    pure: object
    twin: object


PAIRS: list[Pair] = []


def twin_in(module: str) -> Callable[[T], T]:
    """Return a decorator that replaces a pure function or class by its twin, if there is one.

    Args:
        module: the compiled module in this package that has the twin, under the same name.
    """

    def choose(pure: T) -> T:
        name: str = getattr(pure, "__name__", "")
        twin: T | None = getattr(load(module), name, None)
        if twin is None:
            return pure
        PAIRS.append(Pair(pure, twin))
        return twin

    return choose


def describe_mode() -> str:
    """Describe whether this process uses compiled functions and, if not, how to build them.

    Call it after importing the modules that have twins: the import selects them.
    """
    if PAIRS:
        return "compiled"
    if wants_pure():
        return "pure Python, because LEDGERMQ_PURE is set"
    return (
        "pure Python; the compiled build is several times as fast: install a C compiler and the"
        " headers of Python and zlib (Debian, Ubuntu: apt-get install gcc python3-dev zlib1g-dev),"
        " then install ledgermq again"
    )


def wants_pure() -> bool:
    """Whether `LEDGERMQ_PURE=1` asks for pure Python."""
    return os.environ.get("LEDGERMQ_PURE", "") not in ("", "0")


def load(module: str) -> ModuleType | None:
    """Return a compiled module of this package; None: it is not built, or not wanted."""
    if wants_pure():
        return None
    name = f"{__name__}.{module}"
    try:
        found = import_module(name)
    except ModuleNotFoundError as e:
        if e.name == name:
            return None  # not built
        log.warning("%s is not used: %s", name, e)
        return None
    except ImportError as e:
        log.warning("%s is not used, pure Python replaces it: %s", name, e)
        return None
    if getattr(found, "INTERFACE", None) != INTERFACE:
        log.warning("%s was built for another version and is not used; rebuild it", found.__file__)
        return None
    return found
