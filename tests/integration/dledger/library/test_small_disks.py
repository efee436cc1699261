"""A small state needs only a small disk."""

import asyncio

import pytest

from ledgermq.dledger import Node
from tests.support import until
from tests.support.disks import small_disk

from .nodes import Nodes, Sum, new_address


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("size", "count"),
    [(50_000, 6000), (500, 500_000), (1, 1_500_000)],
    ids=["large", "middle", "small"],
)
async def test_no_append_fails_with_the_default_arguments(tmp_path, size, count):
    """The snapshots of the middle size fall shortly before the ends of the files."""
    with small_disk(folder := tmp_path / "a", 120 << 20):
        async with Node("a", {"a": new_address()}, folder, Sum()) as node:
            at_once, data = min(2_000_000 // size, 5000), b"1".ljust(size)
            for _ in range(count // at_once):
                await asyncio.gather(*(node.append(data, timeout=120) for _ in range(at_once)))
            assert await node.submit(b"0") == count // at_once * at_once
            await until(lambda: not (folder / "index" / f"{0:020}").exists() or count < 10**6)


@pytest.mark.thorough
async def test_a_follower_catches_up_although_the_leaders_log_exceeds_its_disk(tmp_path):
    with small_disk(tmp_path / "c", 120 << 20):
        async with Nodes(tmp_path) as nodes:
            await nodes.pop("c").close()
            node, count = nodes["a"], 0
            while count < 4400:
                calls = (node.append(b"1".ljust(50_000), timeout=120) for _ in range(40))
                count += len(await asyncio.gather(*calls))
            await (await nodes.open("c")).sync(timeout=30)
            assert nodes.states["c"].total == count
