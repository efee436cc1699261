"""If the disk fails during a start, the node starts anyway or reports the path and what to do."""

import errno
import os
import re
import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from ledgermq.base.errors import LedgerMQError
from ledgermq.broker.config.load import BrokerConfig
from ledgermq.broker.group.engine import GroupEngine, GroupEvents
from ledgermq.dledger.host import Host
from ledgermq.dledger.store import entry_index
from tests.support.brokers import ALONE, Brokers, broker_config
from tests.support.disks import CALLS, FaultyDisk

pytestmark = pytest.mark.thorough

# Distance between the tested calls; LEDGERMQ_FUZZ=long tests all.
_STEP = 1 if os.environ.get("LEDGERMQ_FUZZ") == "long" else 4
# Words with which an error tells the operator what to do.
_ADVICE = re.compile(r"\b(See|Look|Check|Find|Give|Free|Raise|Correct|Start|free)\b")


class Start:
    """One start of a replica; `problems` are the errors that the operator gets."""

    def __init__(self, config: BrokerConfig, at: int, number: int = errno.EIO) -> None:
        self.disk = FaultyDisk()
        self.disk.fail(CALLS, number, after=at - 1, times=1)
        self.problems: list[BaseException] = []
        self._config = config

    async def run(self) -> None:
        try:
            await self._run()
        finally:
            self.disk.close_all()

    async def _run(self) -> None:
        try:
            replica = GroupEngine(self._config, self._events(), Host(disk=self.disk))
        except Exception as e:  # noqa: BLE001 - which of them it is, is the question
            self.problems.append(e)
            return
        try:
            await replica.open()
        except Exception as e:  # noqa: BLE001
            self.problems.append(e)
        try:
            await replica.close()
        except LedgerMQError as e:
            self.problems.append(e)

    def _events(self) -> GroupEvents:
        def nothing(*_: Any) -> None:
            return None

        return GroupEvents(
            on_role=nothing,
            on_ready=nothing,
            on_applied=nothing,
            on_change=nothing,
            on_transfer_ended=nothing,
            on_stop=self.problems.append,
        )

    def explained(self) -> str:
        """Return what is missing in the reported errors, or ""."""
        for problem in self.problems:
            text = str(problem)
            if not isinstance(problem, LedgerMQError):
                return f"{self.disk.failed}: {problem!r}"
            if str(self._config.store_path_root_dir) not in text:
                return f"{self.disk.failed}: no path in {text!r}"
            if "Input/output" in text and not _ADVICE.search(text):
                return f"{self.disk.failed}: no advice in {text!r}"
        return ""


async def stored(folder: Path, state: str) -> Path:
    """Make the store of a node, in the state after a stop or a kill."""
    if state == "new":
        return folder / "n0"
    async with Brokers(folder, mapped_file_size_commit_log=64 << 10) as group:
        await group.create_topic("T")
        for i in range(60):
            await group.send("T", b"%d" % i * 1000)
        app = await group.leader()
        await app.dispatcher._keeper.save()
        await group.send("T", b"after the snapshot")
        if state == "killed":
            shutil.copytree(app.config.store_path_root_dir, folder / "killed")
            return folder / "killed"
        await group.stop("n0")
    return folder / "n0"


def copies(store: Path, config: BrokerConfig) -> Iterator[BrokerConfig]:
    """Yield a new copy of the store for each start."""
    for k in range(100_000):
        folder = store.parent / f"copy{k}"
        if store.exists():
            shutil.copytree(store, folder)
        yield replace(config, store_path_root_dir=folder)
        shutil.rmtree(folder, ignore_errors=True)


@pytest.mark.parametrize("state", ["new", "stopped", "killed"])
async def test_a_call_of_the_disk_that_fails(
    tmp_path: Path, state: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Small files, because the store is copied hundreds of times.
    monkeypatch.setattr(entry_index, "UNITS_PER_SEGMENT", 2000)
    store = await stored(tmp_path, state)
    peers = {"n0": ("127.0.0.1", 1)}
    config = broker_config(store, peers, "n0", **ALONE, mapped_file_size_commit_log=64 << 10)
    wrong: list[str] = []
    for k, one in enumerate(copies(store, config)):
        start = Start(one, 1 + k * _STEP)
        await start.run()
        if problem := start.explained():
            wrong.append(problem)
        if not start.disk.failed:
            assert not start.problems
            assert len(start.disk.calls) > 50
            break
    assert not wrong, "\n".join(wrong)
