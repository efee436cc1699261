"""The table to which the header blocks of one connection refer (RFC 7541 §2.3)."""

from typing import Final

import hpack.table

from ledgermq.compiled import twin_in

from . import huffman

Field = tuple[str, str]

TABLE_BYTES: Final = 4096
# Each field counts with this many bytes more than its text (RFC 7541 §4.1).
FIELD_BYTES: Final = 32
# The first index is 1.
_STATIC_BYTES: Final = [(b"", b""), *hpack.table.HeaderTable.STATIC_TABLE]
_STATIC: Final = [(name.decode(), value.decode()) for name, value in _STATIC_BYTES]


@twin_in("_hpack", static_fields=_STATIC_BYTES, huffman_steps=huffman.packed_steps())
class HeaderTable:
    """The static fields, then those of the connection, the newest first."""

    def __init__(self) -> None:
        self._fields = _STATIC.copy()
        self._used_bytes = 0
        self._max_bytes = TABLE_BYTES

    def get(self, index: int) -> Field:
        """Return a field; raise `IndexError` if there is none."""
        return self._fields[index]

    def add(self, name: str, value: str) -> None:
        """Add a field, and evict the oldest ones as far as necessary."""
        self._fields.insert(len(_STATIC), (name, value))
        self._used_bytes += len(name) + len(value) + FIELD_BYTES
        self.resize(self._max_bytes)

    def resize(self, max_bytes: int) -> None:
        """Set the size, up to `TABLE_BYTES`."""
        self._max_bytes = max_bytes
        while self._used_bytes > max_bytes:
            name, value = self._fields.pop()
            self._used_bytes -= len(name) + len(value) + FIELD_BYTES

    def decode_usual(self, block: bytes) -> list[Field] | None:  # noqa: ARG002
        """Decode a valid block of printable fields, and add its new ones to the table.

        None changes nothing, and leaves the block to `HeaderDecoder`; pure Python always does that.
        """
        return None
