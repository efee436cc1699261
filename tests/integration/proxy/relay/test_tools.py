"""Clients and mqadmin on a machine where a broker's address does not lead to that broker."""

import pytest

from ledgermq import Producer
from ledgermq.client.errors import NoLeader
from tests.integration.admin.conftest import mqadmin
from tests.support.brokers import HOST, Brokers

from .relays import relaying

pytestmark = pytest.mark.thorough


async def test_command_for_a_relays_broker_does_not_change_a_local_cluster(tmp_path):
    async with (
        Brokers(tmp_path / "remote", name_servers=1) as remote,
        Brokers(tmp_path / "local") as local,
        relaying(await remote.name_server()) as relayed,
    ):
        line = f"updateBrokerConfig -n {relayed.address} -k fileReservedTime -v 1 -b"
        result = await mqadmin(*line.split(), (await local.leader()).config.address)
        assert "no broker has registered this address" in result.err, result.out


async def test_errors_for_an_unreachable_address_name_the_remedies(tmp_path):
    addresses = {"bind_address": HOST, "broker_ip1": "127.0.0.2"}
    async with Brokers(tmp_path, name_servers=1, **addresses) as group:
        names = await group.name_server()
        async with Producer("p", names) as producer:
            with pytest.raises(NoLeader) as raised:
                await producer.send("T", "x")
        texts = [str(raised.value)]
        for line in ("doctor", "topicStatus -t TBW102", "sendMessage -t T -p x"):
            result = await mqadmin(*line.split(), "-n", names)
            texts.append(result.out + result.err)
    for text in texts:
        for part in ("connect to 127.0.0.2:", "brokerIP1", "mqproxy --remoting-port"):
            assert part in text
