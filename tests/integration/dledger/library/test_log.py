"""The log and the state machine."""

import asyncio
import time
from statistics import median

import pytest

from ledgermq.dledger import Compacted, Node, NodeStopped, OutcomeUnknown, Rejected, UsageError
from tests.support import until

from .nodes import SMALL_FILES, Nodes, Sum, fill, new_address


async def data_of(node, start=None):
    return [entry.data async for entry in node.entries(start)]


@pytest.mark.thorough
async def test_burst_at_a_follower_is_stored_once_and_in_order(tmp_path):
    bodies = [b"", b"\xffmembers[]", bytes(4 << 20), *(b"%d" % n for n in range(5000))]
    async with Nodes(tmp_path, None) as nodes:
        _, one, other = (nodes[name] for name in await nodes.roles())
        indexes = await asyncio.gather(*(one.append(body, timeout=120) for body in bodies))
        await other.sync()
        found = [(entry.index, entry.data) async for entry in other.entries()]
        assert found == list(zip(indexes, bodies, strict=True))
        assert await data_of(other, indexes[-1]) == [b"4999"]


async def test_each_node_follows_a_lone_entry_before_the_next_heartbeat(tmp_path):
    """Heartbeats are 4.5 s apart."""
    async with Nodes(tmp_path, None, election_timeout=30) as nodes:
        leader, *others = (nodes[name] for name in await nodes.roles())
        streams, delays = [node.entries(follow=True) for node in others], []
        for _ in range(3):
            index, begin = await leader.append(b"x"), time.monotonic()
            assert [(await anext(stream)).index for stream in streams] == [index, index]
            delays.append(time.monotonic() - begin)
        assert median(delays) < 1
        waiting = asyncio.ensure_future(anext(streams[0]))
        await others[0].close()
        with pytest.raises(NodeStopped, match="is closed"):
            await waiting


async def test_submit_returns_the_result_and_rejected_fails_only_its_call(tmp_path):
    async with Nodes(tmp_path) as nodes:
        _, one, other = await nodes.roles()
        calls = map(nodes[one].submit, (b"2", b"no", b"3"))
        first, refused, last = await asyncio.gather(*calls, return_exceptions=True)
        assert (first, type(refused), last) == (2, Rejected, 5)
        await nodes[other].sync()
        assert nodes.states[other].total == 5


async def test_snapshots_bound_the_log_and_fill_a_wiped_node(tmp_path):
    async with Nodes(tmp_path, **SMALL_FILES) as nodes:
        leader, one, _ = await nodes.roles()
        count = await fill(nodes[leader], 12)
        with pytest.raises(Compacted, match="entry 0 is removed"):
            await data_of(nodes[leader], 0)
        await nodes.lose(one)
        assert await (await nodes.open(one)).submit(b"0") == count
        for _ in range(3):
            await asyncio.gather(*(nodes[leader].append(b"0") for _ in range(50)))
            newest = nodes[leader]._replica.server.snapshots
            await until(lambda n=newest: n.index > nodes[leader].status().applied_index - 50)
        # The leader looks again only after a second, if it has kept files for the new node.
        await until(lambda: len(list((tmp_path / leader / "data").iterdir())) <= 2)


@pytest.mark.thorough
async def test_large_entries_cause_snapshots_before_their_number_does(tmp_path):
    async with Nodes(tmp_path, names="a", file_bytes=64 << 10) as nodes:
        count = await fill(nodes["a"])
        assert count < 50_000
        await nodes["a"].close()
        assert await (await nodes.open("a")).submit(b"0") == count


async def test_log_without_a_machine_keeps_all_until_the_program_removes_entries(tmp_path):
    async with Nodes(tmp_path, None, **SMALL_FILES) as nodes:
        leader, one, other = await nodes.roles()
        indexes = await asyncio.gather(*(nodes[one].append(b"%500d" % n) for n in range(500)))
        await until(lambda: list((tmp_path / one / "snapshot").iterdir()))
        assert len(await data_of(nodes[one], 0)) == 500
        with pytest.raises(UsageError, match="the log ends before index 9999"):
            await nodes[one].remove_before(9999)
        await nodes[one].remove_before(indexes[400])
        await until(lambda: not list(tmp_path.glob(f"*/data/{0:020}")))
        await nodes.lose(other)
        await (await nodes.open(other)).sync()
        for name in (leader, other):
            assert list(map(int, await data_of(nodes[name]))) == list(range(400, 500))
            with pytest.raises(Compacted, match=f"starts at {indexes[400]}"):
                await data_of(nodes[name], indexes[399])


@pytest.mark.traceback(r"apply\(\) of entry \d+ has raised ValueError")
async def test_exception_in_apply_stops_the_nodes_and_loses_nothing(tmp_path):
    class Corrected(Sum):
        def apply(self, entry):
            return None if entry.data == b"poison" else super().apply(entry)

    async with Nodes(tmp_path) as nodes:
        leader, *_ = await nodes.roles()
        index = await nodes[leader].append(b"7")
        with pytest.raises(OutcomeUnknown, match=rf"apply\(\) of entry {index + 1} has raised"):
            await nodes[leader].submit(b"poison")
        with pytest.raises(NodeStopped, match=f"entry {index + 1}") as caught:
            await nodes[leader].wait_stopped()
        assert isinstance(caught.value.__cause__, ValueError)
        await until(lambda: sum("has stopped" in str(n.status()) for n in nodes.values()) > 1)
        await asyncio.gather(*(node.close() for node in nodes.values()))
        nodes.machine = Corrected
        for name in "abc":
            await nodes.open(name)
        assert await nodes["a"].submit(b"1") == 8
        assert await data_of(nodes["a"]) == [b"7", b"poison", b"1"]


@pytest.mark.traceback(r"(snapshot|restore)\(\) .* has raised")
@pytest.mark.thorough
async def test_failures_of_snapshot_and_restore_name_the_method(tmp_path):
    peers, machine = {"a": new_address()}, Sum()
    async with Node("a", peers, tmp_path, machine, snapshot_every=1) as node:
        await node.append(b"1")
        await until(lambda: list(tmp_path.glob("snapshot/*[0-9]")))
        machine.snapshot = lambda: "text"
        await node.append(b"1")
        with pytest.raises(NodeStopped, match=r"snapshot\(\) .* must return bytes, not str"):
            await node.wait_stopped()
    machine.restore = lambda _data: 1 / 0
    with pytest.raises(NodeStopped, match=r"cannot be opened: restore\(\) .* ZeroDivisionError"):
        await Node("a", peers, tmp_path, machine).__aenter__()
    with pytest.raises(NodeStopped, match="made with a state machine, and this node has none"):
        await Node("a", peers, tmp_path).__aenter__()
    async with Node("a", peers, tmp_path, Sum()) as node:
        assert await node.submit(b"0") == 2
