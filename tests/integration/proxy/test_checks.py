"""Brokers know only the producers that a check can reach, and count only checks that arrive."""

import pytest

from ledgermq.base.clock import mono_ms
from ledgermq.proxy.schema import pb
from tests.support import until
from tests.unit.proxy.endpoint import Endpoint, message

TRANSACTION = 4
PRODUCER = pb.Settings(client_type=1, publishing={"topics": [{"name": "T"}]})


@pytest.mark.parametrize("fault", ["closed", "silent"])
async def test_a_producer_without_a_working_stream_is_unregistered(tmp_path, monkeypatch, fault):
    monkeypatch.setattr("ledgermq.proxy.clients.producer._CONFIRM_S", 0.01)
    async with Endpoint(tmp_path, transaction_timeout_ms=0) as endpoint:
        await endpoint.create("T", "TRANSACTION")
        leader = await endpoint.group.leader()

        async def registered(count):
            await until(lambda: len(leader.clients.producer_connections("T")) == count)

        with endpoint.telemetry(PRODUCER) as stream:
            await stream.command()
            await registered(1)
            if fault == "silent":
                stream.confirms = False
                await endpoint.send("T", kind=TRANSACTION)
                assert (await stream.command()).HasField("recover_orphaned_transaction_command")
                await registered(0)
                stream.unconfirmed.pop()()
                await registered(1)
        await registered(0)
        with endpoint.telemetry(PRODUCER):
            await registered(1)
        assert len(endpoint.app._clients.all()) == 1


async def test_a_transactional_send_registers_for_the_checks_of_its_topic(tmp_path):
    async with Endpoint(tmp_path, transaction_timeout_ms=0) as endpoint:
        await endpoint.create("T")
        await endpoint.create("Payments", "TRANSACTION")
        with endpoint.telemetry(PRODUCER) as stream:
            await stream.command()
            await endpoint.send("Payments", kind=TRANSACTION)
            check = (await stream.command()).recover_orphaned_transaction_command
    assert check.message.topic.name == "Payments"


async def test_only_a_confirmed_check_counts(tmp_path):
    async with Endpoint(tmp_path, transaction_timeout_ms=0) as endpoint:
        await endpoint.create("T", "TRANSACTION")
        leader = await endpoint.group.leader()
        table = leader.delivery.transactions._open.by_key

        async def check_on(stream, count):
            await stream.command()
            stream.confirms = False
            await until(lambda: leader.clients.producer_connections("T"))
            for _ in range(count):
                await endpoint.send("T", kind=TRANSACTION)
            for _ in range(count):
                assert (await stream.command()).HasField("recover_orphaned_transaction_command")

        with endpoint.telemetry(PRODUCER) as broken:
            await check_on(broken, 1)
        await until(lambda: not leader.clients.producer_connections("T"))
        with endpoint.telemetry(PRODUCER) as stream:
            await check_on(stream, 2)
            assert [t.checks for t in table.values()] == [0, 0, 0]
            stream.unconfirmed[-1]()
            await until(lambda: sorted(t.checks for t in table.values()) == [0, 1, 1], 9)


async def test_brokers_learn_which_senders_have_gone(tmp_path, monkeypatch):
    monkeypatch.setattr("ledgermq.proxy.clients.producer._RECONNECT_S", 0.5)
    async with Endpoint(tmp_path, transaction_timeout_ms=600_000) as endpoint:
        await endpoint.create("T", "TRANSACTION")
        table = (await endpoint.group.leader()).delivery.transactions._open
        names = "reconnects", "calls", "shuts down", "crashes"
        for name in names:
            with endpoint.telemetry(PRODUCER, client=name) as stream:
                await stream.command()
                half = message("T", name.encode(), kind=TRANSACTION)
                await endpoint.ask("SendMessage", client=name, messages=[half])
            (client,) = endpoint.app._clients.find(name, None)
            await until(lambda client=client: not client.streams)
            ended_ms = mono_ms()
            await until(lambda ms=ended_ms: mono_ms() > ms)
            if name == "reconnects":
                again = endpoint.telemetry(PRODUCER, client=name)
                await again.__enter__().command()
            elif name == "calls":
                await endpoint.ask("Heartbeat", client=name)
            elif name == "shuts down":
                await endpoint.ask("NotifyClientTermination", client=name)

        def ended():
            return [names[key] for key, one in sorted(table.by_key.items()) if one.has_ended]

        await until(lambda: "crashes" in ended())
        assert ended() == ["shuts down", "crashes"]
        again.__exit__(None, None, None)
