"""Brokers and name servers run on uvloop where it is installed."""

import asyncio
import socket
import sys
import threading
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


def test_names_are_looked_up_by_python(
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


@pytest.mark.parametrize("pure", ["1", ""])
def test_silent_resolver_blocks_neither_other_threads_nor_the_exit(
    pure: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    responds, ended = threading.Event(), []
    monkeypatch.setenv("LEDGERMQ_PURE", pure)
    monkeypatch.setattr("ledgermq.base.net.look_up.LOOKUP_S", 0.1)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: ended.append(responds.wait(5)))

    async def look_up() -> None:
        names = (asyncio.get_running_loop().getaddrinfo(f"h{n}", 1) for n in range(40))
        work = asyncio.to_thread(len, ended)
        *errors, count = await asyncio.gather(
            *names, asyncio.create_task(work), return_exceptions=True
        )
        assert count == 0
        assert all("no response from the DNS resolver" in str(error) for error in errors)

    try:
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            runner.run(look_up())
        assert not ended
    finally:
        responds.set()


async def test_a_closed_connection_has_no_socket_options() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        pool = RemotingClient()
        connection = await pool.connect(f"127.0.0.1:{listener.getsockname()[1]}")
        await pool.close()
        await connection.lost.wait()
        await asyncio.sleep(0)
        assert connection.unacknowledged_ms() is None
        connection.reset_when_killed(enabled=True)
