"""A leader that stops forwards requests until its group address has moved."""

import asyncio
from contextlib import closing, suppress

import pytest

from ledgermq.broker.address import holder, move
from ledgermq.broker.group import leadership_transfer
from tests.support import until
from tests.support.brokers import HOST, Brokers

pytestmark = pytest.mark.thorough


class Service:
    """Leads new connections to the broker `target`; its command only records its runs."""

    def __init__(self, runs):
        self.runs, self.target, self.connections, self.group = runs, None, 0, None

    async def serve(self, reader, writer):
        async def copy(source, sink):
            with closing(sink), suppress(OSError):
                while data := await source.read(1 << 16):
                    sink.write(data)

        self.connections += 1
        with closing(writer), suppress(OSError):
            if self.target:
                far = await asyncio.open_connection(HOST, self.target.config.listen_port)
                await asyncio.gather(copy(reader, far[1]), copy(far[0], writer))

    def stop(self, app):
        return asyncio.create_task(self.group.stop(app.config.dleger_self_id))

    async def asked(self, times=10):
        goal = self.connections + times
        await until(lambda: self.connections >= goal)


@pytest.fixture
async def service(tmp_path, monkeypatch):
    monkeypatch.setattr(leadership_transfer, "_ADDRESS_S", 3600)
    monkeypatch.setattr(holder, "_TIMEOUT_S", 3600)
    monkeypatch.setattr(holder, "_RELEASE_S", 0.3)
    monkeypatch.setattr(move, "_PAUSE_S", 0.05)
    monkeypatch.setattr(move, "has_ip", lambda _: False)
    service = Service(tmp_path / "runs")
    service.runs.touch()
    with closing(await asyncio.start_server(service.serve, HOST, 0)) as server:
        more = {
            "group_address": f"{HOST}:{server.sockets[0].getsockname()[1]}",
            "group_address_command": f"sh -c 'echo $1 >>$0' {service.runs}",
        }
        async with Brokers(tmp_path, nodes=3, **more) as service.group:
            service.target, _ = await service.group.leader(), await service.group.followers()
            await service.group.create_topic("T")
            await until(lambda: len(service.runs.read_text().split()) >= 4)
            service.runs.write_text("")
            yield service


async def test_it_forwards_and_keeps_the_address_until_another_node_responds_there(service):
    old = service.target
    stopping = service.stop(old)
    for offset, service.target in enumerate((old, None)):
        await service.asked()
        assert await service.group.send("T", app=old) == offset
    assert "down" not in service.runs.read_text()
    service.target = await service.group.leader()
    await stopping
    assert "down" in service.runs.read_text()


@pytest.mark.parametrize("kind", ["floating IP", "up needs down"])
async def test_an_address_that_moves_only_after_its_release(service, monkeypatch, kind):
    if kind == "floating IP":
        monkeypatch.setattr(move, "has_ip", lambda _: True)
    else:
        monkeypatch.setattr(holder, "_TIMEOUT_S", 2)
    stopping = service.stop(service.target)
    await until(lambda: "down" in service.runs.read_text())
    assert not stopping.done()
    service.target = await service.group.leader()
    await stopping


async def test_the_wait_has_a_limit(service, monkeypatch, caplog):
    monkeypatch.setattr(leadership_transfer, "_ADDRESS_S", 1)
    await service.stop(service.target)
    assert "has not reached another node within 1 s" in caplog.text


async def test_the_wait_ends_when_the_others_are_gone(service, caplog):
    stopping = service.stop(service.target)
    await service.asked(1)
    for name in list(service.group.apps):
        await service.group.crash(name)
    await stopping
    assert "has not reached" not in caplog.text


async def test_followers_and_a_leader_without_a_successor_do_not_wait(service):
    for app in (*await service.group.followers(), service.target):
        await service.stop(app)
    assert service.connections == 0
