"""Brokers and mqadmin find the name servers by HTTP."""

import asyncio

import pytest

from ledgermq.broker.config.load import load_config
from ledgermq.process.daemon import apply_java_opt
from tests.integration.admin.conftest import mqadmin
from tests.integration.broker.registration.test_registrar import change_key, shown
from tests.support import until
from tests.support.brokers import GROUP, HOST, Brokers

FETCHES = {"fetchNamesrvAddrByAddressServer": "true"}


class Endpoint:
    """An address server, which has `text` at upstream's path."""

    text = ""
    requests = 0

    async def serve(self, reader, writer):
        head = await reader.readuntil(b"\r\n\r\n")
        status = 200 if head.startswith(b"GET /rocketmq/nsaddr ") else 404
        writer.write(f"HTTP/1.0 {status} \r\n\r\n{self.text}\n".encode())
        writer.close()
        self.requests += 1

    async def asked_again(self):
        goal = self.requests + 2
        await until(lambda: self.requests >= goal)


@pytest.fixture
async def endpoint(monkeypatch):
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")
    made = Endpoint()
    async with await asyncio.start_server(made.serve, HOST, 0) as server:
        made.address = f"{HOST}:{server.sockets[0].getsockname()[1]}"
        made.url = f"http://{made.address}/rocketmq/nsaddr"
        yield made


async def test_broker_follows_the_list_and_keeps_it_without_one(tmp_path, endpoint, caplog):
    caplog.set_level("INFO", "ledgermq.broker.name_server_list")
    url = endpoint.url.replace("//", "//user:hunter2@")
    keys = {"namesrv_addr": (), "fetches_name_servers": True, "address_server_url": url}
    async with Brokers(
        tmp_path, name_servers=2, fetch_name_servers_interval_ms=20, **keys
    ) as group:
        first, second = group.name_servers
        assert (
            f"from http://***@{endpoint.address}/rocketmq/nsaddr: the list is empty" in caplog.text
        )
        endpoint.text = f"{HOST}:{first.port}"
        await until(lambda: shown(first))
        endpoint.text = f"{HOST}:{second.port}"
        await until(lambda: shown(second) and not shown(first))
        endpoint.text = "<html>"
        await endpoint.asked_again()
        assert shown(second)

        await change_key(group, f"namesrvAddr={HOST}:{first.port}")
        endpoint.text = f"{HOST}:{second.port}"
        await endpoint.asked_again()
        assert (await group.leader()).config.namesrv_addr == (f"{HOST}:{first.port}",)
        assert "hunter2" not in caplog.text + str((await group.leader()).config.shown())


async def test_mqadmin_takes_a_url_or_the_domain(tmp_path, endpoint, monkeypatch):
    async with Brokers(tmp_path, name_servers=1) as group:
        endpoint.text = await group.name_server()
        assert GROUP in (await mqadmin("clusterList", "-n", f"http://{endpoint.address}")).out
        wrong = await mqadmin("clusterList", "-n", f"{endpoint.url}2")
        assert (wrong.code, "HTTP Error 404" in wrong.err) == (1, True)
        monkeypatch.setenv("rocketmq.namesrv.domain", endpoint.address)
        assert GROUP in (await mqadmin("clusterList")).out


@pytest.mark.parametrize(
    ("keys", "options", "url"),
    [
        ({"namesrvAddr": "http://h"}, "", "http://h:8080/rocketmq/nsaddr"),
        (FETCHES | {"addressServerUrl": "https://h/list"}, "", "https://h/list"),
        (FETCHES, "-Drocketmq.namesrv.domain=h:80", "http://h:80/rocketmq/nsaddr"),
        (
            FETCHES,
            "-Drocketmq.namesrv.domain=h -Drocketmq.namesrv.domain.subgroup=eu",
            "http://h:8080/rocketmq/eu",
        ),
        (FETCHES, "-Drocketmq.namesrv.domain=h:80/eu", "http://h:80/eu/rocketmq/nsaddr"),
        (FETCHES, "-Drocketmq.namesrv.domain=h/eu", "http://h/eu:8080/rocketmq/nsaddr"),
        (FETCHES, "-Drocketmq.namesrv.domain=h:80/rocketmq/eu", "http://h:80/rocketmq/eu"),
        ({"namesrvAddr": "http://u:p@h"}, "", "http://u:p@h:8080/rocketmq/nsaddr"),
        pytest.param(FETCHES, "", None, id="no default host"),
        pytest.param({}, "-Drocketmq.namesrv.domain=h", None, id="not asked for"),
        pytest.param(
            FETCHES | {"namesrvAddr": "a:1"}, "-Drocketmq.namesrv.domain=h", None, id="a list wins"
        ),
    ],
)
def test_configuration_names_the_address_server(tmp_path, keys, options, url):
    env = {"JAVA_OPT": options}
    assert not apply_java_opt(env)
    keys = keys | {"storePathRootDir": str(tmp_path), "brokerIP1": HOST}
    config, warnings = load_config(None, keys, env)
    assert (config.address_server_url if config.uses_address_server else None) == url
    assert config.fetch_name_servers_interval_ms == 10_000
    has_servers = bool(url or config.namesrv_addr)
    assert any("no client finds this broker" in text for text in warnings) != has_servers
