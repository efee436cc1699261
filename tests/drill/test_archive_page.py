"""The blocks of docs/archive.md, run in order by a reader who has installed ledgermq."""

import pytest

from tests.drill.fast_try import ROOT
from tests.drill.reader import Reader
from tests.unit.docs.blocks import blocks_of

pytestmark = pytest.mark.slow


def test_a_restore_brings_a_deleted_topic_back(reader: Reader) -> None:
    reader.install()
    page = ROOT / "docs" / "archive.md"
    mistake, restore = (reader.type(block, page.name) for block in blocks_of(page))
    assert "delete topic [Orders]" in mistake
    assert ": intact" in restore
    assert "order 1" in restore
