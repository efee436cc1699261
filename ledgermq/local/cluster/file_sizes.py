"""Gives a new broker group files that fit its disk, and keeps their sizes for later starts."""

import shutil
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from ledgermq.base.config.properties import parse_all, rewrite
from ledgermq.base.file_sizes import LOG_FILE_KEY, file_settings, fitting_file_bytes
from ledgermq.base.flush import write_durably

from .layout import Node
from .settings import Settings

_SIZE_KEYS = {LOG_FILE_KEY, "mapedFileSizeCommitLog"}


def record_of(settings: Settings, group: str) -> Path:
    """Return the file with the sizes of a broker group; one with the defaults has none."""
    return settings.folder / f"{group}.sizes"


def size_lines(settings: Settings, brokers: Sequence[Node], group: str) -> str:
    """Return the lines for a broker of a group; choose them if none of its nodes has a store."""
    record = record_of(settings, group)
    given = {one.key: one.value for one in parse_all(settings.extra_conf, "EXTRA_CONF")[0]}
    stores = [node.store for node in brokers if node.group == group]
    is_empty = all(path.name == "lost+found" for store in stores for path in store.glob("*"))
    # With a path of the user, the group may have a log elsewhere.
    if is_empty and not any(key.startswith("storePath") for key in given):
        fitting = fitting_file_bytes(_smallest_share(brokers, stores), given.get("maxMessageSize"))
        if _SIZE_KEYS.isdisjoint(given) and (sizes := file_settings(fitting)):
            write_durably(record, rewrite("", sizes).encode())
        else:
            record.unlink(missing_ok=True)
    return rewrite(record.read_text(), dict.fromkeys(given)) if record.exists() else ""


def _smallest_share(brokers: Sequence[Node], stores: Sequence[Path]) -> int:
    """Return the bytes of the smallest disk of these stores, divided by the brokers that use it."""
    places = {n.store: next(p for p in (n.store, *n.store.parents) if p.exists()) for n in brokers}
    users = Counter(place.stat().st_dev for place in places.values())
    uses = ((shutil.disk_usage(places[s]), users[places[s].stat().st_dev]) for s in stores)
    return min((use.used + use.free) // count for use, count in uses)
