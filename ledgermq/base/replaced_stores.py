"""The stores that a broker group has replaced, as its nodes and the name servers compare them.

Only a committed member list replaces a store. A later list may bind the same store again, so
each store is named together with an entry of the log (docs/adr/0011).
"""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

# A group and a name server remember this many, the newest ones.
MAX_REPLACED: Final = 32
_TEXT: Final = re.compile(r"([^:,]{1,64}):(-1|\d{1,19}):(-1|\d{1,19})")


class StoreAt(NamedTuple):
    """A store id, with the term and index of a member list.

    For a replaced store, that is the list that has replaced it. For a node's own store, it is the
    node's newest list. A replaced store without a term is *spared*, and is never fenced: this group
    was restored from that store's group, which may still run.
    """

    store: str
    term: int = -1
    log_index: int = -1

    @property
    def is_spared(self) -> bool:
        """Whether this replaced store must never be fenced."""
        return self.term < 0


def replacement_of(own: StoreAt, replaced: Iterable[StoreAt]) -> StoreAt | None:
    """Return the record that fences a store, if it is newer than that store's member list."""
    return next((found for found in replaced if found.store == own.store and found > own), None)


def merged(known: Iterable[StoreAt], new: Iterable[StoreAt]) -> tuple[StoreAt, ...]:
    """Return the newest record of each store; a spared store stays spared."""
    newest = {found.store: found for found in known}
    for found in new:
        before = newest.get(found.store)
        if before is None or (found > before and not before.is_spared):
            newest.pop(found.store, None)
            newest[found.store] = found
    return tuple(newest.values())[-MAX_REPLACED:]


def encode_stores(stores: Iterable[StoreAt]) -> str:
    """Return the text for a field of a header."""
    return ",".join(":".join(map(str, found)) for found in stores)


def decode_stores(text: str | None) -> tuple[StoreAt, ...]:
    """Decode the text of `encode_stores`.

    Raises:
        ValueError: it has another form, or too many stores.
    """
    parts = text.split(",", MAX_REPLACED - 1) if text else []
    matches = [found for found in map(_TEXT.fullmatch, parts) if found]
    if len(matches) < len(parts):
        raise ValueError(f"expected at most {MAX_REPLACED} of STORE:TERM:INDEX, joined by ','")
    return tuple(StoreAt(found[1], int(found[2]), int(found[3])) for found in matches)
