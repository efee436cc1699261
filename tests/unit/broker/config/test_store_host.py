"""The address in records when brokerIP1 is a host name."""

import socket
import threading
from typing import Any

import pytest

from ledgermq.broker.config.load import BrokerConfig
from ledgermq.broker.config.store_host import StoreHost
from ledgermq.remoting.message.ids import pack_host
from tests.support import until


@pytest.fixture
def known(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The addresses to which every name resolves."""
    found: list[str] = []

    def getaddrinfo(_host: str, port: int, *_: Any, **__: Any) -> list[Any]:
        if not found:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        families = [socket.AF_INET6 if ":" in ip else socket.AF_INET for ip in found]
        return [(f, 1, 6, "", (ip, port)) for f, ip in zip(families, found, strict=True)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    return found


async def test_host_name_is_registered_unchanged_and_resolved_again(known: list[str]) -> None:
    known[:] = ["fd00::2", "10.0.0.2"]
    config = BrokerConfig(broker_ip1="my-container")
    assert config.address == "my-container:10911"
    store_host = config.store_host
    assert store_host.packed == pack_host("10.0.0.2:10911"), "IPv4 first, as in Java"
    for addresses, now in (
        (["10.0.0.3", "10.0.0.2"], "10.0.0.2"),
        (["10.0.0.3"], "10.0.0.3"),
        ([], "10.0.0.3"),
        (["fd00::2"], "10.0.0.3"),
    ):
        known[:] = addresses
        await store_host.look_up()
        assert store_host.packed == pack_host(f"{now}:10911")


async def test_unresolvable_host_name_uses_loopback_until_resolved(known: list[str]) -> None:
    store_host = BrokerConfig(broker_ip1="my-container").store_host
    assert store_host.packed == pack_host("127.0.0.1:10911")
    known[:] = ["10.0.0.2"]
    await store_host.look_up()
    assert store_host.packed == pack_host("10.0.0.2:10911")


async def test_follows_the_address_of_the_machine() -> None:
    """The addresses are for documentation, so no machine has them for long."""
    own = ["127.0.0.1"]
    store_host = StoreHost("127.0.0.1", 10911, lambda: own[0])
    seen: list[str] = []
    for found in ("127.0.0.1", "198.51.100.2", "198.51.100.3", "127.0.0.1", "2001:db8::2"):
        own[0] = found
        await store_host.look_up()
        seen.append(store_host.host)
    assert seen == ["127.0.0.1", "198.51.100.2", *["198.51.100.3"] * 3]
    assert store_host.packed == pack_host("198.51.100.3:10911")


async def test_silent_resolver_delays_only_one_look_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ledgermq.broker.config.store_host._FIND_MS", 10, raising=False)
    responds, calls = threading.Event(), []

    def find() -> str:
        calls.append(1)
        responds.wait(10)
        return "198.51.100.2"

    store_host = StoreHost("127.0.0.1", 10911, find)
    for _ in range(3):
        await store_host.look_up()
    await until(lambda: calls)
    assert (store_host.host, len(calls)) == ("127.0.0.1", 1)
    responds.set()
    await until(store_host._finding.done)
    await store_host.look_up()
    assert store_host.host == "198.51.100.2"


@pytest.mark.parametrize(("outside", "used"), [("10.0.0.2", "10.0.0.2"), (None, "127.0.1.1")])
def test_a_name_on_loopback_gets_the_address_that_others_reach(known, monkeypatch, outside, used):
    known[:] = ["127.0.1.1"]
    monkeypatch.setattr("ledgermq.broker.config.store_host.source_address", lambda _: outside)
    assert StoreHost("mq1", 1).packed == pack_host(f"{used}:1")
    assert StoreHost("localhost", 1).packed == pack_host("127.0.1.1:1")
