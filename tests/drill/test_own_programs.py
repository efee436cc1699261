"""ledgermq.testing in the tests of other programs."""

import asyncio
import os
import re
import signal
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from ledgermq import testing
from tests.drill.fast_try import ROOT
from tests.support import wait_until
from tests.support.output import read_line
from tests.unit.docs.blocks import blocks_of, outputs_of

pytestmark = pytest.mark.slow

PAGE = ROOT / "docs" / "python.md"
HANGING = """
import time

def test_hangs(ledgermq_cluster):
    print("folder", ledgermq_cluster.logs.parent, flush=True)
    time.sleep(600)
"""
ANYIO = """
import pytest

@pytest.fixture
def anyio_backend():
    return "asyncio"

@pytest.mark.anyio
async def test_it(ledgermq_cluster):
    assert await ledgermq_cluster.kill_leader() in ledgermq_cluster.nodes
"""
CREATED_AT_IMPORT = """
import os
from ledgermq import sync

os.environ["NAMESRV_ADDR"] = "127.0.0.1:1"
producer = sync.Producer("shop")

def test_it(ledgermq_cluster):
    with producer:
        producer.send("Orders", "order 1")
"""
KEPT_PRODUCER = """
import atexit, functools, pytest
from ledgermq import sync, testing

@functools.cache
def producer():
    atexit.register((kept := sync.Producer("shop").start()).close)
    return kept

@pytest.mark.parametrize("kind", [sync.SimpleConsumer, sync.Consumer] * 2)
def test_it(ledgermq_session_cluster, kind):
    name = kind.__name__
    for tag in ("paid", "other"):
        producer().send(name, "order", tag=tag)
    consumer = kind(name, {name: "paid"}, start="earliest", retry_delay=0.3)
    stats = testing.drain(consumer, lambda message: 1 / message.reconsume_times, timeout=10)
    assert (stats.retried, stats.acknowledged) == (1, 1)
"""


def own_pytest(folder: Path, *plugins: str) -> subprocess.Popen[str]:
    """Start pytest in a user's folder with some plugins and that of ledgermq."""
    path = [str(ROOT), os.environ.get("PYTHONPATH", "")]
    options = [word for name in ("ledgermq.pytest_plugin", *plugins) for word in ("-p", name)]
    return subprocess.Popen(
        [sys.executable, "-m", "pytest", "-q", "-s", "-W", "error", *options],
        cwd=folder,
        env=os.environ
        | {"PYTHONPATH": os.pathsep.join(path), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def processes_in(folder: str) -> list[str]:
    """Return the command lines that name a folder."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        try:
            words = (process / "cmdline").read_bytes().decode(errors="replace")
        except OSError:
            continue
        if f"{folder}/" in words:
            found.append(words)
    return found


def test_examples_of_the_page_and_the_docstring(tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").write_text(
        "[pytest]\nasyncio_mode=auto\nasyncio_default_fixture_loop_scope=function\n"
    )
    [documented] = re.findall(r"(?<=\n\n)(?:    .*\n|\n)+", testing.__doc__ or "")
    programs = (block for block in blocks_of(PAGE) if block.language == "python")
    examples = {b.file_name: b.text for b in programs if b.file_name.startswith("test_")}
    examples["test_docstring.py"] = textwrap.dedent(documented)
    for name, text in examples.items():
        (tmp_path / name).write_text(text)
    with own_pytest(tmp_path, "pytest_asyncio.plugin") as run:
        printed, _ = run.communicate(timeout=120)
    assert run.returncode == 0, printed
    assert f"{sum(text.count('def test_') for text in examples.values())} passed" in printed


def test_fixture_in_a_coroutine_of_anyio(tmp_path: Path) -> None:
    pytest.importorskip("anyio")
    (tmp_path / "test_it.py").write_text(ANYIO)
    with own_pytest(tmp_path, "anyio") as run:
        printed, _ = run.communicate(timeout=120)
    assert "1 passed" in printed, printed


def test_fixture_redirects_a_client_that_was_created_at_import(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(CREATED_AT_IMPORT)
    with own_pytest(tmp_path) as run:
        printed, _ = run.communicate(timeout=120)
    assert "1 passed" in printed, printed


def test_tests_with_a_kept_producer_share_the_session_cluster(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(KEPT_PRODUCER)
    with own_pytest(tmp_path) as run:
        printed, _ = run.communicate(timeout=120)
    assert "4 passed" in printed, printed


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_cluster_ends_with_its_test_run(number: signal.Signals, tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(HANGING)
    with own_pytest(tmp_path) as run:
        folder = read_line(run, "folder /").split()[-1]
        assert len(processes_in(folder)) == 4
        run.send_signal(number)
    wait_until(lambda: not processes_in(folder), what="the end of all processes")
    wait_until(lambda: not Path(folder).exists(), what="the end of the folder")


async def test_cancelled_start_leaves_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.3), testing.cluster():
            raise AssertionError("a cluster needs longer")
    assert not processes_in(str(tmp_path))
    assert not os.listdir(tmp_path)  # noqa: PTH208


def test_the_transaction_producer_of_its_guide(tmp_path: Path) -> None:
    page = ROOT / "docs" / "transactions.md"
    [program] = (block for block in blocks_of(page) if "TransactionProducer(" in block.text)
    with testing.cluster() as cluster:
        env = os.environ | {"NAMESRV_ADDR": cluster.nameserver, "PYTHONPATH": str(ROOT)}
        command = [sys.executable, "-c", program.text]
        printed = subprocess.check_output(command, cwd=tmp_path, env=env, text=True, timeout=90)
    assert sorted(printed.splitlines()) == sorted(outputs_of(page)[program.line].splitlines())
