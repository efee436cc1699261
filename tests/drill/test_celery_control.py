"""Each scenario runs with Redis and with us. The outcomes match, or the page says why not."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from ledgermq.testing import cluster
from tests.drill.celery_scenarios import MODULE, SCENARIOS
from tests.drill.fast_try import ROOT
from tests.support import wait_until
from tests.support.ports import reserve_port


@pytest.fixture(scope="module")
def name_server() -> Iterator[str]:
    """By hostname: resolving it takes a thread, which gevent and forks must cope with."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(ROOT))
        with cluster() as running:
            yield f"localhost:{running.nameserver.rpartition(':')[2]}"


@pytest.fixture
def redis(tmp_path: Path) -> Iterator[str]:
    port, log = reserve_port(), tmp_path / "redis.log"
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with log.open("wb") as out, subprocess.Popen(command, cwd=tmp_path, stdout=out) as server:
        try:
            wait_until(lambda: b"Ready to accept" in log.read_bytes(), what="Redis")
            yield f"127.0.0.1:{port}"
        finally:
            server.kill()


def outcome(name: str, folder: Path, broker: str, neighbour: str) -> Any:
    folder.mkdir()
    environment = os.environ | {
        "PYTHONPATH": str(ROOT),
        "TZ": SCENARIOS[name].zone,
        "DRILL_SCENARIO": name,
        "DRILL_BROKER": broker,
        "DRILL_NEIGHBOUR": neighbour,
        "DRILL_NOTES": str(folder / "notes"),
    }
    command = [sys.executable, "-P", "-m", MODULE]
    with subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.PIPE) as program:
        try:
            printed = program.communicate(timeout=240)[0]
        finally:
            program.terminate()
    assert program.returncode == 0, f"the scenario failed with {broker}; logs are in {folder}"
    return json.loads(printed)


@pytest.mark.slow
@pytest.mark.redis
@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario(name: str, name_server: str, redis: str, tmp_path: Path) -> None:
    scenario, host = SCENARIOS[name], f"ledgermq://{name_server}/h{[*SCENARIOS].index(name)}"
    with ThreadPoolExecutor() as pool:
        databases = (f"redis://{redis}/{n}" for n in (0, 1))
        control = pool.submit(outcome, name, tmp_path / "redis", *databases)
        ours = pool.submit(outcome, name, tmp_path / "ledgermq", host, f"{host}-test")
    assert control.result() == scenario.outcome
    assert ours.result() == (scenario.difference or scenario).outcome


@pytest.mark.parametrize("name", [name for name, s in SCENARIOS.items() if s.difference])
def test_pages_list_each_difference(name: str) -> None:
    scenario = SCENARIOS[name]
    assert scenario.difference.outcome != scenario.outcome
    assert scenario.difference.english in (ROOT / "docs" / "celery.md").read_text("utf-8")
    assert scenario.difference.chinese in (ROOT / "docs" / "celery.zh.md").read_text("utf-8")
