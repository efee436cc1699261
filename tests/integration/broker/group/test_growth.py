"""A group that grows from one node: no emptied or restored node may start a second group."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from ledgermq.broker.app import BrokerApp
from ledgermq.broker.store_tools.backup import back_up, restore
from ledgermq.dledger.errors import CallerError
from ledgermq.dledger.ids import Standing
from tests.integration.admin.conftest import mqadmin
from tests.support import until
from tests.support.brokers import GROUP, HOST, Brokers, pull_all


async def start_with(
    group: Brokers, name: str, count: int, *, bootstraps: bool = False, **more: int
) -> BrokerApp:
    """Start a node whose dLegerPeers has the first `count` nodes."""
    peers = dict(list(group.peers.items())[:count])
    app = group.apps[name] = BrokerApp(
        replace(group.config(name), dleger_peers=peers, **more), bootstrap=bootstraps
    )
    await app.start()
    return app


async def add(group: Brokers, name: str):
    peer = f"{name}-{HOST}:{group.peers[name][1]}"
    return await mqadmin("addPeer", "-n", await group.name_server(), "-b", GROUP, "-p", peer)


async def test_first_node_must_name_the_others_before_they_vote(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=2, name_servers=1, started=0) as group:
        await start_with(group, "n0", 1)
        await group.create_topic("T")
        await group.start("n1")
        refused = await add(group, "n1")
        assert refused.code == 1
        assert f"Write dLegerPeers=n0-{HOST}:" in refused.err
        await group.stop("n0")
        first = await group.start("n0")
        assert await group.send("T") == 0, "it still leads alone"
        assert (await add(group, "n1")).code == 0
        assert first.log.members.voters == ("n0", "n1")


@pytest.mark.thorough
async def test_doctor_names_a_node_whose_file_is_from_before_the_growth(tmp_path: Path) -> None:
    """A released version let the group grow without the longer dLegerPeers."""
    async with Brokers(tmp_path, nodes=3, name_servers=1) as group:
        leader = await group.leader()
        leader.node.put_members(leader.log.members.now)
        await group.create_topic("T")
        await group.send("T")
        await group.same_metadata()
        await group.stop("n0")
        first = await start_with(group, "n0", 1)
        await until(lambda: first.engine.advice.reports and first.engine.broker_id() is not None)
        table = group.name_servers[0].server.table
        await until(lambda: first.config.address in str(table.cluster_info()))
        findings = (await mqadmin("doctor", "-n", await group.name_server(), "--json")).json
        repairs = {finding["problem"]: finding["repair"] for finding in findings}
        problem = f"the node n0 of {GROUP} has too few nodes in dLegerPeers"
        assert repairs[problem].startswith(f"Write dLegerPeers={first.log.members.newest.text} ")

        # The operator ignores that. The greeting of one other node keeps the emptied one quiet.
        for name in ("n0", "n1"):
            await group.crash(name)
        shutil.rmtree(tmp_path / "n0")
        # The greeting must arrive before its election, also on a busy machine.
        patient = {"election_timeout_min_ms": 5000, "election_timeout_max_ms": 5100}
        emptied = await start_with(group, "n0", 1, **patient)
        await until(lambda: emptied.log.core.needs_operator or emptied.log.core.leader)
        assert not emptied.log.is_leader


@pytest.mark.thorough
async def test_backup_from_before_the_growth_is_refused(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3, name_servers=1, started=0) as group:
        first = await start_with(group, "n0", 1)
        await group.create_topic("T")
        first.node.put_members(first.log.members.now)
        await group.send("T")
        await group.stop("n0")
        back_up(first.config, tmp_path / "backup", print)
        for name in group.peers:
            await group.start(name)
            assert (await add(group, name)).code == 0
        await group.crash("n0")
        shutil.rmtree(tmp_path / "n0")
        with pytest.raises(CallerError, match=r"only the members n0, but .* names n0, n1, n2"):
            restore(group.config("n0"), tmp_path / "backup", print)
        emptied = await group.start("n0")
        assert emptied.log.core.standing is Standing.EMPTY
        await until(lambda: emptied.log.core.standing is Standing.MEMBER)
        assert len(await pull_all(group, "T")) == 1
