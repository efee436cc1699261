"""What an operator was told to be done is still done after the broker was killed."""

from collections.abc import Mapping
from pathlib import Path

import pytest

from ledgermq.broker.app import BrokerApp
from ledgermq.broker.state.hidden_rows import REQUEST_MODE_ID
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.message import decode_records
from tests.support.brokers import Brokers
from tests.support.pops import pop_request
from tests.support.requests import send_request
from tests.support.standalone import StandaloneBroker

NEVER_MS = 3_600_000
# Offsets stay in memory for so long unless somebody waits for them.
LAZY = {
    "offset_flush_interval_ms": NEVER_MS,
    "flush_consumer_offset_interval_ms": NEVER_MS,
}


def offset_request(group: str, offset: int) -> RemotingCommand:
    fields = {"consumerGroup": group, "topic": "T", "queueId": "0", "commitOffset": str(offset)}
    return request(15, fields)


def reset_request(group: str, offset: int) -> RemotingCommand:
    fields = {"group": group, "topic": "T", "timestamp": "0", "isForce": "true"}
    return request(222, fields | {"queueId": "0", "offset": str(offset)})


# Requests, and what they change: group, queue -> offset.
CHANGES: Mapping[str, tuple[RemotingCommand, tuple[str, int], int]] = {
    "set an offset": (offset_request("set", 2), ("set", 0), 2),
    "reset": (reset_request("reset", 1), ("reset", 0), 1),
    "clone": (request(314, {"srcGroup": "set", "destGroup": "new", "topic": "T"}), ("new", 0), 2),
    "let a group pop": (
        request(401, {}, b'{"topic":"T","consumerGroup":"set","mode":"POP","popShareQueueNum":3}'),
        ("set", REQUEST_MODE_ID),
        4,
    ),
}


def changed(app: BrokerApp) -> dict[str, int | None]:
    """Return what each change has left."""
    return {
        name: app.node.query_offset(group, "T", queue_id)
        for name, (_, (group, queue_id), _) in CHANGES.items()
    }


WANTED = {name: offset for name, (_, _, offset) in CHANGES.items()}


async def test_changes_outlive_the_leader_that_answered(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3, **LAZY) as group:
        await group.create_topic("T")
        for _ in range(3):
            await group.send("T")
        leader, nodes = await group.leader(), await group.followers()
        for number, (command, _, _) in enumerate(CHANGES.values()):
            through = [leader, *nodes][number % 3]
            assert (await group.ask(through, command)).code == 0
        await group.crash(leader.config.dleger_self_id)
        assert changed(await group.leader(other_than=leader)) == WANTED


async def test_changes_outlive_a_killed_master(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path, **LAZY) as broker:
        await broker.create_topic("T")
        await broker.fill(3)
        for command, _, _ in CHANGES.values():
            assert (await broker.ask(command)).code == 0
        await broker.restart(kill=True)
        assert changed(broker.app) == WANTED


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(offset_request("CG", 0), id="the offset is set"),
        pytest.param(reset_request("CG", 0), id="the group is reset"),
        pytest.param(
            request(207, {"groupName": "CG", "cleanOffset": "true"}), id="the group is deleted"
        ),
    ],
)
async def test_a_restart_does_not_repeat_the_pops_before_a_change(
    tmp_path: Path, change: RemotingCommand
) -> None:
    """The notes about pops are in the log, and say how far the group was."""
    async with StandaloneBroker(tmp_path, **LAZY) as broker:
        await broker.create_topic("T")
        assert (await broker.ask(send_request("T", b"first"))).code == 0
        await broker.create_group("CG")
        assert (await broker.ask(pop_request())).code == 0
        assert (await broker.ask(change)).code == 0
        await broker.restart(kill=True)
        await broker.create_group("CG")
        popped = await broker.ask(pop_request())
        assert [m.body for m in decode_records(popped.body)] == [b"first"]
