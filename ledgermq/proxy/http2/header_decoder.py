"""Decodes header blocks (RFC 7541); the static table and the Huffman code are those of `hpack`.

`hpack`'s own decoder takes longer than the rest of a call: it creates several objects per field.
"""

import re
from collections import deque
from functools import lru_cache
from typing import Final

from hpack.exceptions import HPACKDecodingError
from hpack.table import HeaderTable

from ledgermq.compiled import twin_in

from . import huffman, whole_calls
from .frames import ConnectionFault, ErrorCode, StreamFault
from .whole_calls import NewStreams, WholeCalls

Field = tuple[str, str]
Decoded = tuple[list[Field], int]

TABLE_BYTES: Final = 4096
# Each field counts with this many bytes more than its text (RFC 7541 §4.1).
_FIELD_BYTES: Final = 32
_MAX_INTEGER_BYTES: Final = 4

# The first index is 1.
_STATIC: Final = [
    ("", ""),
    *((name.decode(), value.decode()) for name, value in HeaderTable.STATIC_TABLE),
]
_FIRST_DYNAMIC: Final = len(_STATIC)
_NAME: Final = re.compile(r"[a-z0-9!#$%&'*+.^_`|~-]+")
_BAD_VALUE: Final = re.compile(r"[\0\r\n]|^[ \t]|[ \t]$")
PSEUDO: Final = frozenset((":method", ":scheme", ":path", ":authority"))
_OF_HTTP_1: Final = frozenset(
    ("connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade")
)


class HeaderDecoder:
    """Decodes the blocks of one connection in their order."""

    def __init__(self) -> None:
        # The static fields, then those of the connection, the newest first.
        self._table = _STATIC.copy()
        self._table_bytes = 0
        self._max_table_bytes = TABLE_BYTES
        # Recent fields that are invalid in a request. The table has evicted any older ones.
        self._malformed: deque[Field] = deque(maxlen=TABLE_BYTES // _FIELD_BYTES)

    def decode(self, block: bytes) -> list[Field]:
        """Return the fields.

        Raises:
            ConnectionFault: the block is damaged; later ones cannot be decoded either.
            StreamFault: a field is not allowed in a request.
        """
        free_bytes = self._max_table_bytes - self._table_bytes
        if not self._malformed and (usual := decode_usual(block, self._table, free_bytes)):
            self._table_bytes = self._max_table_bytes - usual[1]
            return usual[0]
        fields: list[Field] = []
        table, at, end = self._table, 0, len(block)
        try:
            while at < end:
                first = block[at]
                if first > 0x80:
                    at += 1
                    index = first & 0x7F
                    if index == 0x7F:
                        index, at = _integer(block, at, index)
                    fields.append(table[index])
                elif 0x20 <= first < 0x40 and not fields:
                    at = self._resize(block, at)
                else:
                    field, at = self._literal(block, at)
                    fields.append(field)
        except (IndexError, HPACKDecodingError) as e:
            raise _damage("sends a damaged header block") from e
        if self._malformed and any(field in fields for field in self._malformed):
            raise StreamFault(ErrorCode.PROTOCOL_ERROR, "sends a header that no request may have")
        return fields

    def read_calls(self, data: bytes, at: int, new: NewStreams) -> WholeCalls | None:
        """Decode the header blocks of whole calls; see `whole_calls.read_calls`."""
        if self._malformed:
            return None
        free_bytes = self._max_table_bytes - self._table_bytes
        if calls := whole_calls.read_calls(data, at, self._table, free_bytes, new):
            self._table_bytes = self._max_table_bytes - calls.free_bytes
        return calls

    def _literal(self, block: bytes, at: int) -> tuple[Field, int]:
        """Decode a literal field; return it and the position after it."""
        first = block[at]
        if first == 0x80 or 0x20 <= first < 0x40:
            raise _damage("refers to header 0, or resizes the header table too late")
        mask = 0x3F if first >= 0x40 else 0x0F
        index, at = first & mask, at + 1
        if index == mask:
            index, at = _integer(block, at, index)
        if index:
            name = self._table[index][0]
        else:
            name, at = _text(block, at)
        value, at = _text(block, at)
        field = name, value
        if not _is_allowed(name) or not _is_value(name, value):
            self._malformed.append(field)
        if first >= 0x40:
            self._table.insert(_FIRST_DYNAMIC, field)
            self._table_bytes += len(name) + len(value) + _FIELD_BYTES
            if self._table_bytes > self._max_table_bytes:
                self._evict()
        return field, at

    def _resize(self, block: bytes, at: int) -> int:
        size, at = block[at] & 0x1F, at + 1
        if size == 0x1F:
            size, at = _integer(block, at, size)
        if size > TABLE_BYTES:
            raise _damage("wants a larger header table than this server has")
        self._max_table_bytes = size
        self._evict()
        return at

    def _evict(self) -> None:
        while self._table_bytes > self._max_table_bytes:
            name, value = self._table.pop()
            self._table_bytes -= len(name) + len(value) + _FIELD_BYTES


def _damage(text: str) -> ConnectionFault:
    return ConnectionFault(ErrorCode.COMPRESSION_ERROR, text)


def _integer(block: bytes, at: int, value: int) -> tuple[int, int]:
    """Decode the continuation bytes of an integer whose prefix is `value`."""
    for shift in range(0, 7 * _MAX_INTEGER_BYTES, 7):
        byte = block[at]
        at += 1
        value += (byte & 0x7F) << shift
        if byte < 0x80:
            return value, at
    raise _damage("sends a header block with an integer that is too long")


def _text(block: bytes, at: int) -> tuple[str, int]:
    first = block[at]
    size, at = first & 0x7F, at + 1
    if size == 0x7F:
        size, at = _integer(block, at, size)
    end = at + size
    if end > len(block):
        raise IndexError
    text = block[at:end]
    return huffman.decode(text) if first >= 0x80 else text.decode("latin-1"), end


@lru_cache(maxsize=256)
def _is_allowed(name: str) -> bool:
    """Whether a request may have a header (RFC 9113 §8.2 and §8.3)."""
    return name in PSEUDO or (_NAME.fullmatch(name) is not None and name not in _OF_HTTP_1)


def _is_value(name: str, value: str) -> bool:
    if name == "te":
        return value == "trailers"
    is_usual = value.isprintable() and value[:1] != " " != value[-1:]
    return is_usual or not _BAD_VALUE.search(value)


@twin_in("_hpack", is_allowed=_is_allowed, huffman_steps=huffman.packed_steps())
def decode_usual(block: bytes, table: list[Field], free_bytes: int) -> Decoded | None:  # noqa: ARG001
    """Decode a valid block of printable fields, and update the table; None changes nothing.

    Returns:
        The fields and the table's new `free_bytes`; in pure Python always None.
    """
    return None
