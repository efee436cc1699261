"""The limit of open files and the connections that it allows."""

import asyncio
import logging
import resource
import subprocess
import sys

import pytest

from ledgermq.base.net import open_files
from ledgermq.remoting.registry import ProcessorRegistry
from ledgermq.remoting.server import RemotingServer
from tests.support import until


@pytest.mark.parametrize(
    ("limit", "most"),
    [(100, 50), (512, 256), (1024, 512), (65_536, 49_152), (resource.RLIM_INFINITY, 786_432)],
)
def test_reserves_files_for_the_store(
    monkeypatch: pytest.MonkeyPatch, limit: int, most: int
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (limit, limit))
    assert open_files.max_connections() == most


def test_raises_the_soft_limit_to_the_hard_limit() -> None:
    """Runs in its own process, because a lowered hard limit cannot be raised again."""
    code = (
        "import resource as r\n"
        "from ledgermq.base.net.open_files import raise_file_limit\n"
        "r.setrlimit(r.RLIMIT_NOFILE, (100, 200)); raise_file_limit()\n"
        "print(r.getrlimit(r.RLIMIT_NOFILE)); raise_file_limit()"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=30
    )
    assert done.stdout == "(200, 200)\n"


async def test_closes_only_connections_above_the_limit(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(open_files, "max_connections", lambda: 2)
    server = RemotingServer(ProcessorRegistry(), host="127.0.0.1")
    (port,) = await server.start([0])
    opened = [await asyncio.open_connection("127.0.0.1", port) for _ in range(2)]
    await until(lambda: len(server.connections) == 2)
    with caplog.at_level(logging.WARNING):
        for _ in range(3):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            assert await reader.read() == b""
            writer.close()
    assert len(server.connections) == 2
    assert len([r for r in caplog.records if "ulimit" in r.message]) == 1
    assert not any(reader.at_eof() for reader, _ in opened)
    for _, writer in opened:
        writer.close()
    await server.close()
