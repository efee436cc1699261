"""The FastAPI examples, under their web server and on a real cluster."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from ledgermq import testing
from tests.drill import web_apps
from tests.drill.fast_try import ROOT
from tests.unit.docs.blocks import blocks_of, outputs_of

pytestmark = pytest.mark.slow

EXAMPLES = ROOT / "examples"


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[testing.SyncCluster]:
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.chdir(tmp_path)
    with testing.cluster() as running:
        monkeypatch.setenv("NAMESRV_ADDR", running.nameserver)
        yield running


def test_fastapi(cluster: testing.SyncCluster, capfd: pytest.CaptureFixture[str]) -> None:
    web_apps.check_fastapi(EXAMPLES, cluster, capfd)


@pytest.mark.usefixtures("cluster")
def test_fastapi_of_the_guide(capfd: pytest.CaptureFixture[str]) -> None:
    page = ROOT / "docs" / "python.md"
    [block] = [block for block in blocks_of(page) if block.text.startswith("# web.py")]
    web_apps.check_fastapi_of_the_guide(block, capfd, outputs_of(page)[block.line].strip())
