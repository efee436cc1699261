"""Once a majority can exchange messages, the group commits again, and each member catches up.

The nodes have slow links, large snapshots or a slow `apply`, and the load never pauses.
"""

import asyncio
from contextlib import suppress
from dataclasses import replace

import pytest

from ledgermq.dledger import Node, NodeError
from ledgermq.dledger.embedded import compactor
from ledgermq.dledger.embedded.applier import Applier
from ledgermq.dledger.embedded.settings import MIN_FILE_BYTES
from tests.sim.invariants import ViolationError
from tests.sim.world import MS, S, World

from .program import require

COMMIT_BOUND = 10 * S
CATCH_UP_BOUND = 40 * S


class Count:
    """Counts its entries; its snapshots have `size` bytes."""

    def __init__(self, size, apply_ms):
        self.count, self.restores, self._size, self.apply_ms = 0, 0, size, apply_ms

    def apply(self, _entry):
        self.count += 1

    def snapshot(self):
        return (b"%d" % self.count).ljust(self._size)

    def restore(self, data):
        self.count, self.restores = int(data[:20]), self.restores + 1


class Group:
    """Nodes with a job each.

    Attributes:
        starts: node and time of each start of a job.
        writes: the number of successful calls.
    """

    def __init__(self, world, secret, *, size=0, every=40, has_machine=True):
        self.world, self._secret, self._size, self._every = world, secret, size, every
        self._has_machine = has_machine
        self.peers = {name: f"{world.machine(name).host}:7001" for name in "abc"}
        self.nodes, self.processes, self.states, self.starts, self.writes = {}, {}, {}, [], 0
        for name in self.peers:
            self.open(name)
        self.wait(lambda: self.starts and not self.problems(), "the group has not started")

    def open(self, name, apply_ms=0):
        """Start a process; `apply_ms` is the time of each entry that it replays."""
        process = self.processes[name] = self.world.machines[name].boot()
        state = self.states[name] = Count(self._size, apply_ms)
        node = self.nodes[name] = Node(
            name,
            self.peers,
            f"/{name}",
            state if self._has_machine else None,
            secret_file=self._secret,
            snapshot_every=self._every,
            file_bytes=MIN_FILE_BYTES,
        )
        node._host = replace(process.host(), free_bytes=lambda _: 1 << 40)

        async def job(_token):
            self.starts.append((name, self.world.now_us))
            await asyncio.Future()

        async def run():
            await node.__aenter__()
            with suppress(NodeError):
                await node.while_leader(job)

        process.spawn(run())
        self.world.run_until(lambda: node._replica is not None, S)

    def write(self, name):
        """Append 100 kB a second at a node; without a machine, keep only the newest entries."""
        node, tasks = self.nodes[name], set()

        async def append():
            with suppress(NodeError):
                index = await node.append(bytes(2500))
                self.writes += 1
                if not self._has_machine and index % 40 == 0:
                    await node.remove_before(index)

        async def load():
            while True:
                tasks.add(task := asyncio.create_task(append()))
                task.add_done_callback(tasks.discard)
                await asyncio.sleep(0.025)

        self.processes[name].spawn(load())

    def status(self, name):
        return self.processes[name].call(self.nodes[name].status)

    def problems(self):
        running = (name for name, process in self.processes.items() if process.running)
        return [text for name in running for text in self.status(name).problems]

    def roles(self):
        return sorted(self.peers, key=lambda name: name != self.starts[-1][0])

    def set_links(self, name, one_way_us, bytes_per_s=0):
        for link in self.world.net.links():
            if name in {link.source, link.target}:
                link.low_us = link.high_us = one_way_us
                link.bytes_per_s = bytes_per_s

    def wait(self, condition, what, limit_us=COMMIT_BOUND):
        end_us = self.world.now_us + limit_us
        while not condition():
            require(self.world.now_us < end_us, what)
            self.world.run(50 * MS)

    def call(self, name, work, limit_us=COMMIT_BOUND):
        task = self.processes[name].spawn(work(self.nodes[name]))
        self.wait(task.done, f"a call at {name} has not ended", limit_us)
        return task.result()

    def check_rule(self, names):
        before = self.writes
        self.wait(lambda: self.writes > before, "the group does not commit")

        def have_caught_up():
            found = [self.status(name) for name in names]
            commit = max(status.commit_index for status in found)
            is_near = all(status.applied_index > commit - 40 for status in found)
            return is_near and not any(status.problems for status in found)

        self.wait(have_caught_up, "a member does not catch up", CATCH_UP_BOUND)
        for name in names:
            self.call(name, lambda node: node.sync())


@pytest.fixture(autouse=True)
def _slow_replays(monkeypatch):
    """Simulated code takes no time, so a replay reads single entries, and waits before each."""
    read = Applier.read

    async def read_slowly(applier, first, last):
        if applier.machine is None or not applier.machine.apply_ms:
            return await read(applier, first, last)
        await asyncio.sleep(applier.machine.apply_ms / 1000)
        return await read(applier, first, first)

    monkeypatch.setattr(Applier, "read", read_slowly)


@pytest.fixture
def secret(tmp_path):
    (tmp_path / "secret").write_text("s" * 32)
    return str(tmp_path / "secret")


def outlast_snapshots(seed, secret, *, is_new=False, has_fault=False):
    """A snapshot takes 3 to 6 s to one node, and the leader takes one every second."""
    with World(seed) as world:
        group, rng = Group(world, secret, size=3 << 20), world.rng
        leader, other, late = group.roles()
        group.write(other)
        if is_new:
            group.peers[late := "d"] = f"{world.machine('d').host}:7001"
        else:
            group.processes[late].kill()
        group.wait(lambda: group.status(leader).first_index > 100, "no log file is removed")
        group.set_links(late, *rng.choice([(MS, 800_000), (200 * MS, 0), (60 * MS, 700_000)]))
        group.open(late)
        if is_new:
            address = group.peers[late]
            adding = group.processes[other].spawn(group.nodes[other].add_member(late, address))
        if has_fault:
            world.run(rng.randint(1, 6000) * MS)
            rng.choice(
                [
                    lambda: world.net.reset(leader, late),
                    lambda: group.processes[late].pause(5 * S),
                    lambda: group.processes[leader].pause(3 * S),
                ]
            )()
            world.run(5 * S)
        group.check_rule(group.peers)
        assert group.states[late].restores
        if is_new:
            group.wait(adding.done, "add_member has not ended")
            adding.result()
        group.wait(
            lambda: all(
                (status := group.status(name)).applied_index - status.first_index < 200
                for name in group.peers
            ),
            "the log stays long",
        )
        return group.states[late].restores


@pytest.mark.thorough
@pytest.mark.parametrize("is_new", [False, True])
def test_one_snapshot_is_enough_although_it_outlasts_several_others(secret, is_new):
    assert outlast_snapshots(0, secret, is_new=is_new) == 1


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(1, 13))
def test_a_member_catches_up_after_a_fault_during_its_snapshot(secret, seed):
    outlast_snapshots(seed, secret, is_new=seed % 3 == 0, has_fault=True)


@pytest.mark.thorough
def test_the_rule_finds_a_leader_that_keeps_nothing(secret, monkeypatch):
    monkeypatch.setattr(compactor, "MAX_KEPT_BYTES", 0)
    with pytest.raises(ViolationError, match="a member does not catch up"):
        outlast_snapshots(0, secret)


@pytest.mark.thorough
@pytest.mark.parametrize("has_machine", [True, False])
def test_the_log_is_bounded_beside_a_follower_that_is_too_slow(secret, monkeypatch, has_machine):
    monkeypatch.setattr(compactor, "MAX_KEPT_BYTES", 500_000)
    with World(0) as world:
        group = Group(world, secret, has_machine=has_machine)
        leader, _, slow = group.roles()
        group.write(leader)
        group.set_links(slow, MS, 20_000)
        server, lengths = group.nodes[leader]._replica.server, []
        for _ in range(30):
            world.run(S)
            lengths.append(server.ledger.end_pos - server.begin.pos)
        assert 500_000 < max(lengths) < 1_000_000
        assert f"{slow} is {group.status(leader).lag[slow]} entries behind" in str(group.problems())
        assert "it is still copying them" in str(group.status(slow).problems)
        group.set_links(slow, MS)
        world.net.reset(leader, slow)  # bytes on their way keep the old rate
        group.check_rule(group.peers)


# --- leadership ---------------------------------------------------------------------------------


def group_with_a_log(world, secret):
    group = Group(world, secret, every=10**6)

    async def fill(node):
        await asyncio.gather(*(node.append(b"") for _ in range(600)))

    group.call("a", fill)
    world.run(2 * S)
    return group


def replay(group, name):
    """Restart a node, which then replays for 12 s."""
    group.processes[name].kill()
    group.open(name, apply_ms=20)


@pytest.mark.parametrize("place", [1, 2])
@pytest.mark.parametrize("how", ["close", "kill"])
def test_the_job_moves_to_the_node_that_is_ready(secret, how, place):
    with World(0) as world:
        group = group_with_a_log(world, secret)
        leader, restarted, ready = (group.roles()[i] for i in (0, place, 3 - place))
        replay(group, restarted)
        world.run(S)
        assert group.status(leader).lag[restarted] > 400
        assert group.status(leader).lag[ready] == 0
        if how == "close":
            group.call(leader, lambda node: node.close())
        else:
            group.processes[leader].kill()
        limit_us = 200 * MS if how == "close" else 3 * S
        group.wait(lambda: group.starts[-1][0] == ready, "the job rests", limit_us)


@pytest.mark.thorough
def test_leadership_stays_if_all_nodes_replay_and_they_report_that(secret):
    with World(0) as world:
        group = group_with_a_log(world, secret)
        for name in group.peers:
            replay(group, name)
        world.run(4 * S)
        term = group.status("a").term
        assert not group.problems()
        world.run(4 * S)
        assert all("still applying" in str(group.status(n).problems) for n in group.peers)
        group.wait(lambda: len(group.starts) == 2 and not group.problems(), "the job rests")
        assert group.status("a").term == term


@pytest.mark.thorough
def test_a_transfer_to_a_node_that_replays_is_not_undone(secret):
    with World(0) as world:
        group = group_with_a_log(world, secret)
        leader, chosen, _ = group.roles()
        replay(group, chosen)
        world.run(S)
        group.call(leader, lambda node: node.transfer_leadership(chosen))
        group.wait(lambda: len(group.starts) == 2, "the job rests", 15 * S)
        assert group.starts[-1][0] == chosen


@pytest.mark.parametrize(("one_way_ms", "starts"), [(400, 0), (350, 1), (200, 1)])
def test_a_job_starts_only_on_a_lease_without_gaps(secret, one_way_ms, starts):
    with World(0) as world:
        group = Group(world, secret)
        leader, one, _ = group.roles()
        group.set_links(one, one_way_ms * MS)
        group.processes[leader].kill()
        world.run(20 * S)
        assert len(group.starts) == 1 + starts
        assert ("a lease without gaps" in str(group.problems())) == (not starts)
        group.set_links(one, MS)
        world.run(S)
        assert len(group.starts) == 2


# --- problems -----------------------------------------------------------------------------------


def test_problems_name_a_frozen_member_and_entries_without_a_commit(secret):
    with World(0) as world:
        group = Group(world, secret)
        leader, one, other = group.roles()
        group.processes[one].pause(7 * S)
        world.run(4 * S)
        assert not group.problems()
        world.run(2500 * MS)
        assert group.problems() == [f"{one} has not responded for 6 s. Check its process"]
        world.run(S)
        assert not group.problems()

        group.write(leader)
        for name in (one, other):
            world.machines[name].disk.room = 0
        world.run(8 * S)
        assert "entries wait for their commit" in str(group.problems())
        for name in (one, other):
            world.machines[name].disk.room = None
        group.check_rule(group.peers)
