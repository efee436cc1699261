"""`mqbroker --bootstrap`: nodes go on by their configuration when the group's members are lost."""

from pathlib import Path

import pytest

from ledgermq.broker.app import BrokerApp
from tests.support import until
from tests.support.brokers import HOST, Brokers, broker_config, reserve_port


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
