"""Encodes the resets that wait for the pulls of Java's consumers as hidden rows. No I/O.

The rows are those of one consumer group in one topic. A client's row has its hash, and above that
the queue id + 1, or 0 if all resets wait for this client.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from .hidden_rows import RESET_BROADCASTS_ID, RESET_CLIENT_IDS, RESET_NUMBER_ID, RESET_OFFSET_IDS
from .lock_rows import holder_of

CLIENT_HASHES: Final = 1 << 31
# In the rows, this client stands for those that the leader did not know.
_UNKNOWN: Final = CLIENT_HASHES - 1


class Reset(NamedTuple):
    """The new offset of a queue, and the hashes of the clients that may still have the old one.

    Attributes:
        awaits_unknown: there may be further such clients.
    """

    offset: int
    clients: frozenset[int]
    broadcasts: bool = False
    awaits_unknown: bool = False

    @property
    def waits(self) -> bool:
        """Whether it has not ended."""
        return bool(self.clients) or self.awaits_unknown


def client_hash(client_id: str) -> int:
    """Return a positive number below `CLIENT_HASHES`."""
    return holder_of(client_id) % CLIENT_HASHES % _UNKNOWN or 1


def is_reset_row(row: int) -> bool:
    """Return whether a row belongs to the resets."""
    is_single = RESET_NUMBER_ID <= row <= RESET_BROADCASTS_ID
    return is_single or row in RESET_OFFSET_IDS or row in RESET_CLIENT_IDS


def resets_in(rows: Mapping[int, int]) -> dict[int, Reset]:
    """Return the stored resets by queue id."""
    offsets, clients = {}, dict[int, set[int]]()
    for row, value in rows.items():
        if value and row in RESET_OFFSET_IDS:
            offsets[RESET_OFFSET_IDS.index(row)] = value - 1
        elif value and row in RESET_CLIENT_IDS:
            clients.setdefault(value // CLIENT_HASHES - 1, set()).add(value % CLIENT_HASHES)
    common, broadcasts = frozenset(clients.get(-1, ())), bool(rows.get(RESET_BROADCASTS_ID))
    awaited = {queue: common | clients[queue] if queue in clients else common for queue in offsets}
    return {
        queue: Reset(offsets[queue], some - {_UNKNOWN}, broadcasts, _UNKNOWN in some)
        for queue, some in awaited.items()
    }


def changed_rows(rows: Mapping[int, int], resets: Mapping[int, Reset]) -> dict[int, int]:
    """Return the changes after which `rows` have exactly these resets, as far as ids suffice."""
    kept = {
        q: one._replace(clients=one.clients | {_UNKNOWN}) if one.awaits_unknown else one
        for q, one in resets.items()
        if one.waits and 0 <= q < len(RESET_OFFSET_IDS)
    }
    sets = {one.clients for one in kept.values()}
    common = frozenset.intersection(*sets) if sets else frozenset()
    values = {(q + 1) * CLIENT_HASHES + c for q, one in kept.items() for c in one.clients - common}
    values |= common
    wanted = {row: v for row, v in rows.items() if row in RESET_CLIENT_IDS and v in values}
    free = (row for row in RESET_CLIENT_IDS if row not in wanted)
    wanted |= dict(zip(free, sorted(values.difference(wanted.values())), strict=False))
    wanted |= {RESET_OFFSET_IDS[q]: one.offset + 1 for q, one in kept.items()}
    wanted[RESET_BROADCASTS_ID] = int(any(one.broadcasts for one in kept.values()))
    ended = {row: 0 for row in rows if row in RESET_OFFSET_IDS or row in RESET_CLIENT_IDS}
    return {row: value for row, value in (ended | wanted).items() if value != rows.get(row, 0)}
