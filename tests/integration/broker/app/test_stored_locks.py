"""The holders of ordered locks outlast a leader, and are never shown as offsets."""

import errno
import json
from types import SimpleNamespace

import pytest

from ledgermq.broker.ha import tables
from ledgermq.broker.state.hidden_rows import SKIPPED_IDS, SUBSCRIBED_ID
from ledgermq.broker.state.lock_rows import LockRows
from ledgermq.dledger.errors import DiskFullError
from ledgermq.remoting.bodies.consumer import LockBatchBody, LockOkBody
from ledgermq.remoting.bodies.group import ConsumerOffsetTable, DelayOffsetTable
from ledgermq.remoting.bodies.stats import MessageQueue
from ledgermq.remoting.command import request
from tests.integration.broker.log.test_pending_appends import _undo
from tests.support.brokers import Brokers
from tests.support.requests import group_request
from tests.support.standalone import StandaloneBroker

pytestmark = pytest.mark.thorough


class Rig:
    """A master, or a broker group of one node."""

    def __init__(self, servers) -> None:
        self.servers, self.is_master = servers, isinstance(servers, StandaloneBroker)

    @property
    def app(self):
        return self.servers.app if self.is_master else self.servers.apps["n0"]

    async def ask(self, command) -> bytes:
        reply = await self.servers.client.request(self.app.config.address, command, 20_000)
        assert reply.code == 0, reply.remark
        return reply.body

    async def lock(self, client: str, *ids: int, code: int = 41, is_new: bool = False) -> list[int]:
        queues = [MessageQueue(topic="T", queue_id=n) for n in ids]
        body = LockBatchBody(consumer_group="CG", client_id=client, mq_set=queues)
        body.lmq_new = queues if is_new else None
        answer = LockOkBody.decode(await self.ask(request(code, body=body.encode())))
        return [queue.queue_id for queue in answer.lock_ok_mq_set]

    async def restart(self, *, kill: bool = False) -> None:
        await (self.servers.crash() if kill else self.servers.stop())
        await self.servers.start()
        if not self.is_master:
            await self.servers.leader()


@pytest.fixture(params=[Brokers, StandaloneBroker])
async def rig(request, tmp_path):
    async with request.param(tmp_path) as servers:
        await servers.create_topic("T", 2)
        await (rig := Rig(servers)).ask(group_request("CG"))
        assert await rig.lock("a", 0) == [0]
        yield rig


async def test_a_lock_outlasts_leaders_and_a_free_queue_does_not_wait(rig):
    await rig.restart(kill=True)
    await rig.restart()
    assert await rig.lock("b", 0, 1, is_new=True) == [1]
    await rig.lock("a", 0, code=42)
    await rig.restart()
    assert await rig.lock("c", 0, 1) == [0]


async def test_renewals_write_nothing(rig, monkeypatch):
    for _ in range(2):
        with monkeypatch.context() as patch:
            patch.setattr(rig.app.node, "put_offsets", None)
            assert await rig.lock("a", 0) == [0]
        await rig.restart()
    await rig.lock("a", 0)
    assert not rig.app.node._offsets.topics_of("CG")


async def test_a_renewal_stores_the_lock_of_a_topic_that_is_created_again(rig):
    await rig.servers.delete_topic("T")
    await rig.servers.create_topic("T", 2)
    assert await rig.lock("a", 0) == [0]
    await rig.restart(kill=True)
    assert await rig.lock("b", 0) == []


@pytest.mark.parametrize("rig", [Brokers], indirect=True)
async def test_locks_from_before_a_leader_that_stores_none_do_not_count(rig, monkeypatch):
    monkeypatch.setattr("ledgermq.broker.state.order_locks.RECLAIM_MS", 600_000)
    with monkeypatch.context() as patch:
        patch.setattr(LockRows, "is_used", False)
        await rig.restart()
    for _ in range(2):  # the holders may not have found the first of these leaders
        await rig.restart()
        assert await rig.lock("a", 0, 1, is_new=True) == []
    assert await rig.lock("b", 0) == [0]


async def test_a_full_disk_grants_from_memory(rig, monkeypatch):
    if rig.is_master:
        rig.servers.disk.fail("pwrite", errno.ENOSPC, path="consumerOffset")
    else:
        failing = _undo(rig.app, DiskFullError("data: no room"))
        monkeypatch.setattr(rig.app.log.ledger, "write_staged", failing)
    assert await rig.lock("b", 0, 1) == [1]
    assert await rig.lock("a", 0, 1) == [0]


async def test_health_names_an_inherited_holder(rig):
    await rig.restart()
    obstacles = rig.app.requests.groups.watch._obstacles
    for members, name in (["b"], "a client of the previous leader"), (["b", "a"], "a"):
        found = await obstacles.of("CG", [SimpleNamespace(place=("T", 0), head=0)], members)
        assert found["T", 0].lock == name


async def test_hidden_rows_are_no_offsets(rig):
    rows = {("CG", "T", n): 7 for n in range(SUBSCRIBED_ID, SKIPPED_IDS[1] + 1)}
    await rig.app.node.put_offsets(rows)
    await rig.restart()
    config, metadata = rig.app.config, rig.app.metadata
    assert (metadata.groups_with_offsets("T"), metadata.offsets_of("CG")) == ([], {})
    assert b"T@CG" not in await rig.ask(request(43))
    file = config.store_path_root_dir / "config/consumerOffset.json"
    assert "T@CG" not in json.loads(file.read_text())["offsetTable"]
    table = await tables.ask(rig.servers.client, config.address, 43, ConsumerOffsetTable)
    at_slave = tables.offsets_of(table, DelayOffsetTable())
    assert {key: value for key, value in at_slave.items() if key[0] == "CG"} == rows
