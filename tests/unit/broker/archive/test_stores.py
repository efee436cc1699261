"""The folder, the bucket and the test double behave alike; and what only a folder can suffer."""

import asyncio
import os
import threading
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from ledgermq.broker.archive.folder_store import MARK, MAX_THREADS, FolderStore, UnmarkedError
from ledgermq.broker.archive.format import Manifest, encode_manifest
from ledgermq.broker.archive.generations import ArchiveReader
from ledgermq.broker.archive.names import generation_name
from ledgermq.broker.archive.open_store import open_store
from ledgermq.broker.archive.piece_memory import PieceMemory
from ledgermq.broker.archive.store import (
    PAGE,
    MissingError,
    ObjectStore,
    UnavailableError,
    list_all,
)
from tests.support.memory_store import MemoryStore
from tests.support.s3 import Minio
from tests.unit.broker.config.config_files import load

S3 = pytest.param("s3", marks=[pytest.mark.slow, pytest.mark.minio])


@pytest.fixture(params=["folder", "memory", S3])
async def store(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[ObjectStore]:
    if request.param == "s3":
        with Minio(tmp_path) as minio:
            settings = minio.settings | {"objectStoreBucket": "archive/in/folder"}
            yield open_store(load(tmp_path, **settings)[0])
        return
    yield await marked(tmp_path) if request.param == "folder" else MemoryStore()


async def marked(folder: Path) -> FolderStore:
    store = FolderStore(folder, 60)
    await store.prepare()
    return store


async def names(store: ObjectStore, prefix: str, after: str = "", limit: int = PAGE) -> list[str]:
    return [listed.name for listed in await store.list(prefix, after, limit)]


async def test_puts_reads_and_deletes(store: ObjectStore) -> None:
    await store.put("a=2E/b", b"old")
    await store.put("a=2E/b", b"0123456789")
    assert await store.get("a=2E/b") == b"0123456789"
    ranges = (2, 5), (8, 50), (10, 20), (30, 40), (3, 3)
    found = [await store.get_range("a=2E/b", *part) for part in ranges]
    assert found == [b"234", b"89", b"", b"", b""]
    assert [listed[:2] for listed in await store.list("")] == [("a=2E/b", 10)]
    await store.delete("a=2E/b")
    await store.delete("a=2E/b")
    with pytest.raises(MissingError, match="a=2E/b: the object is missing"):
        await store.get("a=2E/b")
    with pytest.raises(MissingError):
        await store.get_range("a=2E/b", 0, 1)


@pytest.mark.parametrize("start", [0, 1], ids=["aligned for direct I/O", "not aligned"])
async def test_puts_a_large_buffer(store: ObjectStore, start: int) -> None:
    content = os.urandom((1 << 20) + 5000)
    [buffer] = PieceMemory().take([len(content)])
    buffer[:] = content
    await store.put("a", buffer[start:])
    assert await store.get("a") == content[start:]


async def test_lists_by_whole_name_from_any_place(store: ObjectStore) -> None:
    ordered = ["g/a-1", "g/a/1", "g/a/2/x", "g/a0", "g/b/1"]
    for name in (*reversed(ordered), "f/1", "g-2/1"):
        await store.put(name, b"x")
    for n, after in enumerate(["", *ordered]):
        assert await names(store, "g/", after, 2) == ordered[n : n + 2]
    assert await names(store, "g/", "g/a/") == ordered[1:]
    assert await names(store, "nothing/") == []


@pytest.mark.thorough
async def test_lists_more_than_a_page(store: ObjectStore) -> None:
    ordered = [f"g/{n:05d}" for n in range(PAGE + 5)]
    for name in ordered:
        await store.put(name, b"x")
    assert [listed.name async for listed in list_all(store, "g/")] == ordered
    assert await names(store, "g/", limit=PAGE + 2) == ordered[: PAGE + 2]


async def test_unmounted_folder_is_not_an_empty_archive(tmp_path: Path) -> None:
    mount = tmp_path / "mount"
    with pytest.raises(UnavailableError, match="does not exist"):
        await marked(mount)
    mount.mkdir()
    store = await marked(mount)
    await store.put("a/b", b"x")
    mount.rename(tmp_path / "away")
    mount.mkdir()
    for call in (store.get("a/b"), store.list("a/"), store.put("a/c", b"x"), store.delete("a/b")):
        with pytest.raises(UnmarkedError, match=f"no file {MARK}"):
            await call
    assert not [*mount.iterdir()]


async def test_hung_folder_times_out_and_holds_few_threads(tmp_path: Path) -> None:
    await marked(tmp_path)
    store, before = FolderStore(tmp_path, 0.1), {*threading.enumerate()}
    os.mkfifo(tmp_path / "hung")  # opening it blocks, as on a dead NFS server
    calls = (store.get("hung") for _ in range(3 * MAX_THREADS))
    errors = await asyncio.gather(*calls, return_exceptions=True)
    hung = {*threading.enumerate()} - before
    writer = os.open(tmp_path / "hung", os.O_RDWR)
    for thread in hung:
        thread.join()
    os.close(writer)
    assert all(isinstance(e, UnavailableError) and "no response" in e.cause for e in errors)
    assert 0 < len(hung) <= MAX_THREADS
    assert all(thread.daemon for thread in hung)


async def test_failed_put_leaves_no_file_and_abandoned_ones_are_removed(tmp_path: Path) -> None:
    store = await marked(tmp_path)
    await store.put("a/b", b"x")
    for name in ("abandoned", "in-progress"):
        (tmp_path / ".incoming" / name).touch()
    os.utime(tmp_path / ".incoming" / "abandoned", (0, 0))
    with pytest.raises(UnavailableError, match="Is a directory"):
        await store.put("a", b"x")
    assert [path.name for path in (tmp_path / ".incoming").iterdir()] == ["in-progress"]
    assert await names(store, "") == ["a/b"]


async def test_groups_that_share_a_folder_find_their_own_generations(tmp_path: Path) -> None:
    """The links stand for a file system that ignores case."""
    store = await marked(tmp_path)
    (tmp_path / "shop" / "a").mkdir(parents=True)
    for link in tmp_path / "Shop", tmp_path / "shop" / "A":
        link.symlink_to(link.name.lower())
    groups = ["shop/a", "shop/A", "Shop/a"]
    written = [generation_name(*group.split("/"), n, n) for n, group in enumerate(groups)]
    for name in written:
        manifest = Manifest(generation=name, file_bytes=1, first_index=0, previous="")
        await store.put(*encode_manifest(manifest))
        await store.put(f"{name}/tail/x", b"")
    reader = ArchiveReader(store)
    assert [await reader.generations(group) for group in groups] == [[name] for name in written]
    (tmp_path / "shop" / "A").unlink()  # a listing has only the first spelling
    assert [await reader.broker_names(name) for name in ("shop", "Shop")] == [["a", "A"], ["a"]]
