"""A disk that fills up while messages arrive stops neither a master nor a group's node at a start.

The disk is the real one, but only allocated blocks can be written when its room is used up, with
zeros neither: so a hole in a file is not zeroed.
"""

import errno
import os
from pathlib import Path
from typing import Any

import pytest

from ledgermq.dledger.disk import OsDisk
from tests.support.brokers import Brokers, pull_all
from tests.support.requests import send_request
from tests.support.standalone import SMALL, StandaloneBroker

_BLOCK = 4096
_BODY = bytes(700)


class Room:
    """Counts the blocks that are allocated; `left`: how many more can be, None: any number."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.left: int | None = None
        self._write = OsDisk.pwrite
        monkeypatch.setattr(OsDisk, "pwrite", staticmethod(self._take))

    def _take(self, fd: int, data: Any, offset: int) -> int:
        if self.left is not None and _is_in_hole(fd, offset, offset + len(data)):
            if not self.left:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            self.left -= 1
            data = memoryview(data)[: _BLOCK - offset % _BLOCK]
        return self._write(fd, data, offset)


def _is_in_hole(fd: int, begin: int, end: int) -> bool:
    try:
        return os.lseek(fd, begin, os.SEEK_HOLE) < min(end, os.fstat(fd).st_size) or (
            end > -(-os.fstat(fd).st_size // _BLOCK) * _BLOCK
        )
    except OSError:  # behind the end of the file
        return True


@pytest.mark.parametrize(
    "blocks", [0, 5, *(pytest.param(n, marks=pytest.mark.thorough) for n in (1, 2, 3, 8, 13, 21))]
)
@pytest.mark.parametrize("kind", ["master", "group"])
async def test_a_disk_that_fills_up_stops_no_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str, blocks: int
) -> None:
    room = Room(monkeypatch)
    broker: Any = StandaloneBroker(tmp_path) if kind == "master" else Brokers(tmp_path, **SMALL)
    async with broker:
        await broker.create_topic("T")
        sent = 0
        for room.left in (None, blocks):
            for _ in range(60):
                command = send_request("T", _BODY, properties=f"KEYS\1k{sent}\2")
                app = broker.app if kind == "master" else await broker.leader()
                reply = await broker.client.request(app.config.address, command, 8000)
                if reply.code:
                    break
                sent += 1
        for _ in range(2):
            await broker.crash()
            room.left = 0
            app = await broker.start()
        assert not app.failed.done()
        # A leader begins with an entry, so a group of one takes up its work when there is room.
        room.left = None
        found = await (broker.pull_all() if kind == "master" else pull_all(broker, "T"))
        assert len(found) >= sent
