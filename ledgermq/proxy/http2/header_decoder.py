"""Decodes header blocks (RFC 7541); the static table and the Huffman code are those of `hpack`.

`hpack`'s own decoder takes longer than the rest of a call: it creates several objects per field.
"""

import re
from collections import deque
from functools import lru_cache
from typing import Final

from hpack.exceptions import HPACKDecodingError

from . import huffman
from .frames import ConnectionFault, ErrorCode, StreamFault
from .header_table import FIELD_BYTES, TABLE_BYTES, Field, HeaderTable

_MAX_INTEGER_BYTES: Final = 4
_NAME: Final = re.compile(r"[a-z0-9!#$%&'*+.^_`|~-]+")
_BAD_VALUE: Final = re.compile(r"[\0\r\n]|^[ \t]|[ \t]$")
PSEUDO: Final = frozenset((":method", ":scheme", ":path", ":authority"))
_OF_HTTP_1: Final = frozenset(
    ("connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade")
)


class HeaderDecoder:
    """Decodes the blocks of one connection in their order.

    Attributes:
        table: its header table.
        malformed: recent fields that are invalid in a request; the table has evicted older ones.
            The twins expect a table without such fields.
    """

    def __init__(self) -> None:
        self.table = HeaderTable()
        self.malformed: deque[Field] = deque(maxlen=TABLE_BYTES // FIELD_BYTES)

    def decode(self, block: bytes) -> list[Field]:
        """Return the fields.

        Raises:
            ConnectionFault: the block is damaged; later ones cannot be decoded either.
            StreamFault: a field is not allowed in a request.
        """
        if not self.malformed and (usual := self.table.decode_usual(block)):
            return usual
        fields: list[Field] = []
        at, end = 0, len(block)
        try:
            while at < end:
                first = block[at]
                if first > 0x80:
                    at += 1
                    index = first & 0x7F
                    if index == 0x7F:
                        index, at = _integer(block, at, index)
                    fields.append(self.table.get(index))
                elif 0x20 <= first < 0x40 and not fields:
                    at = self._resize(block, at)
                else:
                    field, at = self._literal(block, at)
                    fields.append(field)
        except (IndexError, HPACKDecodingError) as e:
            raise _damage("sends a damaged header block") from e
        if self.malformed and any(field in fields for field in self.malformed):
            raise StreamFault(ErrorCode.PROTOCOL_ERROR, "sends a header that no request may have")
        return fields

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
            name = self.table.get(index)[0]
        else:
            name, at = _text(block, at)
        value, at = _text(block, at)
        field = name, value
        if not _is_allowed(name) or not _is_value(name, value):
            self.malformed.append(field)
        if first >= 0x40:
            self.table.add(name, value)
        return field, at

    def _resize(self, block: bytes, at: int) -> int:
        size, at = block[at] & 0x1F, at + 1
        if size == 0x1F:
            size, at = _integer(block, at, size)
        if size > TABLE_BYTES:
            raise _damage("wants a larger header table than this server has")
        self.table.resize(size)
        return at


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
