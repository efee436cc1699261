"""A master and its slave with TLS, certificates and a secret; strangers do not get the log."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from ledgermq.base.net.tls.contexts import client_tls
from ledgermq.base.net.tls.settings import TlsSettings
from ledgermq.broker.ha.replication import Replication
from ledgermq.remoting.client import RemotingClient
from tests.support import until
from tests.support.brokers import HOST, service_of, start_name_server
from tests.support.certificates import Authority

from .test_replication import Pair


@pytest.fixture
async def pair(tmp_path: Path) -> AsyncIterator[Pair]:
    server = await start_name_server(tmp_path / "names")
    both = Pair(tmp_path, f"{HOST}:{server.port}")
    await both.master.start()
    await both.master.create_topic("T")
    await both.master.fill(3)
    yield both
    await both.slave.__aexit__()
    await both.master.__aexit__()
    await server.stop()


def secret(folder: Path, word: str = "a") -> dict[str, Any]:
    path = folder / f"secret-{word}"
    path.write_text(word * 32)
    return {"peer_secret_file": path}


PERMISSIVE = {"peer_auth_mode": "permissive"}


@pytest.mark.thorough
async def test_a_pair_gets_a_secret_while_it_runs(pair: Pair, tmp_path: Path) -> None:
    await pair.slave.start()
    await pair.same()
    for more in (secret(tmp_path) | PERMISSIVE, {"peer_auth_mode": "enforcing"}):
        for broker in (pair.slave, pair.master):
            await broker.restart(**more)
            await pair.master.fill(3)
            await pair.same()


async def test_a_pair_with_tls_and_certificates(pair: Pair, tmp_path: Path) -> None:
    settings = TlsSettings(Authority(tmp_path).keys("permissive"))
    more = {"tls": settings, "peer_needs_certificate": True}
    await pair.master.restart(**more)
    pair.master.client = RemotingClient(tls=client_tls(settings))
    await pair.slave.start(**more)
    await pair.same()


@pytest.mark.parametrize(
    ("master", "slave", "told"),
    [
        ("a", None, "it demands a secret. Give this slave its keys or peerSecretFile"),
        ("a", "b", "the master: it has another secret"),
        (None, "a", "the master: it does not know the group's secret"),
    ],
)
async def test_strangers_do_not_get_the_log(
    pair: Pair,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    master: str | None,
    slave: str | None,
    told: str,
) -> None:
    if master:
        await pair.master.restart(**secret(tmp_path, master))
    await pair.slave.start(**(secret(tmp_path, slave) if slave else {}))
    await until(lambda: told in caplog.text, what="the reason")
    assert pair.slave.master.end_pos == 0


async def test_a_slave_of_another_program_is_refused(
    pair: Pair, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """It begins with its position, as a Java slave does."""
    await pair.master.restart(**secret(tmp_path))
    replication = service_of(pair.master.app, Replication)
    assert replication is not None
    assert replication.server is not None
    reader, writer = await asyncio.open_connection(HOST, replication.server.port)
    writer.write(bytes(8))
    assert await reader.read() == b""
    writer.close()
    assert "a slave: it does not know the group's secret" in caplog.text
