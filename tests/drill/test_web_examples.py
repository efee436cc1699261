"""The FastAPI and Django examples, under their web servers and on a real cluster."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest

from ledgermq import sync, testing
from tests.drill.fast_try import ROOT
from tests.support import free_ports, wait_until
from tests.unit.docs.blocks import blocks_of

pytestmark = pytest.mark.slow

DJANGO = ROOT / "examples" / "django_app"


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[testing.SyncCluster]:
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(map(str, (ROOT, DJANGO.parent, DJANGO))))
    monkeypatch.chdir(tmp_path)
    with testing.cluster() as running:
        monkeypatch.setenv("NAMESRV_ADDR", running.nameserver)
        with sync.Admin() as admin:
            admin.create_topic("Orders", queues=2)
        yield running


@contextmanager
def python(*arguments: object) -> Iterator[subprocess.Popen[bytes]]:
    """Run a program, and stop it with SIGTERM at the end of the block."""
    with subprocess.Popen([sys.executable, *map(str, arguments)]) as process:
        try:
            yield process
        finally:
            process.terminate()
            try:
                process.wait(40)
            finally:
                process.kill()


def http(port: int, path: str, body: object = None) -> tuple[int, object]:
    """Return the status and the body of a success; status 0 while nothing listens."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        try:
            if body is None:
                connection.request("GET", path)
            else:
                headers = {"Content-Type": "application/json"}
                connection.request("POST", path, json.dumps(body), headers)
        except ConnectionRefusedError:
            return 0, None
        response = connection.getresponse()
        return response.status, json.load(response) if response.status < 300 else None


def check_shop(port: int, cluster: testing.SyncCluster) -> None:
    wait_until(lambda: http(port, "/orders/1")[0] == 404, 60, "the web server")
    orders = [{"id": number, "item": "茶", "quantity": 2} for number in range(1, 7)]
    for order in orders:
        assert http(port, "/orders", order) == (202, order)
    assert http(port, "/orders", orders[0] | {"quantity": 0})[0] == 422
    wait_until(lambda: [http(port, f"/orders/{o['id']}")[1] for o in orders] == orders, 60)

    with sync.Producer("other") as producer, sync.Admin() as admin:
        producer.send("Orders", "not JSON")
        wait_until(lambda: admin.dead_letters("stock"), 60, "the dead letter")
        [letter] = admin.dead_letters("stock")
    assert (letter.message.body, letter.attempts) == (b"not JSON", 1)
    assert letter.error.startswith("Reject: invalid order: ")

    for node in cluster.nodes:
        cluster.kill(node)
    assert http(port, "/orders", orders[0])[0] == 503


def test_fastapi(cluster: testing.SyncCluster, capfd: pytest.CaptureFixture[str]) -> None:
    [port] = free_ports(1)
    with python("-m", "uvicorn", "fastapi_app:app", "--host", "127.0.0.1", "--port", port):
        check_shop(port, cluster)
    assert "Application shutdown complete" in capfd.readouterr().err


@pytest.mark.usefixtures("cluster")
def test_fastapi_of_the_guide(capfd: pytest.CaptureFixture[str]) -> None:
    blocks = blocks_of(ROOT / "docs" / "python.md")
    [block] = [block for block in blocks if block.text.startswith("# web.py")]
    Path(block.file_name).write_text(block.text)
    [port] = free_ports(1)
    with python("-u", "-m", "uvicorn", "web:app", "--host", "127.0.0.1", "--port", port):
        wait_until(lambda: http(port, "/")[0] == 404, 60, "the web server")
        assert http(port, "/orders/1", {}) == (202, None)
        wait_until(lambda: "b'order 1'" in capfd.readouterr().out, 60, "the consumer's output")
    assert "Application shutdown complete" in capfd.readouterr().err


def test_django(cluster: testing.SyncCluster) -> None:
    [port] = free_ports(1)
    manage = DJANGO / "manage.py"
    subprocess.run([sys.executable, manage, "migrate", "--run-syncdb"], check=True, timeout=60)
    forking = ("--preload", "--workers", 2, "--threads", 2, "--bind", f"127.0.0.1:{port}")
    with (
        python("-m", "gunicorn", *forking, "--no-control-socket", "shop.wsgi") as server,
        python(manage, "reserve_stock") as worker,
    ):
        check_shop(port, cluster)
    assert (server.returncode, worker.returncode) == (0, 0)
