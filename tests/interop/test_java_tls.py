"""The official Java clients by TLS, both sides with certificates, while a leader dies."""

import asyncio
from pathlib import Path

import pytest

from ledgermq.base.net.tls.settings import TlsSettings
from tests.interop import jvm
from tests.interop.conftest import unavailable
from tests.interop.java_client import REBALANCE, JavaClient
from tests.support import until
from tests.support.brokers import Brokers, start_name_server
from tests.support.certificates import Authority

pytestmark = pytest.mark.interop


class EncryptedJavaClient(JavaClient):
    """The official client with the properties of docs/security.md."""

    def __init__(self, version: str, name_server: str, home: Path, keys: dict[str, str]) -> None:
        super().__init__(version, name_server, home)
        self.properties = [*REBALANCE, *(f"-D{key}={value}" for key, value in keys.items())]


def java_keys(authority: Authority) -> dict[str, str]:
    certificate = authority.issue("java")
    return {
        "tls.enable": "true",
        "tls.test.mode.enable": "false",
        "tls.client.authServer": "true",
        "tls.client.trustCertPath": str(authority.path),
        "tls.client.certPath": str(certificate),
        "tls.client.keyPath": str(certificate.with_suffix(".key")),
    }


@pytest.mark.parametrize("version", ["4.9.5", "5.3.3", "5.5.0"])
async def test_clients_send_and_consume_by_tls_while_the_leader_dies(
    jdk: None, tmp_path: Path, version: str
) -> None:
    try:
        await asyncio.to_thread(jvm.driver_classes, version)
    except jvm.JavaMissingError as e:
        unavailable(str(e))
    authority = Authority(tmp_path)
    tls = TlsSettings(authority.keys() | {"tls.server.need.client.auth": "require"})
    acked, consumed = tmp_path / "acked.txt", tmp_path / "consumed.txt"

    def lines(file: Path) -> set[str]:
        return set(file.read_text("utf-8").splitlines()) if file.exists() else set()

    async def grow() -> None:
        end = len(lines(acked)) + 200
        await until(lambda: len(lines(acked)) >= end, 90, "200 further sends")

    async with Brokers(tmp_path, nodes=3, name_servers=1, tls=tls) as group:
        await group.create_topic("Loop", queues=4)
        server = await group.name_server()
        client = EncryptedJavaClient(version, server, tmp_path, java_keys(authority))
        with client.session() as session:
            session.begin(f"consume,topic=Loop,group=Reader,count=0,poll=1000,file={consumed}")
            session.begin(f"loop,topic=Loop,threads=4,pause=2,file={acked}")
            await asyncio.to_thread(session.until, lambda: lines(consumed), 90, "a first delivery")
            await grow()
            leader = await group.leader()
            await group.crash(leader.config.dleger_self_id)
            await group.leader(other_than=leader)
            await grow()
            await asyncio.to_thread(session.end, "loop")
            await until(lambda: lines(acked) <= lines(consumed), 90, "all acknowledged messages")
            await asyncio.to_thread(session.end, "consume")


async def test_a_client_without_tls_is_told_so(jdk: None, tmp_path: Path) -> None:
    """In its log; its program sees "No route info"."""
    settings = TlsSettings(Authority(tmp_path).keys())
    server = await start_name_server(tmp_path / "names", tls=settings)
    client = JavaClient("4.9.5", f"127.0.0.1:{server.port}", tmp_path)
    await asyncio.to_thread(client.run, "produce,topic=T,count=1")
    await server.stop()
    log = (tmp_path / "logs" / "rocketmq_client.log").read_text("utf-8")
    assert "CODE: 16  DESC: only TLS connections are served here" in log
