"""A new group whose nodes are not all up."""

from pathlib import Path

import pytest

from ledgermq import NoLeader, Producer
from ledgermq.broker.group import supervisor
from tests.integration.broker.registration.test_registrar import shown
from tests.support import until
from tests.support.brokers import Brokers


@pytest.mark.thorough
async def test_log_routes_and_client_errors_name_the_missing_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(supervisor, "_CHECK_S", 0.05)
    async with Brokers(tmp_path, nodes=3, name_servers=1, started=2) as group:
        host, port = group.peers["n2"]
        sentence = f"RaftNode00 is waiting for n2 at {host}:{port}"
        await until(lambda: sentence in caplog.text, what="the warning")
        [server] = group.name_servers
        await until(lambda: shown(server), what="a registration")
        assert 0 not in shown(server)
        async with Producer("pg", f"{host}:{server.port}") as producer:
            with pytest.raises(NoLeader, match=sentence):
                await producer.send("T", b"x")
            await group.start("n2")
            leader = await group.leader()
            assert leader.engine.waiting_for == ""
            await until(lambda: 0 in shown(server), what="a registered leader")
            await producer.send("T", b"x")
