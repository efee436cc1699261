"""Brokers and name servers run on uvloop where it is installed."""

import asyncio
import socket
import sys
from collections.abc import Iterator

import pytest

from ledgermq.process.event_loop import new_event_loop
from ledgermq.remoting.client import RemotingClient


@pytest.fixture
def loop(monkeypatch: pytest.MonkeyPatch) -> Iterator[asyncio.AbstractEventLoop]:
    pytest.importorskip("uvloop")
    monkeypatch.setenv("LEDGERMQ_PURE", "")
    loop = new_event_loop()
    yield loop
    loop.close()


def test_uvloop_is_used(loop: asyncio.AbstractEventLoop) -> None:
    assert type(loop).__base__.__module__ == "uvloop"


def test_names_are_looked_up_by_the_executor(
    loop: asyncio.AbstractEventLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket, "getaddrinfo", lambda *place, **more: (place, more))
    found = loop.run_until_complete(loop.getaddrinfo("a", 1, type=socket.SOCK_STREAM))
    assert found == (("a", 1), {"type": socket.SOCK_STREAM})


@pytest.mark.parametrize("pure", ["1", ""])
def test_asyncio_is_used_when_uvloop_is_missing_or_unwanted(
    pure: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LEDGERMQ_PURE", pure)
    if not pure:
        monkeypatch.setitem(sys.modules, "uvloop", None)
    loop = new_event_loop()
    loop.close()
    assert isinstance(loop, asyncio.BaseEventLoop)


async def test_a_closed_connection_has_no_socket_options() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        pool = RemotingClient()
        connection = await pool.connect(f"127.0.0.1:{listener.getsockname()[1]}")
        await pool.close()
        await connection.lost.wait()
        await asyncio.sleep(0)
        assert connection.unacknowledged_ms() is None
        connection.reset_when_killed(enabled=True)
