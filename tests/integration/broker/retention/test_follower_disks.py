"""The smallest disk limits a broker group's log, also while its node is down."""

from ledgermq.broker.state.hidden_rows import SMALLEST_DISK
from tests.support import until
from tests.support.brokers import Brokers

from .removals import FILE_BYTES, SETTINGS, limit_disk

SMALL = 8 * FILE_BYTES


async def test_a_new_leader_knows_the_disk_of_a_dead_node_until_it_is_enlarged(tmp_path):
    async with Brokers(tmp_path, nodes=3, **SETTINGS) as brokers:
        first = await brokers.leader()
        name = first.config.dleger_self_id
        limit_disk(first, 8)
        await until(lambda: all(a.node.query_offset(*SMALLEST_DISK) for a in brokers.apps.values()))
        await brokers.crash(name)

        async def is_small(expected: bool) -> bool:
            return ((await brokers.leader()).engine.gauge.action.room < SMALL) == expected

        await until(lambda: is_small(True))
        await brokers.start(name)
        await until(lambda: is_small(False))
        await until(lambda: not brokers.apps[name].node.query_offset(*SMALLEST_DISK))
