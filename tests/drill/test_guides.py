"""The guides that follow the shop: each program and command prints what its page shows."""

import re

import pytest

from tests.drill.fast_try import ROOT
from tests.drill.reader import Reader
from tests.drill.shop_guides import PAGES, follow
from tests.unit.docs.blocks import blocks_of, with_difference

pytestmark = pytest.mark.slow


@pytest.mark.timeout(300)
@pytest.mark.parametrize("page", [page for page in PAGES if page not in {"leases.md", "chaos.md"}])
def test_outputs(reader: Reader, page: str) -> None:
    follow(reader, f"docs/{page}")


@pytest.mark.timeout(300)
def test_chaos_fails_the_worker_and_passes_it_with_the_difference(reader: Reader) -> None:
    page = "docs/chaos.md"
    follow(reader, page)
    _, worker, command = blocks_of(ROOT / page)
    reader.save(worker._replace(text=with_difference(ROOT / page, worker.text)))
    printed = reader.type(command, page)
    assert "check: 0 orders lost, 0 charged twice" in printed
    assert "chaos: tested: a handler gets a message again" in printed
    assert "Verdict: passed" in printed


def test_outputs_and_timeline_of_leases(reader: Reader) -> None:
    timeline = follow(reader, "docs/leases.md")["timeline.py"]
    [redelivered_s] = re.findall(r"([\d.]+) s +worker B receives", timeline)
    # The lease of 5 s has started shortly before the timeline.
    assert float(redelivered_s) > 3
