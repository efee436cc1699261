"""The blocks of docs/archive.md, run in order by a reader who has installed ledgermq."""

import pytest

from tests.drill.fast_try import ROOT
from tests.drill.reader import Reader
from tests.unit.docs.blocks import blocks_of

pytestmark = pytest.mark.slow


def test_a_restore_brings_a_deleted_topic_back(reader: Reader) -> None:
    reader.install()
    page = ROOT / "docs" / "archive.md"
    [shown] = (reader.type(block, page.name) for block in blocks_of(page))
    assert "Orders is restored, with 1 messages" in shown
    assert "order 1" in shown
