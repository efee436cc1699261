"""Expiry in the archive of a real group."""

import shutil
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from ledgermq.base.clock import wall_ms
from ledgermq.broker.app import BrokerApp
from ledgermq.broker.archive import format as fmt
from ledgermq.broker.archive.names import Kind, Name
from ledgermq.broker.group.archiving import sweeper, uploader
from ledgermq.broker.group.archiving.status import archive_figures
from ledgermq.broker.retention.cleaning.age_clock import AgeClock
from ledgermq.broker.store_tools import backup
from ledgermq.remoting.message import decode_records
from tests.integration.broker.store_tools.test_archive_restore import next_ms, restore, verify
from tests.support import until
from tests.support.archives import ARCHIVED, names_of, uploaded, using
from tests.support.brokers import Brokers, pull_all
from tests.support.memory_store import MemoryStore
from tests.support.requests import pull_request, topic_request

SETTINGS = ARCHIVED | {"file_reserved_hours": 0, "clean_resource_interval_ms": 10}
SETTINGS |= {"delete_when": (), "disk_max_used_percent": 100}
SHORT, RESTORE, DEFAULT, LONG = 1, sweeper.RESTORE_HOURS, 72, 720
ATTRIBUTES = {"Short": f"+reserve.time={SHORT}", "Plain": "", "Long": f"+reserve.time={LONG}"}
COUNT = 15


@dataclass
class Scene:
    """A group, its archive, and the latest expired store time for each number of hours."""

    group: Brokers
    store: MemoryStore
    expired_ms: dict[int, int]

    @property
    def app(self) -> BrokerApp:
        return self.group.apps["n0"]

    async def put(self, topic: str, attributes: str) -> None:
        command = topic_request(topic, 1, attributes=attributes)
        assert (await self.group.ask(await self.group.leader(), command)).code == 0

    async def fill(self) -> None:
        """Send to all topics, and push these messages out of the local log."""
        await next_ms()  # `age` has also expired the rest of its millisecond.
        for _ in range(COUNT):
            for topic in ATTRIBUTES:
                await self.group.send(topic, bytes(3000))
        end_pos = self.app.engine.end_pos
        for _ in range(5):
            await self.group.send("Filler", bytes(15_000))
        self.app.engine.remove_expired()
        await until(lambda: self.app.engine.begin_pos >= end_pos, what="the local removal")
        await self.snapshot()

    async def snapshot(self) -> None:
        """Archive a snapshot of the present state."""
        await self.group.send("Filler")
        index = self.app.dispatcher.applied
        await self.group.stop()  # saves a snapshot
        await self.group.start()
        await until(lambda: any(s.last_index >= index for s in self.names(Kind.SNAPSHOT)))
        await uploaded(self.group)

    async def restore(self, folder: Path) -> dict[str, bytes]:
        """Replace the group by a restored one; return the objects of the old generation."""
        config, state = self.app.config, await uploaded(self.group)
        await self.group.stop()
        backup.back_up(config, folder, lambda _: None)
        shutil.rmtree(config.store_path_root_dir)
        backup.restore(config, folder, lambda _: None)
        ancestor = dict(self.store.objects)
        await self.group.start()
        assert (await uploaded(self.group)).generation != state.generation
        return ancestor

    def age(self, hours: int) -> None:
        """All that is stored becomes so many hours old."""
        self.expired_ms.update(
            (h, wall_ms()) for h in (SHORT, RESTORE, DEFAULT, LONG) if h <= hours
        )

    async def sweep(self) -> str:
        """Run a sweep; return its problem."""
        its = self.app.replica.sweeper
        assert its is not None
        before = its.sweeps + its.failures
        its.run_soon()
        await until(lambda: its.sweeps + its.failures > before, what="a sweep")
        return its.problem

    async def next_day(self) -> None:
        """The present state becomes the oldest one that must stay restorable."""
        await self.snapshot()
        self.expired_ms[RESTORE] = wall_ms()

    async def sweep_two_days(self) -> None:
        """One sweep expires messages, and the next deletes their objects."""
        assert await self.sweep() == ""
        await self.next_day()
        assert await self.sweep() == ""

    def names(self, kind: Kind) -> list[Name]:
        assert self.app.metadata.archive is not None
        return names_of(self.store.objects, self.app.metadata.archive.generation, kind)

    def old_classes(self) -> set[int]:
        """The retention classes of the objects before the local log."""
        return {n.detail for n in self.names(Kind.DATA) if n.last_index < self.app.log.begin.index}

    def first_offsets(self) -> list[int]:
        return [self.app.metadata.expiry.first_offset(topic, 0) for topic in ATTRIBUTES]

    def check_restore_points(self) -> None:
        """The archive has all objects from the begin of each snapshot on."""
        state, objects = self.app.metadata.archive, self.store.objects
        assert state is not None
        name, first = state.directory, state.next_index
        while first > self.names(Kind.SNAPSHOT)[0].first_index:
            directory = fmt.decode_directory(name, objects[name])
            assert all(data.name in objects for data in directory.objects)
            name, first = directory.previous, directory.span.first_index


@pytest.fixture
async def scene(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Scene]:
    expired_ms: dict[int, int] = {}
    monkeypatch.setattr(
        AgeClock, "expired_ms", lambda _, hours: expired_ms.get(hours, 0) if hours else wall_ms()
    )
    monkeypatch.setattr(uploader, "SNAPSHOT_MS", 0)
    with using(store := MemoryStore()):
        async with Brokers(tmp_path / "group", **SETTINGS) as group:
            made = Scene(group, store, expired_ms)
            for topic, attributes in (*ATTRIBUTES.items(), ("Filler", "")):
                await made.put(topic, attributes)
            await group.stop()  # saves a snapshot
            await group.start()
            await uploaded(group)
            await made.fill()
            yield made


async def test_each_topic_expires_after_its_own_time(scene: Scene) -> None:
    for hours, first_offsets, classes in (
        (0, [0, 0, 0], {0, SHORT, LONG}),
        (SHORT, [COUNT, 0, 0], {0, SHORT, LONG}),  # a restore to an hour ago needs them
        (DEFAULT, [COUNT, COUNT, 0], {0, LONG}),
        (LONG, [COUNT, COUNT, COUNT], {LONG}),
        (LONG, [COUNT, COUNT, COUNT], set()),
    ):
        if hours > RESTORE:
            await scene.next_day()
        scene.age(hours)
        assert await scene.sweep() == ""
        assert (scene.first_offsets(), scene.old_classes()) == (first_offsets, classes)
        scene.check_restore_points()


@pytest.mark.thorough
async def test_directories_go_a_day_after_the_trim(scene: Scene) -> None:
    scene.age(LONG)
    await scene.sweep_two_days()
    assert scene.names(Kind.DIRECTORY)[0].first_index == 0
    before_trim = scene.expired_ms[RESTORE]
    await scene.next_day()
    for restore_ms in (scene.expired_ms[RESTORE], before_trim):  # a new leader's clock may lag
        scene.expired_ms[RESTORE] = restore_ms
        assert await scene.sweep() == ""
    scene.age(LONG)
    assert await scene.sweep() == ""
    oldest = str(scene.names(Kind.DIRECTORY)[0])
    span = fmt.decode_directory(oldest, scene.store.objects[oldest]).span
    assert span.end_pos == scene.app.metadata.expiry.begin_pos
    assert span.last.index + 1 == scene.app.log.begin.index
    assert len(scene.names(Kind.SNAPSHOT)) == 1


@pytest.mark.thorough
@pytest.mark.parametrize("mistake", ["none", "short time", "deletion"])
async def test_group_restored_to_before_a_sweep_has_all_its_messages(
    scene: Scene, tmp_path: Path, mistake: str
) -> None:
    await scene.put("Short", f"+reserve.time={LONG}")
    await scene.next_day()
    scene.age(DEFAULT)
    before_ms = await next_ms()
    if mistake == "short time":
        await scene.put("Short", f"+reserve.time={SHORT}")
    elif mistake == "deletion":
        await scene.group.delete_topic("Short")
    assert await scene.sweep() == ""
    generation = (await uploaded(scene.group)).generation
    copy = Brokers(tmp_path / "copy", **ARCHIVED)
    await restore(copy, scene.store, generation, before_ms)
    async with copy:
        for topic in ATTRIBUTES:
            assert len(await pull_all(copy, topic, 0)) == COUNT


@pytest.mark.thorough
@pytest.mark.parametrize("hours", [RESTORE, DEFAULT, LONG])
async def test_what_is_left_can_be_read_and_verified(scene: Scene, hours: int) -> None:
    scene.age(hours)
    await scene.fill()
    await scene.sweep_two_days()
    await scene.sweep_two_days()
    await scene.group.stop()
    scene.group.config("n0").archive_catalog_file.unlink(missing_ok=True)
    await scene.group.start()
    app = await scene.group.leader()
    for topic, own_hours in zip(ATTRIBUTES, (SHORT, DEFAULT, LONG), strict=True):
        first, read = COUNT if own_hours <= hours else 0, list[int]()
        reply = await scene.group.ask(app, pull_request(topic, 0))
        assert reply.code == (21 if first else 0), reply.remark
        while first + len(read) < 2 * COUNT:
            reply = await scene.group.ask(app, pull_request(topic, first + len(read)))
            assert reply.code == 0, reply.remark
            read += [message.queue_offset for message in decode_records(reply.body)]
        assert read == list(range(first, 2 * COUNT))
    state = await uploaded(scene.group)
    assert (await verify(scene.store, state.generation)).problems == []


@pytest.mark.thorough
async def test_present_attributes_decide_and_deleted_topics_keep_their_time(scene: Scene) -> None:
    await scene.put("Plain", f"+reserve.time={LONG}")
    await scene.put("Short", f"+reserve.time={LONG}")
    await scene.group.delete_topic("Long")
    await scene.put("Long", f"+reserve.time={SHORT}")
    scene.age(DEFAULT)
    await scene.sweep_two_days()
    assert (scene.first_offsets(), scene.old_classes()) == ([0, 0, 0], {0, SHORT, LONG})
    await scene.put("Plain", f"+reserve.time={SHORT}")
    await scene.sweep_two_days()
    assert (scene.first_offsets(), scene.old_classes()) == ([0, COUNT, 0], {SHORT, LONG})


@pytest.mark.thorough
async def test_newest_restore_point_stays_whole(scene: Scene) -> None:
    for name in scene.names(Kind.SNAPSHOT):
        if name.first_index:
            del scene.store.objects[str(name)]
    scene.age(LONG)
    assert await scene.sweep() == ""
    assert (scene.first_offsets(), scene.old_classes()) == ([COUNT] * 3, {0, SHORT, LONG})
    scene.check_restore_points()


@pytest.mark.thorough
async def test_unread_messages_that_are_kept_stay(scene: Scene) -> None:
    await scene.put("Short", "+keep.unread.for=CG")
    await scene.app.node.put_offsets({("CG", "Short", 0): 1})
    scene.age(LONG)
    await scene.sweep_two_days()
    assert (scene.first_offsets(), scene.old_classes()) == ([1, COUNT, COUNT], {SHORT})


@pytest.mark.thorough
async def test_only_orphans_of_the_own_generation_are_deleted(scene: Scene) -> None:
    objects, last = scene.store.objects, scene.names(Kind.DATA)[-1]
    assert scene.app.metadata.archive is not None
    others = [
        last._replace(first_index=scene.app.metadata.archive.next_index),  # may still be committed
        last._replace(generation=f"{last.generation}0"),
        f"{last.generation}/data/{0:020d}-notes",
    ]
    objects.update(dict.fromkeys(map(str, others), b""))
    kept = {name for name in objects if "/tail/" not in name}
    for kind in (Kind.DIRECTORY, Kind.DATA):
        objects.update(
            (str(name._replace(crc=name.crc ^ 1)), b"") for name in scene.names(kind)[:2]
        )
    assert await scene.sweep() == ""
    assert {name for name in objects if "/tail/" not in name} == kept


@pytest.mark.thorough
async def test_failures_are_reported_and_a_later_sweep_goes_on(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = scene.store
    scene.age(LONG)
    lost = str(scene.names(Kind.DIRECTORY)[1])
    content = store.objects.pop(lost)
    assert f"{lost}: the object is missing" in await scene.sweep()
    assert scene.names(Kind.DATA)[0].first_index == 0
    store.objects[lost] = content
    await scene.sweep()
    await scene.next_day()
    store.denied = {"delete"}
    monkeypatch.setattr(sweeper, "_PAUSE_HOURS", 0.01 / 3600)
    assert "delete is denied" in await scene.sweep()
    assert (
        "delete is denied" in archive_figures(scene.app.replica, scene.app.config)["archiveProblem"]
    )
    store.denied, store.failure_rate = set(), 0.03
    await until(lambda: not scene.app.replica.sweeper.problem, what="a retry that nobody requests")
    assert scene.old_classes() == set()


@pytest.mark.thorough
async def test_restored_group_deletes_nothing_of_its_ancestor(scene: Scene, tmp_path: Path) -> None:
    ancestor = await scene.restore(tmp_path / "backup")
    await scene.fill()
    scene.age(LONG)
    await scene.sweep_two_days()
    assert (scene.first_offsets(), scene.old_classes()) == ([2 * COUNT] * 3, set())
    assert ancestor.items() <= scene.store.objects.items()


@pytest.mark.thorough
async def test_sweep_ends_where_the_ancestor_is_deleted(scene: Scene, tmp_path: Path) -> None:
    ancestor = await scene.restore(tmp_path / "backup")
    await scene.fill()
    for name in ancestor:
        del scene.store.objects[name]
    scene.age(LONG)
    await scene.sweep_two_days()
    assert scene.old_classes() == set()
    assert scene.app.metadata.expiry.begin_pos > 0


@pytest.mark.thorough
async def test_missing_directory_of_an_ancestor_is_no_trim(scene: Scene, tmp_path: Path) -> None:
    await scene.fill()
    lost = str(scene.names(Kind.DIRECTORY)[2])  # the next one has only fillers
    await scene.restore(tmp_path / "backup")
    scene.age(DEFAULT)
    await scene.sweep_two_days()
    content = scene.store.objects.pop(lost)
    assert f"{lost}: the object is missing" in await scene.sweep()
    scene.store.objects[lost] = content
    assert await scene.sweep() == ""
    assert scene.app.metadata.expiry.begin_pos == 0


@pytest.mark.thorough
async def test_lost_data_that_the_log_lacks_is_reported(scene: Scene) -> None:
    lost = str(scene.names(Kind.DATA)[0])
    content = scene.store.objects.pop(lost)
    assert f"lacks {lost}" in await scene.sweep()
    scene.store.objects[lost] = content
    assert await scene.sweep() == ""


@pytest.mark.thorough
async def test_damaged_data_that_the_log_has_is_uploaded_again(scene: Scene, monkeypatch) -> None:
    monkeypatch.setattr(AgeClock, "expired_ms", lambda _self, _hours: 0)  # the log keeps its files
    for _ in range(6):
        await scene.group.send("Filler", bytes(15_000))
    await uploaded(scene.group)
    name = scene.names(Kind.DATA)[-1]
    assert name.first_index >= scene.app.log.begin.index
    content = scene.store.objects[str(name)]
    scene.store.objects[str(name)] = b"x" + content[1:]
    assert await scene.sweep() == ""
    assert scene.store.objects[str(name)] == content
