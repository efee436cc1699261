"""A leader or master reports a log that is shorter than the one before it."""

import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from ledgermq.broker import lost_log
from ledgermq.broker.app import BrokerApp
from ledgermq.broker.store_tools import backup
from ledgermq.dledger.host import Host
from tests.integration.admin.conftest import mqadmin
from tests.support import until
from tests.support.brokers import Brokers

LOST = "lacks acknowledged data"


@pytest.fixture(params=[True, False], ids=["group", "master"])
async def group(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Brokers]:
    async with Brokers(tmp_path, name_servers=1, enable_dleger_commit_log=request.param) as found:
        await found.create_topic("T")
        yield found
        if found.apps:  # the block can only crash nodes of a group
            await found.stop()


async def registered(group: Brokers) -> BrokerApp:
    """Return the leader once it has compared its log, and told the name server its end."""
    leader = await group.leader()
    for _ in range(2):
        await leader.registrar.announce("T")
    return leader


async def send_and_stop(group: Brokers) -> None:
    await group.send("T", bytes(50_000))
    await registered(group)
    await group.stop()


async def doctor(group: Brokers) -> tuple[int, str]:
    await registered(group)
    done = await mqadmin("doctor", "-n", await group.name_server())
    return done.code, done.out


async def lost_bytes(group: Brokers) -> float:
    figures = await (await group.leader())._metrics._collect()
    (metric,) = (one for one in figures.metrics if one.name == "ledgermq_log_lost_bytes")
    return sum(value for *_, value in metric.samples)


async def test_an_empty_store_is_a_finding_until_it_is_confirmed(
    group: Brokers, monkeypatch: pytest.MonkeyPatch
) -> None:
    await send_and_stop(group)
    shutil.rmtree(group.folder / "n0")
    await group.start()
    await group.create_topic("T")
    await registered(group)
    await group.stop()
    app = await group.start()
    code, said = await doctor(group)
    assert (code, LOST in said, "was founded" in said) == (1, True, app.config.in_group)
    assert await lost_bytes(group) > 40_000
    assert (await mqadmin(*said.partition("or with: mqadmin ")[2].split()[:5])).code == 0
    code, said = await doctor(group)
    assert (code, "as an operator knows" in said, await lost_bytes(group)) == (0, True, 0)
    monkeypatch.setattr(lost_log, "REPORTED_MS", 0)
    assert "older log" not in (await doctor(group))[1]


async def test_a_restore_is_a_note_once(group: Brokers, tmp_path: Path) -> None:
    await group.send("T")
    await group.stop()
    backup.back_up(group.config("n0"), tmp_path / "backup", print)
    await group.start()
    await send_and_stop(group)
    shutil.rmtree(group.folder / "n0")
    backup.restore(group.config("n0"), tmp_path / "backup", print)
    await group.start()
    code, said = await doctor(group)
    assert (code, "as an operator knows" in said) == (0, True)
    await group.stop()
    assert not (await group.start()).registrar.lost_log.is_expected


@pytest.mark.parametrize("keys", [{}, {"flush_disk_type": "ASYNC_FLUSH"}], ids=["default", "async"])
async def test_async_flush_is_a_note(tmp_path: Path, keys: dict[str, str]) -> None:
    async with Brokers(tmp_path, name_servers=1, **keys) as group:
        await registered(group)
        code, said = await doctor(group)
        assert (code, "has flushDiskType=ASYNC_FLUSH" in said) == (0, bool(keys))


async def test_log_files_that_were_set_aside_are_a_note(tmp_path: Path) -> None:
    async with Brokers(tmp_path, name_servers=1) as group:
        folder = (await registered(group)).config.dledger_data_dir / "aside-7-0000abcd"
        assert "given up" not in (await doctor(group))[1]
        folder.mkdir()
        (folder / f"{0:020d}").touch()
        code, said = await doctor(group)
        assert (code, f"{folder} (4.0 MiB)" in " ".join(said.split())) == (0, True)


async def test_a_power_loss_with_async_flush_is_a_note(tmp_path: Path) -> None:
    async with Brokers(tmp_path, name_servers=1, flush_disk_type="ASYNC_FLUSH") as group:
        await group.create_topic("T")
        await registered(group)
        await group.crash()
        await group.start(host=Host(boot_id="another"))
        code, said = await doctor(group)
        assert (code, "after its machine went down" in said, "older log" in said) == (
            0,
            True,
            False,
        )


@pytest.mark.thorough
async def test_failovers_and_one_empty_node_are_no_loss(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3, name_servers=1) as group:
        await group.create_topic("T")
        for end, is_emptied in ((group.crash, False), (group.stop, False), (group.crash, True)):
            await group.send("T", bytes(50_000))
            await end(name := (await registered(group)).config.dleger_self_id)
            if is_emptied:
                shutil.rmtree(group.folder / name)
            await group.start(name)
            await until(lambda: all(app.log.core.votes for app in group.apps.values()))
            assert (await registered(group)).registrar.lost_log.recent is None
