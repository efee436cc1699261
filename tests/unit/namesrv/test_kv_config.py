"""Key-value pairs and their file."""

import asyncio
import json
import os
import stat
from unittest.mock import Mock

import pytest

from ledgermq.base.errors import PeerError
from ledgermq.namesrv.kv_config import MAX_TEXT_BYTES, KvConfig, KvStoreError


def loaded(path):
    kv = KvConfig(path)
    kv.load()
    return kv


async def test_stores_pairs_in_upstreams_format(tmp_path):
    path = tmp_path / "namesrv" / "kvConfig.json"
    kv = loaded(path)
    await kv.put("ORDER_TOPIC_CONFIG", "T", "a:4;b:4")
    await kv.put("ns", "k", "中文")

    assert json.loads(path.read_text()) == {
        "configTable": {"ORDER_TOPIC_CONFIG": {"T": "a:4;b:4"}, "ns": {"k": "中文"}}
    }
    again = loaded(path)
    assert again.get("ORDER_TOPIC_CONFIG", "T") == "a:4;b:4"
    assert again.namespace("ns") == {"k": "中文"}


async def test_deleted_pair_stays_deleted_after_a_restart(tmp_path):
    path = tmp_path / "kvConfig.json"
    kv = loaded(path)
    await kv.put("ns", "k", "v")
    await kv.put("ns", "l", "w")
    await kv.delete("ns", "k")
    assert loaded(path).namespace("ns") == {"l": "w"}

    await kv.delete("ns", "l")
    await kv.delete("ns", "never there")

    assert json.loads(path.read_text()) == {"configTable": {}}


async def test_deletion_that_was_not_written_is_written_by_the_next_one(tmp_path, monkeypatch):
    path = tmp_path / "kvConfig.json"
    kv = loaded(path)
    await kv.put("ns", "k", "v")
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", Mock(side_effect=OSError("disk failed")))
        with pytest.raises(OSError, match="disk failed"):
            await kv.delete("ns", "k")
    await kv.delete("ns", "k")
    assert loaded(path).namespace("ns") == {}


async def test_a_change_is_on_the_disk_under_its_name(tmp_path, monkeypatch):
    """Without a sync of the folder, a loss of power could bring the old file back."""
    path, synced = tmp_path / "kvConfig.json", []

    def fsync(fd):
        is_folder = stat.S_ISDIR(os.fstat(fd).st_mode)
        synced.append(loaded(path).get("ns", "k") if is_folder else "content")

    monkeypatch.setattr(os, "fsync", fsync)
    await loaded(path).put("ns", "k", "v")
    assert synced == ["content", "v"]


async def test_returns_none_for_unknown_keys(tmp_path):
    kv = loaded(tmp_path / "kvConfig.json")

    assert kv.get("ns", "k") is None
    assert kv.namespace("ns") == {}


async def test_writes_all_concurrent_changes(tmp_path):
    path = tmp_path / "kvConfig.json"
    kv = loaded(path)

    await asyncio.gather(*(kv.put("ns", f"k{i}", "v") for i in range(20)))

    assert len(loaded(path).namespace("ns")) == 20
    assert [p.name for p in tmp_path.iterdir()] == ["kvConfig.json"], "a .tmp was left behind"


async def test_failed_write_keeps_the_old_file(tmp_path):
    path = tmp_path / "kvConfig.json"
    kv = loaded(path)
    await kv.put("ns", "k", "old")
    (tmp_path / "kvConfig.json.tmp").mkdir()

    with pytest.raises(OSError, match="directory"):
        await kv.put("ns", "k", "new")

    assert loaded(path).get("ns", "k") == "old"


async def test_refuses_pairs_over_the_limits(tmp_path):
    kv = KvConfig(tmp_path / "kvConfig.json", max_entries=1)
    await kv.put("ns", "k", "v")

    with pytest.raises(PeerError, match="raise maxKvEntries"):
        await kv.put("other", "k", "v")
    with pytest.raises(PeerError, match=f"over the limit of {MAX_TEXT_BYTES} bytes"):
        await kv.put("ns", "k", "x" * MAX_TEXT_BYTES)

    await kv.put("ns", "k", "changed")
    assert kv.get("ns", "k") == "changed"


@pytest.mark.parametrize(
    "text",
    ["{", '{"configTable": [1]}', '{"configTable": {"ns": {"k": 1}}}'],
    ids=["cut short", "no table", "a number for a text"],
)
def test_error_names_an_invalid_file(tmp_path, text):
    path = tmp_path / "kvConfig.json"
    path.write_text(text)

    with pytest.raises(
        KvStoreError, match=r"kvConfig\.json is not a valid kvConfig\.json: .*move it away"
    ):
        loaded(path)


def test_error_names_a_folder_in_place_of_the_file(tmp_path):
    with pytest.raises(KvStoreError, match=r"cannot read .*kvConfigPath"):
        loaded(tmp_path)


@pytest.mark.parametrize(
    ("text", "pairs"), [("", {}), ('\ufeff{"configTable": {"ns": {"k": "v"}}}', {"k": "v"})]
)
def test_accepts_an_empty_file_and_a_byte_order_mark(tmp_path, text, pairs):
    path = tmp_path / "kvConfig.json"
    path.write_text(text, encoding="utf-8")

    assert loaded(path).namespace("ns") == pairs
