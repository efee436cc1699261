"""The blocks about security in docs/by-hand.md, run in order by a reader."""

import pytest

from tests.drill.fast_try import ROOT
from tests.drill.reader import Reader
from tests.unit.docs.blocks import blocks_of

pytestmark = pytest.mark.slow


def test_a_private_authority_and_a_group_that_takes_only_tls(reader: Reader) -> None:
    reader.install()
    page = ROOT / "docs" / "by-hand.md"
    blocks = blocks_of(page, start="## Enable accounts and ACL in a running cluster")
    printed = "".join(reader.type(block, page.name) for block in blocks)
    assert "SEND_OK" in printed
    assert "only TLS connections are served here" in printed
    assert "refused, as it should be" in printed
    assert len((reader.root / "tls" / "peer.secret").read_text()) == 65
