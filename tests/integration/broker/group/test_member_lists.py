"""The list of members in the log counts after any loss of the other files."""

from pathlib import Path

from ledgermq.broker.app import BrokerApp
from tests.support import until
from tests.support.brokers import Brokers


async def test_list_is_found_in_the_log_without_the_identity(tmp_path: Path) -> None:
    """As after a restore from a backup, which has no identity."""
    async with Brokers(tmp_path, nodes=3) as group:
        leader = await group.leader()
        leader.node.put_members(leader.log.members.now)
        follower = (await group.followers())[0]
        await until(lambda: follower.log.members.newest.is_logged)
        name, listed = follower.config.dleger_self_id, follower.log.members.newest
        await group.crash(name)
        (follower.config.dledger_dir / "identity.json").unlink()
        for _ in range(2):
            group.apps[name] = again = BrokerApp(group.config(name))
            assert again.log.members.newest == listed
            await group.crash(name)
