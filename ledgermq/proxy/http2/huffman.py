"""Decodes Huffman-coded header strings a byte at a time, with the table of `hpack`.

`hpack` itself decodes half a byte at a time, which would take most of a call's CPU time.
"""

from typing import Final

from hpack.exceptions import HPACKDecodingError
from hpack.huffman_table import (
    HUFFMAN_COMPLETE,
    HUFFMAN_EMIT_SYMBOL,
    HUFFMAN_FAIL,
    HUFFMAN_TABLE,
)


class _State(dict[int, tuple["_State", str]]):
    """Maps an input byte to the next state and the decoded text; filled on demand."""

    def __init__(self, number: int) -> None:
        super().__init__()
        self._number = number
        self.may_end = number == 0

    def __missing__(self, byte: int) -> tuple[_State, str]:
        number, flags, text = self._number, 0, ""
        for half in (byte >> 4, byte & 0xF):
            number, flags, symbol = HUFFMAN_TABLE[number << 4 | half]
            if flags & HUFFMAN_FAIL:
                raise HPACKDecodingError("invalid Huffman code")
            if flags & HUFFMAN_EMIT_SYMBOL:
                text += chr(symbol)
        state = _STATES[number]
        state.may_end = bool(flags & HUFFMAN_COMPLETE)
        self[byte] = state, text
        return state, text


_STATES: Final = [_State(number) for number in range(len(HUFFMAN_TABLE) // 16)]
_BEGIN: Final = (_STATES[0], "")


def decode(data: bytes) -> str:
    """Decode a Huffman-coded string.

    Raises:
        HPACKDecodingError: the code is invalid, or ends within a character.
    """
    step = _BEGIN
    text = "".join([(step := step[0][byte])[1] for byte in data])
    if not step[0].may_end:
        raise HPACKDecodingError("Huffman code that ends within a character")
    return text


def packed_steps() -> bytes:
    """Return the table for the compiled decoder, which has five bytes for each half byte of input.

    They are the next state, the symbol, and whether the step emits it, fails, and may be the last.
    """
    masks = HUFFMAN_EMIT_SYMBOL, HUFFMAN_FAIL, HUFFMAN_COMPLETE
    return b"".join(
        bytes((state, symbol, *(bool(flags & mask) for mask in masks)))
        for state, flags, symbol in HUFFMAN_TABLE
    )
