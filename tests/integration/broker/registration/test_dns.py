"""One host name for several name servers, and a slow resolver."""

import asyncio
import socket

import pytest

from ledgermq import ClientError, Producer
from ledgermq.admin.commands.doctor import command as doctor
from ledgermq.base.net.tls.settings import TlsSettings
from ledgermq.broker import name_server_look_up
from ledgermq.namesrv.app import NamesrvApp
from ledgermq.namesrv.config import NamesrvConfig
from tests.integration.admin.conftest import mqadmin
from tests.integration.broker.registration.test_registrar import shown
from tests.support import until
from tests.support.brokers import Brokers
from tests.support.certificates import Authority
from tests.support.ports import reserve_port

NAME, FIRST, SECOND = "namesrv.test", "127.0.0.1", "127.0.0.2"
LOOKS_UP = {"looks_up_name_servers": True, "fetch_name_servers_interval_ms": 30}


class Site:
    """Two name servers at one port, and the resolver of their name."""

    def __init__(self, folder):
        self.folder, self.port = folder, reserve_port()
        self.address = f"{NAME}:{self.port}"
        self.ips, self.look_ups, self.servers = [FIRST, SECOND], 0, []

    async def start(self, **more):
        for ip in FIRST, SECOND:
            kv = str(self.folder / f"{ip}.json")
            config = NamesrvConfig(
                listen_port=self.port, bind_address=ip, kv_config_path=kv, **more
            )
            self.servers.append(NamesrvApp(config))
            await self.servers[-1].start()
        return self.servers

    def brokers(self, **more):
        return Brokers(self.folder, namesrv_addr=(self.address,), **more)

    def resolve(self):
        self.look_ups += 1
        if not self.ips:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (ip, 0)) for ip in self.ips]

    async def after(self, look_ups):
        goal = self.look_ups + look_ups
        await until(lambda: self.look_ups >= goal)


@pytest.fixture
async def site(tmp_path, monkeypatch):
    with socket.socket() as probe:
        try:
            probe.bind((SECOND, 0))
        except OSError:
            pytest.skip(f"this machine lacks {SECOND}")
    made, real = Site(tmp_path), socket.getaddrinfo

    def look_up(host, *args, **more):
        return made.resolve() if host == NAME else real(host, *args, **more)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    monkeypatch.setattr(doctor, "_REGISTRATION_S", 0)
    yield made
    for server in made.servers:
        await server.stop()


async def test_a_broker_follows_the_addresses_of_a_name(site, caplog):
    """IPv6 addresses count only if there are no others. A failed look-up keeps the last list."""
    first, second = await site.start()
    site.ips = []
    async with site.brokers(**LOOKS_UP):
        assert "the DNS look-up of the name server" in caplog.text
        site.ips = [FIRST]
        await until(lambda: shown(first))
        site.ips = [FIRST, SECOND]
        await until(lambda: shown(second))
        assert (await mqadmin("doctor", "-n", site.address)).code == 0

        site.ips = []
        await site.after(2 * name_server_look_up._MISSES)
        assert shown(first) == shown(second) != {}
        site.ips = [SECOND]
        await until(lambda: not shown(first))
        assert shown(second)


async def test_a_resolver_that_returns_the_addresses_in_turn_ends_no_registration(site, caplog):
    """A broker leaves an address only when three look-ups in a row have lacked it."""
    caplog.set_level("INFO")
    first, second = await site.start()
    resolve = site.resolve
    site.resolve = lambda: [resolve()[site.look_ups % 2]]
    async with site.brokers(**LOOKS_UP):
        await until(lambda: shown(first) and shown(second))
        await site.after(3 * name_server_look_up._MISSES)
        assert caplog.text.count("name servers of ") == 2


async def test_certificates_are_checked_against_the_name(site):
    keys = Authority(site.folder).keys(hosts=(NAME,)) | {"tls.client.checkHostname": "true"}
    first, second = await site.start(tls=TlsSettings(keys))
    async with site.brokers(tls=TlsSettings(keys), **LOOKS_UP):
        await until(lambda: shown(first) and shown(second))


async def test_without_the_key_doctor_names_the_cause(site):
    first, _ = await site.start()
    async with site.brokers():
        await until(lambda: shown(first))
        for site.ips in [FIRST, SECOND], [SECOND, FIRST]:
            [finding] = (await mqadmin("doctor", "-n", site.address, "--json")).json
            assert f"{SECOND}:{site.port} lacks " in finding["evidence"]
            assert "fetchNameSrvAddrByDnsLookup=true" in finding["repair"]
        site.ips = [FIRST, "127.0.0.3"]  # as the IPv6 address of a server that has only IPv4
        assert (await mqadmin("doctor", "-n", site.address)).code == 0


async def test_a_timeout_names_a_slow_look_up(monkeypatch):
    async def never(*_, **__):
        await asyncio.Event().wait()

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", never)
    with pytest.raises(ClientError, match=r"the DNS look-up of slow\.test has not ended after"):
        async with Producer("shop", "slow.test:9876", timeout=0.3) as producer:
            await producer.send("Orders", "1")


async def test_doctor_blames_a_slow_resolver_and_not_the_name_server(monkeypatch):
    async def never(*_, **__):
        await asyncio.Event().wait()

    monkeypatch.setattr("ledgermq.process.event_loop.PlainLoop.getaddrinfo", never)
    monkeypatch.setattr("ledgermq.remoting.client.CONNECT_TIMEOUT_MS", 200)
    [finding] = (await mqadmin("doctor", "-n", "late.test:9876", "--json")).json
    assert finding["problem"] == "DNS is too slow for the name server late.test:9876"
