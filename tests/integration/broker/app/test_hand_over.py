"""How long a stopping node waits for the other nodes."""

import asyncio
from itertools import count
from pathlib import Path

import pytest

from ledgermq.broker.group.leadership_transfer import LeadershipTransfer
from ledgermq.dledger import waiting as hand_over
from ledgermq.remoting.bodies.heartbeat import HeartbeatData, ProducerData
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.forwarding import HOP_FIELD
from tests.support import until
from tests.support.brokers import Brokers, behind_its_commits
from tests.support.requests import send_request


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """A clock that advances by 10 ms with each reading; returns all readings."""
    readings: list[int] = []
    times = count(0, 10)

    def mono_ms() -> int:
        readings.append(next(times))
        return readings[-1]

    monkeypatch.setattr(hand_over, "mono_ms", mono_ms)
    monkeypatch.setattr(hand_over, "_LOOK_S", 0)
    return readings


async def test_wait_ends_soon_without_a_majority(clock: list[int]) -> None:
    assert not await hand_over.wait_for(lambda: False, asyncio.Event(), lambda: False, most_s=5)
    assert 300 <= clock[-1] <= 320


async def test_wait_takes_its_full_time_with_a_majority(clock: list[int]) -> None:
    assert not await hand_over.wait_for(lambda: False, asyncio.Event(), lambda: True, most_s=5)
    assert 5000 <= clock[-1] <= 5020


async def test_short_loss_of_the_majority_does_not_end_the_wait(clock: list[int]) -> None:
    assert await hand_over.wait_for(
        lambda: clock[-1:] >= [2000], asyncio.Event(), lambda: clock[-1] % 300 < 50, most_s=5
    )


async def test_events_alone_advance_a_hand_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hand_over, "_LOOK_S", 3600)
    async with Brokers(tmp_path, nodes=3) as group:
        leader = await group.leader()
        await group.create_topic("T")
        leader.node.commit_offset("G", "T", 0, 1)
        await LeadershipTransfer(leader.node, leader.log, leader.gate, leader.registrar, set).run(
            leader.services.handed_over
        )
        assert leader.node.leader_address


async def test_node_detects_the_loss_of_the_majority(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        leader = await group.leader()
        first, second = await group.followers()
        await until(lambda: leader.log.members.sees_majority)
        await group.stop(first.config.dleger_self_id)
        await asyncio.sleep(0)
        assert leader.log.members.sees_majority
        await group.stop(second.config.dleger_self_id)
        await until(lambda: not leader.log.members.sees_majority)


async def test_node_that_rebuilds_its_queues_gives_up_leadership(tmp_path: Path) -> None:
    """Rebuilding the queues from a long log can take minutes; the other nodes have theirs."""
    async with Brokers(tmp_path, nodes=3) as group:
        leader = await group.leader()
        await group.create_topic("T")
        with behind_its_commits(leader):
            leader.dispatcher.serving = False
            leader.replica._check_progress(leader.log.core.commit)
            assert await group.leader(other_than=leader)
            leader.dispatcher.serving = True


def heartbeat():
    beat = HeartbeatData(client_id="a", producer_data_set=[ProducerData(group_name="shop")])
    return request(RequestCode.HEART_BEAT, body=beat.encode())


def send(topic="T", **fields):
    command = send_request(topic, b"early")
    command.ext.update(fields)
    return command


@pytest.mark.parametrize(
    ("language", "aliases", "address", "first", "forwards"),
    [
        pytest.param("JAVA", True, "", heartbeat, False, id="Java has write aliases"),
        pytest.param("JAVA", False, "", heartbeat, True, id="Java without aliases"),
        pytest.param("GO", True, "", heartbeat, True, id="Go never has aliases"),
        pytest.param("GO", False, "127.0.0.1:9", heartbeat, False, id="a group address"),
        pytest.param("PYTHON", False, "", heartbeat, False, id="Python finds the leader"),
        pytest.param("GO", True, "", send, True, id="before the first heartbeat"),
        pytest.param("GO", True, "", lambda: send("New"), True, id="a send that creates its topic"),
        pytest.param("GO", True, "", lambda: send(**{HOP_FIELD: "1"}), False, id="a follower"),
    ],
)
async def test_old_leader_forwards_sends_until_producers_know_the_new_one(
    tmp_path, caplog, language, aliases, address, first, forwards
) -> None:
    """Java and Go producers ask for the route every 30 s."""
    caplog.set_level("INFO")
    async with Brokers(tmp_path, nodes=3, name_servers=2, group_address=address) as group:
        group.name_servers[1].server.config.change({"write_alias_enable": aliases}, "test")
        leader = await group.leader()
        address = leader.config.address
        await group.create_topic("T")
        java = RemotingClient()
        command = first()
        command.language = language
        assert (await java.request(address, command, 3000)).code == 0
        stored = leader.reader.max_offset("T", 0)
        stopping = asyncio.create_task(group.stop(leader.config.dleger_self_id))
        successor = await group.leader(other_than=leader)
        if forwards:
            await until(lambda: "know only this node" in caplog.text)
            reply = await java.request(address, send_request("T", b"late"), 3000)
            assert reply.code == 0, reply.remark
            assert successor.reader.max_offset("T", 0) == stored + 1
            assert not stopping.done()
            await java.close()  # the last producer has left
        await stopping
        assert ("know only this node" in caplog.text) == forwards
        await java.close()
