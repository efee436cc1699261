"""Log files wait for the archive; the leader reports how far that is behind."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from ledgermq.broker import app as broker_app
from ledgermq.broker.app import BrokerApp
from tests.support import until
from tests.support.archives import ARCHIVED, uploaded, using
from tests.support.brokers import Brokers
from tests.support.disks import disk_at
from tests.support.memory_store import MemoryStore
from tests.support.requests import send_request, topic_request

FILE_BYTES = ARCHIVED["mapped_file_size_commit_log"]
EXPIRED = {"file_reserved_hours": 0, "clean_resource_interval_ms": 5}
EXPIRED |= {"disk_max_used_percent": 10, "mapped_file_size_commit_log": FILE_BYTES}


class Disk:
    """The disk of all brokers; each check of old files measures it."""

    used_ratio, measured = 0.5, 0

    def measure(self, *_folders: Path) -> list:
        self.measured += 1
        return disk_at(self.used_ratio)

    async def some_checks(self) -> None:
        wanted = self.measured + 10
        await until(lambda: self.measured >= wanted, what="checks of old files")


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> Disk:
    made = Disk()
    monkeypatch.setattr(broker_app, "read_disks", made.measure)
    return made


@pytest.fixture
def store() -> Iterator[MemoryStore]:
    with using(made := MemoryStore()):
        yield made


async def fill(group: Brokers) -> BrokerApp:
    """Fill two log files."""
    await group.create_topic("T")
    for _ in range(10):
        await group.send("T", bytes(15_000))
    return await group.leader()


def figure(app: BrokerApp, name: str) -> str:
    return app.services.status()[f"archive{name}"]


@pytest.mark.parametrize("has_started", [True, pytest.param(False, marks=pytest.mark.thorough)])
async def test_files_stay_until_they_are_archived(
    tmp_path: Path, store: MemoryStore, disk: Disk, has_started: bool
) -> None:
    store.is_down = not has_started
    async with Brokers(tmp_path, **ARCHIVED | EXPIRED) as group:
        if has_started:
            await uploaded(group)
        store.is_down = True
        app = await fill(group)
        await disk.some_checks()
        assert app.metadata.log_begin == 0
        await until(lambda: "the store is down" in figure(app, "Problem"))
        assert int(figure(app, "BehindBytes")) > 2 * FILE_BYTES
        store.is_down = False
        await until(lambda: app.engine.begin_pos == 2 * FILE_BYTES, what="the removal")
        names = ("BehindSeconds", "BehindBytes", "Gaps", "Problem")
        await until(lambda: [figure(app, name) for name in names] == ["0", "0", "0", ""])


@pytest.mark.thorough
async def test_leader_without_keys_keeps_files_until_the_archive_is_turned_off(
    tmp_path: Path, store: MemoryStore, disk: Disk
) -> None:
    async with Brokers(tmp_path, **ARCHIVED | EXPIRED) as group:
        await uploaded(group)
        await group.stop()
    async with Brokers(tmp_path, **EXPIRED) as group:
        app = await fill(group)
        await disk.some_checks()
        assert app.metadata.log_begin == 0
        assert "tieredStorageLevel=DISABLE" in figure(app, "Problem")
        assert int(figure(app, "BehindBytes")) > 2 * FILE_BYTES
        await group.stop()
    async with Brokers(tmp_path, **EXPIRED, tiered_storage_level="DISABLE") as group:
        app = await group.leader()
        await group.ask(app, topic_request("T", 1, attributes="+hold.unread=false"))
        await until(lambda: app.engine.begin_pos == 2 * FILE_BYTES, what="the removal")
        assert not any(key.startswith("archive") for key in app.services.status())


@pytest.mark.thorough
async def test_full_disk_leaves_a_recorded_gap(
    tmp_path: Path, store: MemoryStore, disk: Disk, caplog: pytest.LogCaptureFixture
) -> None:
    async with Brokers(tmp_path, **ARCHIVED | EXPIRED) as group:
        await uploaded(group)
        store.is_down = True
        app = await fill(group)
        disk.used_ratio = 0.86
        await until(lambda: app.engine.begin_pos == 2 * FILE_BYTES, what="the removal")
        assert (figure(app, "Gaps"), figure(app, "GapBytes")) == ("1", str(2 * FILE_BYTES))
        assert "is removed although the archive lacks it" in caplog.text
        store.is_down = False
        (gap,) = (await uploaded(group)).gaps
        assert (gap.first_index, gap.last_index + 1) == (0, app.log.begin.index)


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("settings", "used_ratio", "code"),
    [
        ({"clean_file_forcibly_enable": False}, 0.95, 14),
        ({"tiered_store_group_commit_timeout_ms": 3_600_000}, 0.86, 0),
    ],
    ids=["sends are rejected instead", "the upload is not overdue"],
)
async def test_full_disk_without_a_gap(
    tmp_path: Path, store: MemoryStore, disk: Disk, settings: dict, used_ratio: float, code: int
) -> None:
    store.is_down = True
    async with Brokers(tmp_path, **ARCHIVED | EXPIRED | settings) as group:
        app = await fill(group)
        disk.used_ratio = used_ratio
        await disk.some_checks()
        assert app.metadata.log_begin == 0
        assert (await group.ask(app, send_request("T"))).code == code
