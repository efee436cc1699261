"""The stores and frames of `ledgermq.dledger.Node` in their first format.

`python -m tests.golden.test_library FOLDER` writes the stores in that folder, and kills itself.
"""

import asyncio
import os
import signal
import sys
import tarfile
from pathlib import Path

import pytest

from ledgermq.dledger import Compacted, Node
from ledgermq.dledger.embedded import frames
from ledgermq.dledger.embedded.proposals import Batch, Gap, NoRoom
from tests.golden.captured import DATA
from tests.integration.dledger.library.nodes import SMALL_FILES, Sum, new_address
from tests.support import until

NUMBERS = range(420)


def node_in(folder: Path, machine: Sum | None) -> Node:
    store = folder / ("log" if machine is None else "machine")
    return Node("a", {"a": new_address()}, store, machine, **SMALL_FILES)


async def write(folder: Path) -> None:
    async with node_in(folder, None) as log, node_in(folder, Sum()) as summing:
        indexes = [await log.append(b"%500d" % n) for n in NUMBERS]
        await log.remove_before(indexes[200])
        await until(lambda: not (folder / "log" / "data" / f"{0:020}").exists())
        await summing.sync()
        for n in NUMBERS:
            await summing.append(b"%500d" % n)
        await until(lambda: summing.status().first_index)
        await summing.append(b"1000000")
        os.kill(os.getpid(), signal.SIGKILL)


async def test_stores_of_format_1_open_whole(tmp_path):
    with tarfile.open(DATA / "node-1.tar.xz") as packed:
        packed.extractall(tmp_path)
    async with node_in(tmp_path, None) as log, node_in(tmp_path, Sum()) as summing:
        await log.sync()
        assert [int(entry.data) async for entry in log.entries()] == list(NUMBERS[200:])
        with pytest.raises(Compacted):
            await anext(log.entries(log.status().first_index - 1))
        assert await summing.submit(b"0") == sum(NUMBERS) + 1_000_000


@pytest.mark.parametrize(
    ("message", "payload"),
    [
        (Batch(3, 7, 1, 4, [(5, 0x81, b"x")]), "960103070104919305cc81c40178"),
        (NoRoom(3, 7, 5, 6), "950203070506"),
        (Gap(7, 1), "93030701"),
        (frames.Backlog(9), "920409"),
        (frames.ChangeStep(1, ("d", "h:1"), "c"), "94050192a164a3683a31a163"),
        (frames.StepDone(1, 8, has_changed=True, waiting="w"), "96060108c3a177a0"),
    ],
)
def test_payloads_of_forward_frames_keep_their_bytes(message, payload):
    assert frames.encode(message) == bytes.fromhex(payload)
    assert frames.decode(bytes.fromhex(payload)) == message


if __name__ == "__main__":
    asyncio.run(write(Path(sys.argv[1])))
