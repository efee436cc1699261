"""The job of the leader, transfers, changes of members, and recovery."""

import asyncio
from contextlib import asynccontextmanager, suppress

import pytest

from ledgermq.base.tasks import cancel_all
from ledgermq.dledger import NodeStopped, NotLeader, OutcomeUnknown, Unavailable, UsageError
from tests.support import until

from .nodes import SMALL_FILES, Nodes, fill, new_address


@asynccontextmanager
async def jobs(nodes):
    """Run a job at each node; yield the list of their starts and ends."""
    events = []

    async def job(token):
        events.append(("start", token))
        try:
            await asyncio.Future()
        finally:
            await asyncio.sleep(0.1)  # a successor must wait for this
            events.append(("end", token))

    async def lead(node):
        with suppress(NodeStopped):
            await node.while_leader(job)

    tasks = [asyncio.create_task(lead(node)) for node in nodes.values()]
    try:
        await until(lambda: events)
        yield events
    finally:
        await cancel_all(*tasks)


async def test_job_ends_before_a_transfer_or_a_close_and_its_token_is_refused(tmp_path):
    async with Nodes(tmp_path) as nodes, jobs(nodes) as events:
        leader, one, other = await nodes.roles()
        with pytest.raises(NotLeader, match=f"Repeat the call at the leader, {leader}"):
            await nodes[one].transfer_leadership()
        with pytest.raises(UsageError, match="'x' is not one of the voters a, b, c"):
            await nodes[leader].transfer_leadership("x")
        old = events[0][1]
        assert await nodes[other].submit(b"1", token=old) == 1
        await nodes[leader].transfer_leadership(one)
        assert nodes[leader].status().leader == one
        with pytest.raises(NotLeader, match=f"the token {old} is not that of the present leader"):
            await nodes[leader].submit(b"10", token=old)
        await until(lambda: len(events) == 3)
        await nodes[one].close()
        await until(lambda: len(events) == 5)
        assert [what for what, _ in events] == ["start", "end", "start", "end", "start"]
        assert events[0][1] < events[2][1] < events[4][1]
        assert await nodes[other].submit(b"0") == 1


@pytest.mark.thorough
async def test_job_may_return_raise_or_transfer(tmp_path):
    async with Nodes(tmp_path) as nodes:
        leader, one, _ = await nodes.roles()
        node = nodes[leader]
        assert await node.while_leader(lambda token: node.submit(b"4", token=token)) == 4
        with pytest.raises(NotLeader):
            await node.while_leader(lambda token: node.submit(b"4", token=token + 1))
        waiting = asyncio.create_task(node.while_leader(lambda _: node.transfer_leadership(one)))
        await until(lambda: node.status().leader == one)
        await node.close()
        with pytest.raises(NodeStopped):
            await waiting


@pytest.mark.thorough
async def test_without_a_majority_the_job_ends_and_errors_tell_the_outcome(tmp_path):
    async with Nodes(tmp_path) as nodes:
        leader, *others = await nodes.roles()
        node = nodes[leader]
        async with jobs({leader: node}) as events:
            for name in others:
                await nodes[name].close()
            with pytest.raises(OutcomeUnknown, match=f"no connection to {others[0]} at 127"):
                await node.submit(b"1", timeout=0.1)
            await until(lambda: len(events) == 2 and node.status().leader is None)
        with pytest.raises(Unavailable, match=r"knows no leader.*Nothing is stored"):
            await node.submit(b"10", timeout=0.1)
        await nodes.open(others[0])
        assert await node.submit(b"0") == 1


@pytest.mark.thorough
async def test_new_group_says_that_it_needs_all_members(tmp_path):
    nodes = Nodes(tmp_path)
    async with asyncio.timeout(30):
        node = await nodes.open("a")
        await nodes.open("b")
        await until(lambda: f"Start c at {nodes.peers['c']}" in str(node.status().problems))
    await nodes.__aexit__()


@pytest.mark.thorough
async def test_members_are_replaced_added_and_removed(tmp_path):
    async with Nodes(tmp_path, **SMALL_FILES) as nodes:
        leader, one, old = await nodes.roles()
        count, node, address = await fill(nodes[one]), nodes[leader], new_address()
        with pytest.raises(UsageError, match=r"To move it .* add_member\(replaces="):
            await node.add_member(one, address)
        with pytest.raises(OutcomeUnknown, match=r"waiting for d: start it with .* in peers"):
            await node.add_member("d", address, replaces=old, timeout=0.2)
        nodes.peers = nodes.peers | {"d": address}
        await nodes.open("d")
        await node.add_member("d", address, replaces=old)
        assert node.status().voters == tuple(sorted((leader, one, "d")))
        assert node.status().members["d"] == address
        await until(lambda: "has removed this node" in str(nodes[old].status().problems))
        await nodes.lose(old)
        await node.remove_member(leader)
        await nodes.lose(leader)
        assert await nodes["d"].submit(b"0") == count
        assert nodes["d"].status().voters == (one, "d")


@pytest.mark.parametrize("alone", [True, False])
@pytest.mark.thorough
async def test_group_recovers_from_its_last_store(tmp_path, alone):
    async with Nodes(tmp_path, **SMALL_FILES) as nodes:
        count = await fill(nodes["c"])
        await nodes.lose("a", "b")
        if alone:
            nodes.peers = {"c": nodes.peers["c"]}
        else:
            await nodes["c"].close()  # as a leader, it would start to fill the others
            for name in "cab":
                await nodes.open(name)
            advice = (
                f"peers={nodes.peers}, and last c, which has the longest log, once with recover"
            )
            await until(lambda: advice in str(nodes["c"].status().problems[:1]).replace("\\", ""))
            await nodes["a"].close()
            with pytest.raises(NodeStopped, match=r"recover=True is refused: c at .* a longer log"):
                await nodes.open("a", recover=True)
            await nodes.open("a")
        await nodes["c"].close()
        await nodes.open("c", recover=True)
        await nodes.roles()
        await nodes["c"].close()
        await nodes.open("c")
        assert [await node.submit(b"0") for node in nodes.values()] == [count] * len(nodes)
