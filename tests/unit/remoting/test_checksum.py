"""CRC-32 from either library."""

import runpy
import sys
import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgermq.base import checksum


@given(st.binary(max_size=3000), st.integers(0, 0xFFFFFFFF))
def test_crc32_equals_that_of_zlib(data: bytes, before: int) -> None:
    assert checksum.crc32(data) == zlib.crc32(data)
    assert checksum.crc32(memoryview(data)[1:], before) == zlib.crc32(data[1:], before)


def test_uses_zlib_without_the_fast_library(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ledgermq.compiled.IS_COMPILED", False)
    monkeypatch.setitem(sys.modules, "zlib_ng.zlib_ng", None)
    assert runpy.run_path(checksum.__file__)["crc32"] is zlib.crc32
