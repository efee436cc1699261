"""`backupStore` compares the store with the nodes that it can reach."""

import asyncio
import errno
from pathlib import Path

import pytest

from ledgermq.admin.commands import store_files
from tests.integration.admin.conftest import mqadmin
from tests.support.brokers import Brokers


@pytest.fixture
def back_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    async def run(config, name, *words):
        monkeypatch.setattr(store_files, "load_config", lambda *_: (config, []))
        (file := tmp_path / "broker.conf").touch()
        done = await mqadmin("backupStore", "-c", str(file), "-d", str(tmp_path / name), *words)
        assert (tmp_path / name).exists() == (done.code == 0)
        return done

    return run


async def test_a_node_that_is_behind_is_refused_while_another_is_reachable(tmp_path, back_up):
    async with Brokers(tmp_path, nodes=3, name_servers=1) as group:
        await group.create_topic("T")
        await group.name_server()
        config = (await group.followers())[0].config
        await group.stop(config.dleger_self_id)
        await group.send("T")
        done = await back_up(config, "refused")
        assert (done.code, "lacks entries that" in done.err) == (1, True)
        assert any(app.config.address in done.err for app in group.apps.values())
        assert (await back_up(config, "forced", "--force")).code == 0
    done = await back_up(config, "alone")
    assert (done.code, "no other node can be reached" in done.err) == (0, True)


@pytest.mark.thorough
async def test_a_follower_under_load_is_backed_up(tmp_path, back_up):
    async def send():
        while True:
            await group.send("T")

    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        follower, _ = await group.followers()
        sending = asyncio.create_task(send())
        for number in range(5):
            done = await back_up(follower.config, f"backup{number}")
            assert (done.code, "no other node" in done.err) == (0, False), done.err
        assert sending.cancel()


@pytest.mark.thorough
async def test_an_uncompared_store_is_refused_while_the_others_may_run(
    tmp_path, back_up, monkeypatch
):
    async def unreachable(host, port):
        raise OSError(errno.EHOSTUNREACH, f"no route to {host}:{port}")

    async def cut_off(config, name):
        with monkeypatch.context() as patch:
            patch.setattr(asyncio, "open_connection", unreachable)
            return await back_up(config, name)

    async with Brokers(tmp_path, nodes=3) as group:  # no name server names the others
        await group.create_topic("T")
        leader, (first, second) = await group.leader(), await group.followers()
        await group.stop(first.config.dleger_self_id)
        await group.send("T")
        done = await back_up(first.config, "stale")
        assert (done.code, "runs, but has not reported" in done.err) == (1, True)
        assert (await back_up(leader.config, "leader")).code == 0
        await group.crash(leader.config.dleger_self_id)
        done = await cut_off(second.config, "cut off")
        assert (done.code, "is cut off" in done.err) == (1, True)
        assert (await back_up(second.config, "survivor")).code == 0
    assert (await cut_off(second.config, "all machines are off")).code == 0
