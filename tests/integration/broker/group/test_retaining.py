"""What every node does every few seconds: it looks at its disk, and lets go what may go."""

from errno import ENOSPC
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from ledgermq.dledger.errors import DiskFullError
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from tests.integration.admin.conftest import mqadmin
from tests.support import until
from tests.support.brokers import Brokers
from tests.support.disks import disk_at, disk_percents
from tests.support.requests import send_request


def failing(error: Exception, calls: list[int]) -> Any:
    async def remove_below(*_arguments) -> None:
        calls.append(1)
        raise error

    return remove_below


async def test_files_that_cannot_be_removed_stop_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the disk would not be measured any more, and the node would fill it."""
    async with Brokers(tmp_path, clean_resource_interval_ms=10) as group:
        app = await group.leader()
        error = PermissionError(1, "Operation not permitted")
        monkeypatch.setattr(app.replica.index, "remove_below", failing(error, []))
        await until(app.failed.done, what="the node to stop")
        found = str(app.failed.result())
        assert f"{app.config.index_dir}: removal of files failed" in found
        assert "the right to read and write" in found


async def test_full_disk_during_removal_of_files_does_not_stop_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A file system that copies on write may need room for it."""
    async with Brokers(tmp_path, clean_resource_interval_ms=10) as group:
        app, calls = await group.leader(), []
        monkeypatch.setattr(
            app.replica.index, "remove_below", failing(DiskFullError("no room"), calls)
        )
        await until(lambda: len(calls) > 2, what="further rounds")
        assert not app.failed.done()


async def test_a_node_tells_the_group_how_full_its_disk_is(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Brokers(tmp_path, nodes=3, clean_resource_interval_ms=10) as group:
        leader = await group.leader()
        follower = (await group.followers())[0]
        for app in group.apps.values():
            used_ratio = 0.853 if app is follower else 0.2
            monkeypatch.setattr(
                app.replica._retention.gauge, "_read", lambda r=used_ratio: disk_at(r)
            )
        gauge = leader.replica._retention.gauge
        await until(lambda: gauge.use.ratio == 0.2, what="a look at the leader's own disk")
        await until(lambda: disk_percents(leader.log)[0] == 86, what="the follower's disk")
        assert (gauge.use.ratio, gauge.refusal()) == (0.2, None)


async def test_doctor_names_a_failed_append_until_a_new_file_works(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Brokers(tmp_path, name_servers=1, mapped_file_size_commit_log=1 << 16) as group:
        doctor = partial(mqadmin, "doctor", "-n", await group.name_server())
        await group.create_topic("T")
        await group.send("T", bytes(40_000))
        app = await group.leader()
        with monkeypatch.context() as no_inodes:
            no_inodes.setattr(app.log.ledger.data, "_create", Mock(side_effect=OSError(ENOSPC, "")))
            assert (await group.ask(app, send_request("T", bytes(40_000)))).code
            await group.send("T", b"still fits")
            said = (await doctor()).out
        assert "inodes" in said
        assert f"{app.log.ledger.data.path_of(1 << 16)}: no room" in said
        await group.send("T", bytes(40_000))
        assert "inodes" not in (await doctor()).out


@pytest.mark.parametrize("is_held", [True, False])
async def test_a_leader_whose_disk_alone_needs_room_hands_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_held: bool
) -> None:
    settings = {"clean_resource_interval_ms": 10, "mapped_file_size_commit_log": 1 << 16}
    async with Brokers(tmp_path, nodes=3, **settings) as group:
        for app in group.apps.values():
            monkeypatch.setattr(app.engine.gauge, "_read", partial(disk_at, 0.2))
        await group.create_topic("T")
        for _ in range(3):
            await group.send("T", bytes(40_000))
        old = await group.leader()
        await until(lambda: disk_percents(old.log) == (20, 20))
        if is_held:
            await old.node.create_group(SubscriptionGroupConfig(group_name="mail"))
            await old.node.put_offsets({("mail", "T", 0): 0})
        monkeypatch.setattr(old.engine.gauge, "_read", partial(disk_at, 0.89))
        new = await group.leader(other_than=old)
        await until(lambda: disk_percents(new.log) == (89, 20))
        assert (await group.send("T"), new.metadata.log_begin) == (3, 0)
