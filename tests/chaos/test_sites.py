"""The drill of docs/site-loss.md: a broker group across three sites loses the leader's site."""

import re
from pathlib import Path

import pytest

from tests.chaos.shop import make_shop, run
from tests.support.cluster import ROOT
from tests.support.toxiproxy import toxiproxy
from tests.unit.docs.blocks import blocks_of

pytestmark = pytest.mark.chaos


def test_a_group_across_three_sites_loses_no_message_with_a_site(tmp_path: Path) -> None:
    shop = make_shop(tmp_path)
    (shop / "bin" / "toxiproxy-server").symlink_to(toxiproxy())
    done = run(shop, blocks_of(ROOT / "docs" / "site-loss.md")[0].text)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Nothing is lost" in done.stdout
    # Lower bounds, which hold on any machine: the delays and the failure have taken effect.
    latencies_ms = dict(re.findall(r"leader in (\w)\b.* takes (\d+) ms", done.stdout))
    assert int(latencies_ms.pop("A")) >= 30 + 30
    [(site, ms)] = latencies_ms.items()
    assert int(ms) >= {"B": 80, "C": 80 + 80}[site]
    [pause_ms] = re.findall(r"For ([\d,]+) ms no send", done.stdout)
    assert int(pause_ms.replace(",", "")) >= 500
