"""The guides that follow the shop: each program and command prints what its page shows."""

import re

import pytest

from tests.drill.reader import Reader
from tests.drill.shop_guides import PAGES, follow

pytestmark = pytest.mark.slow


@pytest.mark.timeout(300)
@pytest.mark.parametrize("page", [page for page in PAGES if page != "leases.md"])
def test_outputs(reader: Reader, page: str) -> None:
    follow(reader, f"docs/{page}")


def test_outputs_and_timeline_of_leases(reader: Reader) -> None:
    timeline = follow(reader, "docs/leases.md")["timeline.py"]
    [redelivered_s] = re.findall(r"([\d.]+) s +worker B receives", timeline)
    # The lease of 5 s has started shortly before the timeline.
    assert float(redelivered_s) > 3
