"""Restores and verifications of archives that real groups have written."""

import asyncio
import json
import re
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

import ledgermq.admin.commands.archive  # noqa: F401 (before `using` replaces what it imports)
from ledgermq.base.clock import wall_ms
from ledgermq.broker.app import BrokerApp
from ledgermq.broker.archive.folder_store import FolderStore
from ledgermq.broker.archive.generations import ArchiveReader
from ledgermq.broker.archive.names import Kind
from ledgermq.broker.archive.verify import Verified, Verifier
from ledgermq.broker.store_tools.archive_restore import Restored, restore_from_archive
from ledgermq.dledger.errors import CallerError
from tests.integration.admin.conftest import mqadmin
from tests.support import until
from tests.support.archives import ARCHIVED, local_entries, names_of, uploaded, using
from tests.support.brokers import Brokers, pull_all
from tests.support.memory_store import MemoryStore

thorough = pytest.mark.thorough


@pytest.fixture
def store() -> Iterator[MemoryStore]:
    with using(made := MemoryStore()):
        yield made


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Path]:
    (path := tmp_path / "archive").mkdir()
    with using(FolderStore(path, 60)):
        yield path


async def fill(group: Brokers, count: int = 30) -> str:
    """Send to T, 12 messages for each log file; return the generation when it has all."""
    await group.create_topic("T")
    for _ in range(count):
        await group.send("T", bytes(5000))
    return (await uploaded(group)).generation


async def next_ms() -> int:
    """Return a time after all earlier entries, and before all later ones."""
    now = wall_ms()
    await until(lambda: wall_ms() > now + 2)
    return now + 2


async def restore(
    group: Brokers, store: MemoryStore, generation: str, until_ms: int | None = None, **more: Any
) -> Restored:
    config = group.config(more.pop("node", "n0"))
    return await restore_from_archive(config, ArchiveReader(store), generation, until_ms, **more)


async def verify(store: MemoryStore, generation: str) -> Verified:
    verifier = Verifier(
        ArchiveReader(store), generation, default_hours=72, now_ms=wall_ms, intact=set()
    )
    return await verifier.run(lambda _done, _total: None)


def conf_of(group: Brokers, path: Path) -> str:
    path.write_text("\n".join(group.config("n0").lines()))
    return str(path)


async def test_commands_undo_a_deleted_topic(tmp_path: Path, folder: Path) -> None:
    keys = ARCHIVED | {"tiered_store_file_path": folder, "heartbeat_interval_ms": 30}
    async with Brokers(tmp_path / "old", **keys) as old:
        parent, before = await fill(old), await next_ms()
        await old.delete_topic("T")
        await uploaded(old)
    new, newer = (Brokers(tmp_path / name, **keys) for name in ("new", "newer"))
    command = ("restoreStore", "--from-archive", "-c", conf_of(new, tmp_path / "new.conf"))
    local = datetime.fromtimestamp(before / 1000).astimezone().replace(tzinfo=None)
    done = await mqadmin(*command, "--until", local.isoformat(" "))
    assert (done.code, done.err.splitlines()[-1]) == (0, "restoring: 100 %")
    assert "has a store" in (await mqadmin(*command)).err
    async with new:
        assert len(await pull_all(new, "T")) == 30
        child = await fill(new, 1)
    command = ("restoreStore", "--from-archive", "-c", conf_of(newer, tmp_path / "newer.conf"))
    refused = await mqadmin(*command)
    assert refused.code == 1
    assert f"{child} (continues {parent.split('/')[2]}): --until can be from" in refused.err
    assert (await mqadmin(*command, "--generation", child.split("/")[2])).code == 0
    async with newer:
        assert len(await pull_all(newer, "T")) == 31
        await uploaded(newer)  # its own generation is intact only with a snapshot
    verified = await mqadmin("verifyArchive", "-c", command[-1], "--json")
    assert verified.code == 0
    assert [found["generation"] for found in json.loads(verified.out)][:2] == [parent, child]
    lost = next((folder / parent / "data").iterdir())
    lost.unlink()
    verified = await mqadmin("verifyArchive", "-c", command[-1], "--generation", parent)
    assert (verified.code, verified.out.count(f"{lost}: the object is missing")) == (1, 1)


async def test_restore_refuses_a_file_without_the_groups_members(
    tmp_path: Path, store: MemoryStore
) -> None:
    async with Brokers(tmp_path / "old", nodes=3, **ARCHIVED) as old:
        leader = await old.leader()
        leader.node.put_members(leader.log.members.now)
        generation = await fill(old, 1)
    alone = Brokers(tmp_path / "new", **ARCHIVED)
    with pytest.raises(CallerError, match=r"Write dLegerPeers=n0-\S+;n1-\S+;n2-\S+ into"):
        await restore(alone, store, generation)
    await restore(alone, store, generation, other_members=True)
    async with alone:
        assert len(await pull_all(alone, "T")) == 1


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ((), "either -d"),
        (("-d", "x", "--until", "1"), "need --from-archive"),
        (("--from-archive", "--until", "yesterday"), "not a valid time"),
        (("--from-archive", "--until", "9" * 30), "not a valid time"),
        (("--from-archive",), "has no archive"),
    ],
)
async def test_wrong_options_are_explained(options: tuple[str, ...], error: str) -> None:
    done = await mqadmin("restoreStore", *options)
    assert done.code
    assert error in done.err


@thorough
async def test_nodes_restored_at_different_times_form_a_group_beside_the_old_one(
    tmp_path: Path, store: MemoryStore
) -> None:
    async with (
        Brokers(tmp_path / "old", nodes=3, **ARCHIVED) as old,
        Brokers(tmp_path / "new", nodes=3, started=0, **ARCHIVED) as new,
    ):
        for node in new.peers:
            generation = await fill(old, 10)
            await restore(new, store, generation, node=node)
            # The next node's log has a later term, and a list with the old group's addresses.
            await old.hand_over(await old.leader())
            leader = await old.leader()
            leader.replica.node.put_members(leader.log.members.now)
        await fill(old, 10)
        for node in new.peers:
            await new.start(node)
        assert len(await pull_all(new, "T")) == 30
        child = await fill(new, 20)

        def has_own_list(app: BrokerApp) -> bool:
            listed = app.metadata.members
            return bool(listed) and {i: m[:2] for i, m in listed.members.items()} == new.peers

        await until(lambda: all(map(has_own_list, new.apps.values())), what="the new addresses")
        await new.same_metadata()
        first, *others = map(local_entries, new.apps.values())
        assert others == [first, first]
        assert await fill(old, 1) == generation != child
        assert len(await pull_all(old, "T")) == 41
        assert not (await verify(store, generation)).problems
        assert not (await verify(store, child)).problems


@thorough
@pytest.mark.parametrize("kind", [Kind.DATA, Kind.DIRECTORY])
@pytest.mark.parametrize("is_lost", [False, True])
async def test_bad_piece_is_refused_with_a_time_that_works(
    tmp_path: Path, store: MemoryStore, kind: Kind, is_lost: bool
) -> None:
    async with Brokers(tmp_path / "old", **ARCHIVED) as old:
        await uploaded(old)
        generation = await fill(old, 50)
        entries = local_entries(await old.leader())
    bad = names_of(store.objects, generation, kind)[2]
    data = store.objects.pop(str(bad))
    if not is_lost:
        store.objects[str(bad)] = data[:99] + bytes([data[99] ^ 1]) + data[100:]
    verified = await verify(store, generation)
    assert str(bad) in verified.problems[0]
    new = Brokers(tmp_path / "new", **ARCHIVED)
    is_unlisted = is_lost and kind is Kind.DIRECTORY
    cause = f"gap at entry {bad.first_index}" if is_unlisted else str(bad)
    with pytest.raises(CallerError, match=f"{cause}.*{re.escape(str(verified.ranges[0]))}"):
        await restore(new, store, generation)
    last = (await restore(new, store, generation, verified.ranges[0].last_ms)).last_index
    assert 0 < last < bad.first_index
    async with new:
        restored = local_entries(await new.leader())
        assert all(restored[index] == entries[index] for index in range(last + 1))


@thorough
async def test_interrupted_restore_cannot_start_and_can_be_repeated(
    tmp_path: Path, store: MemoryStore
) -> None:
    async with Brokers(tmp_path / "old", **ARCHIVED) as old:
        generation = await fill(old)
    new = Brokers(tmp_path / "new", **ARCHIVED)

    def interrupt(_done: int, _total: int) -> None:
        raise asyncio.CancelledError

    with pytest.raises(asyncio.CancelledError):
        await restore(new, store, generation, on_progress=interrupt)
    with pytest.raises(CallerError, match=r"restore of .* is not complete"):
        BrokerApp(new.config("n0"))
    store.failure_rate = 0.2
    await restore(new, store, generation)
    store.failure_rate = 0
    async with new:
        assert len(await pull_all(new, "T")) == 30


@thorough
async def test_piece_replaces_a_tail_that_is_deleted_during_the_restore(
    tmp_path: Path, store: MemoryStore
) -> None:
    async with Brokers(tmp_path / "old", **ARCHIVED) as old:
        generation = await fill(old, 75)
        before = dict(store.objects)
        await fill(old)
    after, store.objects = store.objects, before
    assert not {*map(str, names_of(before, generation, Kind.TAIL))} & after.keys()
    new = Brokers(tmp_path / "new", **ARCHIVED)
    await restore(new, store, generation, on_progress=lambda *_: setattr(store, "objects", after))
    async with new:
        assert len(await pull_all(new, "T")) >= 75


@thorough
async def test_other_file_size_is_refused(tmp_path: Path, store: MemoryStore) -> None:
    async with Brokers(tmp_path / "old", **ARCHIVED) as old:
        generation = await fill(old, 1)
    with pytest.raises(CallerError, match="Set mappedFileSizeCommitLog=65536"):
        await restore(Brokers(tmp_path / "new"), store, generation)


@thorough
async def test_generation_that_lost_its_snapshots_is_not_overlooked(
    tmp_path: Path, store: MemoryStore
) -> None:
    async with Brokers(tmp_path, **ARCHIVED) as old:
        generation = await fill(old, 1)
    for name in names_of(store.objects, generation, Kind.SNAPSHOT):
        del store.objects[str(name)]
    group = generation.rpartition("/")[0]
    store.objects[f"{group}/{1:013d}-{1:016x}/manifest.json"] = b"of a deposed leader"
    store.objects[f"{group}/check/1"] = store.objects[f"{group}/notes"] = b"no generation"
    assert await ArchiveReader(store).generations(group) == [generation]
    assert "has no snapshot" in (await verify(store, generation)).problems[0]


@pytest.mark.thorough
async def test_time_after_the_end_of_the_archive_is_named(tmp_path: Path, folder: Path) -> None:
    keys = ARCHIVED | {"tiered_store_file_path": folder, "heartbeat_interval_ms": 30}
    async with Brokers(tmp_path / "old", **keys) as old:
        await fill(old)
    await next_ms()
    for name, more_ms, advice in (("past", 0, "are missing"), ("future", 28_800_000, "time zone")):
        conf = conf_of(Brokers(tmp_path / name, **keys), tmp_path / f"{name}.conf")
        until_ms = str(await next_ms() + more_ms)
        done = await mqadmin("restoreStore", "--from-archive", "-c", conf, "--until", until_ms)
        assert (done.code, "the archive ends at" in done.err, advice in done.err) == (0, True, True)
