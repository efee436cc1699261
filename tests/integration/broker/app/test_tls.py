"""A running group gets TLS, certificates and a secret one node after the other."""

import ssl
from pathlib import Path
from typing import Any

import pytest

import ledgermq
from ledgermq import testing
from ledgermq.base.net.tls.contexts import client_tls
from ledgermq.base.net.tls.settings import TlsSettings
from ledgermq.remoting.client import RemotingClient
from tests.support import until
from tests.support.brokers import HOST, Brokers, start_name_server
from tests.support.certificates import Authority


def with_tls(authority: Authority, mode: str) -> dict[str, Any]:
    """Fields of BrokerConfig."""
    secret = authority.folder / "secret"
    secret.write_text("a" * 32)
    return {
        "tls": TlsSettings(authority.keys(mode)),
        "peer_secret_file": secret,
        "peer_needs_certificate": True,
        "peer_auth_mode": mode,
    }


@pytest.mark.thorough
async def test_a_running_group_changes_node_by_node(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    sent = 0
    # No election but by a hand-over, however slow the machine is.
    calm = {"election_timeout_min_ms": 20_000, "election_timeout_max_ms": 30_000}
    async with Brokers(tmp_path, nodes=3, name_servers=1, **calm) as group:
        # A client that uses TLS where it finds it.
        group.client = RemotingClient(tls=client_tls(with_tls(authority, "permissive")["tls"]))
        await group.create_topic("T")
        for mode in ("permissive", "enforcing"):
            more = with_tls(authority, mode)
            [old] = group.name_servers
            await old.stop()
            group.name_servers = [await start_name_server(tmp_path, old.port, tls=more["tls"])]
            group._more |= more
            for name in group.peers:
                await group.stop(name)
                assert await group.send("T") == sent
                sent += 1
                await group.start(name)
                # A follower forwards, by TLS where both have it.
                assert await group.send("T", app=(await group.followers())[0]) == sent
                sent += 1
        await until(
            lambda: group.name_servers[0].server.table.route("T"), what="the registration by TLS"
        )
        address = f"{HOST}:{group.name_servers[0].port}"
        trusted = ssl.create_default_context(cafile=authority.path)
        async with ledgermq.Producer("p", address, tls=trusted) as producer:
            assert (await producer.send("T", "by TLS")).queue_offset == sent
        consumer = ledgermq.SimpleConsumer("c", "T", address, tls=trusted, start="earliest")
        assert (await testing.drain(consumer, bool)).acknowledged == sent + 1
        with pytest.raises(ledgermq.errors.NameServerUnreachable, match="only TLS connections"):
            async with ledgermq.Producer("p", address, tls=False):
                pass
