"""`mqbroker --bootstrap`: a group that has lost a majority continues with the longest log."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from ledgermq.broker.app import BrokerApp
from ledgermq.broker.group import node as group_node
from ledgermq.dledger.errors import CallerError, DamagedError
from ledgermq.dledger.ids import Standing
from tests.integration.admin.conftest import mqadmin
from tests.support import until
from tests.support.brokers import HOST, Brokers, broker_config, pull_all, reserve_port


async def lose_other_disks(group: Brokers) -> list[str]:
    """Send a message and stop all nodes; return their names, the one with a store first."""
    await group.create_topic("T")
    await group.send("T")
    leader = await group.leader()
    names = sorted(group.apps, key=lambda name: group.apps[name] is not leader)
    for name in names:
        await group.crash(name)
    for name in names[1:]:
        shutil.rmtree(group.folder / name)
    return names


async def test_only_the_node_with_the_longest_log_may_bootstrap(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        best, empty, _ = await lose_other_disks(group)
        with pytest.raises(CallerError, match=f"log is empty, and .*{best}.* cannot be reached"):
            await group.start(empty, bootstrap=True)
        await group.start(best)
        with pytest.raises(CallerError, match=f"{best} at {HOST}:.* has a longer log.*--force"):
            await group.start(empty, bootstrap=True)
        assert (await group.start(empty)).log.core.standing is Standing.EMPTY
        await group.crash(best)
        await group.start(best, bootstrap=True)
        assert await group.send("T") == 1


async def test_a_longer_log_counts_although_the_configuration_omits_it(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        await group.same_metadata()
        behind, best = (app.config.dleger_self_id for app in await group.followers())
        leader = (await group.leader()).config.dleger_self_id
        await group.crash(behind)
        await group.send("T")
        await group.crash(leader)
        alone = broker_config(tmp_path / behind, {behind: (HOST, reserve_port())}, behind)
        with pytest.raises(CallerError, match=f"{best} at {HOST}:.* has a longer log"):
            await BrokerApp(alone, bootstrap=True).start()


@pytest.mark.thorough
async def test_doctor_names_the_node_that_needs_it(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3, name_servers=1) as group:
        where = await group.name_server()
        best, *_ = names = await lose_other_disks(group)
        for name in names:
            await group.start(name)
        table = group.name_servers[0].server.table
        await until(lambda: group.apps[best].engine.advice.reports, what="advice")
        await until(lambda: group.apps[best].config.address in str(table.cluster_info()))
        findings = (await mqadmin("doctor", "-n", where, "--json")).json
    repairs = {finding["problem"]: finding["repair"] for finding in findings}
    assert f"last {best}, which" in repairs["the group RaftNode00 waits for an operator"]
    assert "the group RaftNode00 has no leader" not in repairs


@pytest.mark.thorough
async def test_node_stops_when_a_longer_log_appears_before_its_election(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        behind = (await group.followers())[0].config.dleger_self_id
        await group.crash(behind)
        await group.send("T")
        best = (await group.leader()).config.dleger_self_id
        for name in list(group.apps):
            await group.crash(name)
        early = await group.start(behind, bootstrap=True)
        await group.start(best)
        assert f"{best} at {HOST}" in str(await early.failed)


@pytest.mark.thorough
async def test_force_continues_with_a_shorter_log(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        best, empty, other = await lose_other_disks(group)
        await group.start(best)
        await group.start(other)
        forced = await group.start(empty, bootstrap=True, force=True)
        await until(lambda: forced.node.ready)
        assert "T" not in forced.metadata.topics
        await group.crash(best)
        shutil.rmtree(tmp_path / best)
        await group.start(best)
        await group.same_metadata()


@pytest.mark.thorough
async def test_better_node_that_was_away_is_refused_and_keeps_its_log(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Its entries have the terms that the others would use again."""
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        ledger = (await group.leader()).log.ledger
        await until(lambda: ledger.marks.mark.commit > 0)
        best, empty, other = await lose_other_disks(group)
        await group.start(other)
        await group.start(empty, bootstrap=True, force=True)
        await group.create_topic("New")
        late = await group.start(best)
        await until(lambda: late.log.members.is_removed)
        await until(lambda: "works without this node, stop it and keep its store" in caplog.text)
        assert late.log.ledger.chain == ledger.chain
        assert not late.failed.done()
        await group.send("New")


@pytest.mark.thorough
async def test_damaged_group_of_one_continues_before_its_snapshot(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        await group.create_topic("T")
        for body in (b"first", b"second", b"third"):
            await group.send("T", body)
        app = group.apps["n0"]
        app.log.note_damage(DamagedError(app.config.dledger_data_dir / f"{0:020}", 0, "by a read"))
        await group.stop()
        (file,) = (path for path in app.config.dledger_data_dir.iterdir() if path.name.isdigit())
        file.write_bytes(file.read_bytes().replace(b"second", b"rotten"))
        damaged = file.read_bytes()
        with pytest.raises(CallerError, match=f"in 1 log files from {file} .*--set-aside"):
            await group.start(bootstrap=True)
        await group.start(bootstrap=True, set_aside=True)
        await group.send("T", b"new")
        assert [path.read_bytes() for path in file.parent.glob("aside-*/*")] == [damaged]
        assert [message.body for message in await pull_all(group, "T")] == [b"first", b"new"]


async def remove_log_files(group: Brokers, number: int) -> dict[str, list[Path]]:
    """Fill four log files, stop the nodes, and remove one file of each; return the later ones."""
    await group.create_topic("T")
    for count in range(12):
        await group.send("T", bytes([count]) * 19_000)
    await group.same_metadata()
    folders = {name: app.config.dledger_data_dir for name, app in group.apps.items()}
    for name in folders:
        await group.stop(name)
    files = {name: sorted(folder.glob("0*"))[number:] for name, folder in folders.items()}
    for paths in files.values():
        paths.pop(0).unlink()
    return files


async def test_group_continues_without_its_oldest_files(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3, mapped_file_size_commit_log=1 << 16) as group:
        files = await remove_log_files(group, 0)
        apps = [await group.start(name) for name in files]
        advised = await until(lambda: next((a for a in apps if a.engine.advice.check()), None))
        assert "continues with all the others" in str(advised.engine.advice.reports)
        ends = {app.config.dleger_self_id: app.log.ledger.stranded.last for app in apps}
        await group.stop(best := max(ends, key=ends.__getitem__))
        leader = await group.start(best, bootstrap=True)
        assert await group.send("T", b"new") == 12
        await until(lambda: {app.reader.min_offset("T", 0) for app in group.apps.values()} == {3})
        assert leader.log.begin.pos == 1 << 16
        assert not [*group.folder.rglob("aside-*")], "copies of the leader's files would fill disks"


@pytest.mark.thorough
async def test_node_that_has_the_oldest_files_must_bootstrap(tmp_path: Path) -> None:
    """A node that lacks those files needs `--force` while it reaches a node that has them."""
    async with Brokers(tmp_path, nodes=3, mapped_file_size_commit_log=1 << 16) as group:
        await group.create_topic("T")
        for count in range(12):
            await group.send("T", bytes([count]) * 20_000)
        await group.same_metadata()
        leader, apps = await group.leader(), dict(group.apps)
        *others, last = sorted(apps, key=lambda name: apps[name] is leader)
        for name in (*others, last):
            await group.stop(name)
        assert len({apps[name].log.ledger.end_index for name in others}) == 1
        short, intact = others
        shutil.rmtree(group.folder / last)
        min(apps[short].config.dledger_data_dir.glob("0*")).unlink()
        await group.start(intact)
        with pytest.raises(CallerError, match=f"{intact} at .* has old log files that this node"):
            await group.start(short, bootstrap=True)
        await group.stop(intact)
        refilled = await group.start(short)
        await group.start(intact, bootstrap=True)
        assert await group.send("T") == 12
        await until(lambda: refilled.reader.max_offset("T", 0) == 13)
        assert refilled.log.begin.pos == refilled.reader.min_offset("T", 0) == 0


@pytest.mark.thorough
async def test_refused_bootstrap_keeps_the_files_that_are_put_back(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=1, mapped_file_size_commit_log=1 << 16) as group:
        await group.create_topic("T")
        for count in range(12):
            await group.send("T", bytes([count]) * 20_000)
        folder = group.apps["n0"].config.dledger_data_dir
        await group.stop("n0")
        removed = {path: path.read_bytes() for path in sorted(folder.glob("0*"))[:3:2]}
        for path in removed:
            path.unlink()
        with pytest.raises(CallerError, match="Put that file back"):
            await group.start("n0", bootstrap=True)
        for path, data in removed.items():
            path.write_bytes(data)
        await group.start("n0", bootstrap=True)
        assert await group.send("T") == 12
        assert len(await pull_all(group, "T")) == 13


@pytest.mark.thorough
async def test_every_node_keeps_the_files_behind_a_gap(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3, mapped_file_size_commit_log=1 << 16) as group:
        files = await remove_log_files(group, 1)
        before = {path: path.read_bytes() for paths in files.values() for path in paths}
        await group.start("n1")
        await group.start("n2")
        with pytest.raises(CallerError, match=r"would drop the entries \d+ to \d+ .* 2 log files"):
            await group.start("n0", bootstrap=True)
        await group.start("n0", bootstrap=True, set_aside=True)
        assert await group.send("T") == 3
        await until(lambda: not any(app.log.ledger.has_leftovers for app in group.apps.values()))
        for path, data in before.items():
            assert [kept.read_bytes() for kept in path.parent.glob(f"*/{path.name}")] == [data]
        # The followers' snapshots were of entries that the group has given up.
        await until(lambda: all(app.log.core.votes for app in group.apps.values()))
        await group.crash("n0")
        assert await group.send("T") == 4
        assert len(await pull_all(group, "T")) == 5


@pytest.mark.thorough
async def test_late_node_keeps_its_intact_log_when_a_snapshot_replaces_it(tmp_path: Path) -> None:
    """The node moves all its log files aside if the leader's log begins behind their end."""
    async with Brokers(tmp_path, nodes=3, mapped_file_size_commit_log=1 << 16) as group:
        await group.create_topic("T")
        for _ in range(9):
            await group.send("T", bytes(20_000))
        await group.same_metadata()
        for name in list(group.apps):
            await group.stop(name)
        for name in ("n0", "n1"):
            (group.config(name).dledger_data_dir / f"{1 << 16:020}").unlink()
        folder = group.config("n2").dledger_data_dir
        before = {path.name: path.read_bytes() for path in folder.glob("0*")}
        await group.start("n1")
        leader = await group.start("n0", bootstrap=True, set_aside=True)
        for _ in range(24):
            await group.send("T", bytes(20_000))
        await leader.engine.dispatcher._keeper.save()
        leader.log.move_begin(leader.log.ledger.segment_begins()[-1][1])
        late = await group.start("n2")
        await until(lambda: late.log.begin == leader.log.begin)
        assert {path.name: path.read_bytes() for path in folder.glob("aside-*/*")} == before


@pytest.mark.thorough
async def test_lists_count_again_when_the_flag_meets_a_running_group(tmp_path: Path) -> None:
    """Otherwise a majority of a shorter dLegerPeers could elect a second leader later."""
    async with Brokers(tmp_path, nodes=3) as group:
        leader = await group.leader()
        leader.node.put_members(leader.log.members.now)
        name = (await group.followers())[0].config.dleger_self_id
        await group.stop(name)
        config = replace(group.config(name), dleger_peers={name: group.peers[name]})
        app = group.apps[name] = BrokerApp(config, bootstrap=True)
        await app.start()
        await until(lambda: app.log.core.leader)
        assert (len(app.log.members.voters), app.log.core.bootstraps) == (3, False)


@pytest.mark.thorough
async def test_node_gives_way_if_the_longer_log_has_the_flag_too(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        best, empty, _ = await lose_other_disks(group)
        await group.start(best, bootstrap=True)
        await group.start(empty, bootstrap=True)
        assert len(await pull_all(group, "T")) == 1


@pytest.mark.parametrize(
    "count",
    [1, pytest.param(3, marks=pytest.mark.thorough)],
    ids=["the last node", "all at other addresses"],
)
async def test_configuration_replaces_the_members_in_the_log(tmp_path: Path, count: int) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        leader = await group.leader()
        leader.node.put_members(leader.log.members.now)
        await until(lambda: leader.log.ledger.marks.mark.commit >= leader.log.members.newest.index)
        names = sorted(group.apps, key=lambda name: group.apps[name] is not leader)[:count]
        for node in list(group.apps):
            await group.crash(node)

        peers = {name: (HOST, reserve_port()) for name in names}
        for bootstrap in (True, False):
            for name in names:
                config = broker_config(tmp_path / name, peers, name)
                group.apps[name] = BrokerApp(config, bootstrap=bootstrap)
                await group.apps[name].start()
            await group.send("T")
            # The leader lists the members again, for the starts without --bootstrap.
            for app in group.apps.values():
                await until(lambda members=app.log.members: members.newest.is_logged)
                assert {i: m[:2] for i, m in app.log.members.now.items()} == peers
            for name in names:
                await group.stop(name)


async def test_leader_takes_no_message_before_its_members_are_logged(tmp_path, monkeypatch):
    """With a full disk the list is not appended, and other nodes would use the older one."""
    async with Brokers(tmp_path, nodes=3) as group:
        leader = await group.leader()
        leader.node.put_members(leader.log.members.now)
        await until(lambda: leader.log.ledger.marks.mark.commit >= leader.log.members.newest.index)
        name, attempts = leader.config.dleger_self_id, []
        for node in list(group.apps):
            await group.crash(node)

        config = broker_config(tmp_path / name, {name: (HOST, reserve_port())}, name)
        app = group.apps[name] = BrokerApp(config, bootstrap=True)
        monkeypatch.setattr(group_node, "_RETRY_S", 0.01)
        with monkeypatch.context() as full_disk:
            full_disk.setattr(app.node, "put_members", attempts.append)
            await app.start()
            await until(lambda: app.node.ready or len(attempts) > 2)
            assert not app.node.ready
        await group.send("T")
        assert app.log.members.newest.is_logged
