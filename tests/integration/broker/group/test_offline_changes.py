"""A node whose dLegerPeers lacks stored members must not start a second group."""

import pytest

from ledgermq.dledger.errors import CallerError
from tests.support import until
from tests.support.brokers import Brokers, pull_all

from .test_growth import start_with


async def stop_all(group):
    """Stop the nodes once each has stored the present members."""
    names = sorted(group.apps)

    def is_stored(app):
        lists = app.log._store.lists
        return lists and sorted(lists[-1].binding.stores) == sorted(lists[-1].members) == names

    await until(lambda: all(map(is_stored, group.apps.values())))
    await group.same_metadata()
    for name in names:
        await group.stop(name)


async def refusal(group, count):
    with pytest.raises(CallerError, match="start once with --bootstrap") as caught:
        await start_with(group, "n0", count)
    group.apps.pop("n0", None)
    return str(caught.value)


async def test_a_node_does_not_start_alone(tmp_path):
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        await group.send("T")
        await stop_all(group)
        assert "a group of n0, n1, n2, and dLegerPeers lacks n1, n2" in await refusal(group, 1)
        for name in group.peers:
            await group.start(name)
        assert len(await pull_all(group, "T")) == 1


@pytest.mark.thorough
async def test_a_group_of_five_shrinks_one_node_at_a_time(tmp_path):
    async with Brokers(tmp_path, nodes=5) as group:
        await group.create_topic("T")
        for count in 4, 3, 2:
            await group.send("T")
            await stop_all(group)
            assert f"lacks n{count - 1}, n{count}." in await refusal(group, count - 1)
            for name in list(group.peers)[:count]:
                await start_with(group, name, count)
        await stop_all(group)
        assert "lacks n1." in await refusal(group, 1)
        for flag in True, False:
            await start_with(group, "n0", 1, bootstraps=flag)
            assert len(await pull_all(group, "T")) == 3
            await stop_all(group)
