"""Runs the FastAPI and Django programs under their web servers; NAMESRV_ADDR names the cluster."""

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
from tests.support import free_ports, wait_until
from tests.support.postgres import postgres
from tests.unit.docs.blocks import Block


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


def check_fastapi(
    examples: Path, cluster: testing.SyncCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    _create_topic()
    [port] = free_ports(1)
    address = ("--host", "127.0.0.1", "--port", port)
    with python("-m", "uvicorn", "--app-dir", examples, "fastapi_app:app", *address):
        check_shop(port, cluster)
    assert "Application shutdown complete" in capfd.readouterr().err


def check_fastapi_of_the_guide(
    block: Block, capfd: pytest.CaptureFixture[str], output: str
) -> None:
    """Post an order, and wait for `output`."""
    Path(block.file_name).write_text(block.text)
    [port] = free_ports(1)
    with python("-u", "-m", "uvicorn", "web:app", "--host", "127.0.0.1", "--port", port):
        wait_until(lambda: http(port, "/")[0] == 404, 60, "the web server")
        assert http(port, "/orders/1", {}) == (202, None)
        wait_until(lambda: output in capfd.readouterr().out, 60, "the consumer's output")
    assert "Application shutdown complete" in capfd.readouterr().err


def check_django(examples: Path) -> None:
    """Run the tests of a release's example."""
    with postgres() as server:
        command, env = [sys.executable, "-m", "pytest"], os.environ | server.variables
        subprocess.run(command, cwd=examples / "django_app", env=env, check=True, timeout=300)


def _create_topic() -> None:
    with sync.Admin() as admin:
        admin.create_topic("Orders", queues=2)
